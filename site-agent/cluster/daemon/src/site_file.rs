//! What a node tells its agent and the `tierce` command about the site's shared `agent.toml`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use tierce_coordinator::limits::MAX_SITE_FILE_BYTES;
pub use tierce_coordinator::site_file::{
    SiteFile, SiteFileChange, SiteFileDigest, SiteFileReport, SiteFileVersion,
};

/// The response to [`crate::request::GetSiteFileStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFileStatus {
    /// `None` until an agent has sent its file.
    pub version: Option<SiteFileVersion>,
    pub is_quorate: bool,
    /// Has an entry for each member of the ring, which is `None` until its agent has reported.
    pub reports: BTreeMap<String, Option<SiteFileReport>>,
}
