//! The machines whose keys the ledger lists, and their certificates.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CertificateView {
    pub member: String,
    /// `None` for a single machine, and for nodes that share one key.
    pub node: Option<String>,
    /// By the clock of the responding member. Negative after the certificate has ended.
    pub days_left: f64,
    /// True if the certificate begins in the future, which points to a wrong clock.
    pub is_not_yet_valid: bool,
    /// The first eight hexadecimal digits of the public key's SHA-256.
    pub key: String,
}

/// The machine that has the folder of the certificate authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityView {
    pub site: String,
    pub node: Option<String>,
}

impl std::fmt::Display for AuthorityView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.node {
            Some(node) => write!(f, "node {node} of {}", self.site),
            None => f.write_str(&self.site),
        }
    }
}
