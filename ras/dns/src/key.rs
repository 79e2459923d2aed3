//! TSIG keys (RFC 8945). The only algorithm is hmac-sha256, which all common name servers support.

use std::fmt;

use data_encoding::BASE64;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, TSigner};

use crate::error::DnsError;
use crate::limits::TSIG_FUDGE_SECS;

/// The `Debug` output omits the secret.
#[derive(Clone)]
pub struct TsigKey {
    signer: TSigner,
}

impl TsigKey {
    /// The name is lowercased and made fully qualified.
    ///
    /// # Errors
    ///
    /// Fails if `name` is not a DNS name or `secret` is shorter than 128 bits.
    pub fn new(name: &str, secret: &[u8]) -> Result<Self, DnsError> {
        let mut name = Name::from_ascii(name)
            .map_err(|_| DnsError::InvalidInput { reason: format!("{name} is not a key name") })?;
        name.set_fqdn(true);
        if secret.len() < 16 {
            // RFC 8945 recommends a secret as long as the hash output (256 bits). Shorter ones are
            // tolerated down to 128 bits.
            return Err(DnsError::InvalidInput { reason: format!("key {name} is under 128 bits") });
        }
        let signer = TSigner::new(
            secret.to_vec(),
            TsigAlgorithm::HmacSha256,
            name.to_lowercase(),
            TSIG_FUDGE_SECS,
        )
        .map_err(|error| DnsError::InvalidInput { reason: format!("key {name}: {error}") })?;
        Ok(Self { signer })
    }

    /// Ignores whitespace around `secret`.
    ///
    /// # Errors
    ///
    /// Fails if `secret` is not base64, or under the conditions of `new`.
    pub fn from_base64(name: &str, secret: &str) -> Result<Self, DnsError> {
        let raw = BASE64.decode(secret.trim().as_bytes()).map_err(|_| DnsError::InvalidInput {
            reason: format!("the secret of key {name} is not base64"),
        })?;
        Self::new(name, &raw)
    }

    pub fn name(&self) -> &Name {
        self.signer.signer_name()
    }

    pub fn signer(&self) -> &TSigner {
        &self.signer
    }
}

impl fmt::Debug for TsigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("name", &self.name().to_string()).finish_non_exhaustive()
    }
}
