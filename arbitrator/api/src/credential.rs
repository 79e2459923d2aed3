//! The file with which a program borrows a ticket (L8 in docs/explanation/protocol.md).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The file that `tierce invite --ticket` prints. It is valid for one ticket at one site.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub name: String,
    pub ticket: String,
    pub site: String,
    /// `HOST:PORT` of each machine whose agent may act for the site.
    pub addresses: Vec<String>,
    /// The secret for the header `Authorization: Bearer`.
    pub token: String,
    /// The API's self-signed certificate for the name `tierce`, as PEM.
    pub certificate: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("name", &self.name).finish_non_exhaustive()
    }
}
