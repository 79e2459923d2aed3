//! Every bound of a node, in one place.

/// Messages that wait for the copy of the CIB: beyond it the node asks for another.
pub const MAX_HELD: usize = 10_000;
/// So many messages after the last time copies are compared again.
pub const DIGEST_EVERY: u64 = 500;
/// Longest write of the site's agent: a checkpoint of ten thousand tickets has a few megabytes.
pub const MAX_WRITE: usize = 64 << 20;
/// Bytes of a copy that go into one message; the next piece follows when this one has come around.
pub const PIECE: usize = 1 << 20;
/// The coordinator plans again after so long, whatever happens (`cluster-recheck-interval`).
pub const RECHECK: std::time::Duration = std::time::Duration::from_mins(15);
/// A machine may take so long to boot after the site has begun: before that it is not taken for
/// dead. When the power is back all machines begin to boot, and some take a minute longer.
pub const BOOT: std::time::Duration = std::time::Duration::from_mins(2);
/// So often a configuration is written down anew because the status has changed on its way.
pub const PUSHES: u32 = 50;
/// A node asks so often how much time a ticket has left.
pub const PULL: std::time::Duration = std::time::Duration::from_millis(250);
/// It asks more often when little time is left, but not more often than this.
pub const QUICK_PULL: std::time::Duration = std::time::Duration::from_millis(50);
/// Answers to so many of its last questions count.
pub const OPEN_PULLS: usize = 32;
/// A node's clock may be faster or slower than the holder's by a part in so many;
/// it counts on its safe side.
pub const DRIFT: u32 = 50;
/// An order waits so long for news of its ticket's time;
/// much less than its coordinator waits for the answer.
pub const UNTIMELY: std::time::Duration = std::time::Duration::from_secs(1);
/// What a ticket allows begins to stop so long before its guard would do it: as long as a change
/// takes to come around the ring, be planned and ordered, also on a busy machine.
pub const HEAD_START: std::time::Duration = std::time::Duration::from_millis(200);
