//! A member's identity: the tenant, role and name in its certificate.
//!
//! The certificate contains the identity once, as a URI (`tierce://TENANT/site/NAME`). It is
//! trusted only after the chain to that tenant's own authority has been verified. Names
//! deliberately allow few characters. They appear in DNS names, file names, metric labels and log
//! lines, and never need escaping there.
//!
//! Invariant: every [`Tenant`] and [`Name`] is valid, because all constructors check it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_remedy::{Diagnose, Diagnosis, remedy};

/// The longest name of a tenant or member. A valid name matches
/// `[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?`.
pub const MAX_LABEL_BYTES: usize = 32;

const URI_SCHEME: &str = "tierce://";
const SNI_SUFFIX: &str = ".tierce.internal";

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}", self.diagnose())]
pub enum IdentityError {
    InvalidLabel(String),
    /// The role is neither `site` nor `arbitrator`.
    UnknownRole(String),
    /// The URI does not have the form `tierce://TENANT/ROLE/NAME`.
    MalformedUri(String),
}

impl Diagnose for IdentityError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::InvalidLabel(text) => Diagnosis::new(format!("`{text}` is not a valid name"))
                .with_remedy(remedy!(
                    "use 1 to 32 of a-z, 0-9 and `-`, beginning and ending with a letter or \
                     digit"
                )),
            Self::UnknownRole(text) => Diagnosis::new(format!("`{text}` is not a role"))
                .with_remedy(remedy!("use `site` or `arbitrator`")),
            Self::MalformedUri(text) => Diagnosis::new(format!("`{text}` is not an identity"))
                .with_remedy(remedy!("expected tierce://TENANT/site|arbitrator/NAME")),
        }
    }
}

fn is_valid_label(text: &str) -> bool {
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    match (bytes.first(), bytes.last()) {
        (Some(&first), Some(&last)) => {
            bytes.len() <= MAX_LABEL_BYTES
                && is_alphanumeric(first)
                && is_alphanumeric(last)
                && bytes.iter().all(|&b| is_alphanumeric(b) || b == b'-')
        }
        _ => false,
    }
}

/// The text may come from an attacker, so its length is capped and control characters are replaced.
fn sanitize_for_error(text: &str) -> String {
    text.chars().take(64).map(|c| if c.is_control() { '?' } else { c }).collect()
}

macro_rules! label {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(Arc<str>);

        impl $type {
            /// Validates `text` as a label.
            ///
            /// # Errors
            ///
            /// Fails unless `text` is 1 to 32 lower-case letters, digits and inner hyphens.
            pub fn new(text: &str) -> Result<Self, IdentityError> {
                if is_valid_label(text) {
                    Ok(Self(Arc::from(text)))
                } else {
                    Err(IdentityError::InvalidLabel(sanitize_for_error(text)))
                }
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $type {
            type Err = IdentityError;
            fn from_str(text: &str) -> Result<Self, IdentityError> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $type {
            type Error = IdentityError;
            fn try_from(text: String) -> Result<Self, IdentityError> {
                Self::new(&text)
            }
        }

        impl From<$type> for String {
            fn from(label: $type) -> Self {
                label.0.as_ref().to_owned()
            }
        }
    };
}

label! {
    /// One customer of an arbitrator: a set of members under one certificate authority.
    Tenant
}
label! {
    /// The name of one member within its tenant; unique there, whatever the role.
    Name
}

impl Tenant {
    /// The TLS server name by which a shared socket selects this tenant's certificate.
    pub fn to_sni(&self) -> String {
        format!("{}{SNI_SUFFIX}", self.0)
    }

    /// Accepts only the exact form `TENANT.tierce.internal`.
    pub fn from_sni(server_name: &str) -> Option<Self> {
        Self::new(server_name.strip_suffix(SNI_SUFFIX)?).ok()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A member that votes and may hold tickets.
    Site,
    /// A member that votes, but never holds a ticket.
    Arbitrator,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Arbitrator => "arbitrator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = IdentityError;
    fn from_str(text: &str) -> Result<Self, IdentityError> {
        match text {
            "site" => Ok(Self::Site),
            "arbitrator" => Ok(Self::Arbitrator),
            other => Err(IdentityError::UnknownRole(sanitize_for_error(other))),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    pub tenant: Tenant,
    pub role: Role,
    pub name: Name,
}

impl Identity {
    /// Builds an identity from unvalidated names.
    ///
    /// # Errors
    ///
    /// Fails if `tenant` or `name` is not a valid label.
    pub fn new(tenant: &str, role: Role, name: &str) -> Result<Self, IdentityError> {
        Ok(Self { tenant: Tenant::new(tenant)?, role, name: Name::new(name)? })
    }

    /// The form used in the certificate's subject alternative name: `tierce://TENANT/ROLE/NAME`.
    pub fn to_uri(&self) -> String {
        format!("{URI_SCHEME}{}/{}/{}", self.tenant, self.role, self.name)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.tenant, self.role, self.name)
    }
}

impl FromStr for Identity {
    type Err = IdentityError;
    fn from_str(uri: &str) -> Result<Self, IdentityError> {
        let malformed = || IdentityError::MalformedUri(sanitize_for_error(uri));
        let mut parts = uri.strip_prefix(URI_SCHEME).ok_or_else(malformed)?.split('/');
        let (Some(tenant), Some(role), Some(name), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(malformed());
        };
        Self::new(tenant, role.parse()?, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn name_accepts_only_short_lowercase_labels() {
        let longest = "a".repeat(32);
        for good in ["a", "0", "ab", "a-b", "berlin-1", longest.as_str()] {
            assert!(Name::new(good).is_ok(), "{good}");
        }
        let too_long = "a".repeat(33);
        for bad in ["", "-", "a-", "-a", "A", "a.b", "a/b", "ä", "a b", "a\0", too_long.as_str()] {
            assert!(Name::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn identity_uri_round_trips_and_malformed_uris_are_rejected() {
        let id = Identity::new("acme", Role::Site, "berlin").unwrap();
        assert_eq!(id.to_uri(), "tierce://acme/site/berlin");
        assert_eq!(id.to_uri().parse::<Identity>().unwrap(), id);
        for bad in [
            "tierce://acme/site/berlin/",
            "tierce://acme/site",
            "tierce:///site/berlin",
            "tierce://acme/Site/berlin",
            "spiffe://acme/site/berlin",
            "tierce://acme/root/berlin",
            "",
        ] {
            assert!(bad.parse::<Identity>().is_err(), "{bad}");
        }
    }

    #[test]
    fn from_sni_accepts_only_exact_server_name() {
        let tenant = Tenant::new("acme").unwrap();
        assert_eq!(Tenant::from_sni(&tenant.to_sni()), Some(tenant));
        for bad in ["acme", "acme.tierce.internal.", "x.acme.tierce.internal", ".tierce.internal"] {
            assert_eq!(Tenant::from_sni(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_round_trips(text in ".{0,80}") {
            if let Ok(id) = text.parse::<Identity>() {
                prop_assert_eq!(id.to_uri(), text);
            }
        }
    }
}
