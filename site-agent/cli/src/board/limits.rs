//! The limits of the board.

use std::time::Duration;

/// The agent is asked this often while somebody looks, however many look.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// An answer that is younger than this serves the next viewer, too.
pub(super) const YOUNG: Duration = Duration::from_millis(800);
/// An agent that has not answered for so long is not waited for. A status of 16,384 tickets takes
/// a third of it.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// Other sites' agents and the site's node are not worth a longer wait than this.
pub(super) const ASIDE: Duration = Duration::from_millis(500);
/// An answer that is older than this is called stale, whoever is late.
pub(super) const STALE: Duration = Duration::from_secs(5);
/// Decisions that lanes and log are made of.
pub(super) const DECISIONS: u32 = 2_000;
/// Name servers are asked this often: they serve clients in the first place.
pub(super) const NAMES_EVERY: Duration = Duration::from_secs(10);
/// Overlaps kept.
pub(super) const MAX_OVERLAPS: usize = 100;
