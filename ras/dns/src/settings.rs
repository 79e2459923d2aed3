//! The settings of a fenced DNS update. They exclude the term, so they are known before a grant.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::rr::Name;

use crate::error::{DnsEndpoint, DnsError};
use crate::fence::{SiteName, fence_record_name};
use crate::hosted_zone::HostedZone;
use crate::key::TsigKey;
use crate::limits::{MAX_ADDRESSES_PER_UPDATE, MAX_VERIFY_SERVERS, ROUTE53_PROPAGATION_DELAY};

/// The records that one site publishes under one DNS name, and the servers to use.
#[derive(Debug, Clone)]
pub struct Settings {
    pub primary: Primary,
    /// Additional authoritative servers that clients may query. They are polled to confirm that an
    /// update has propagated.
    pub verify_servers: Vec<SocketAddr>,
    /// The zone, for example `example.org.`
    pub zone: Name,
    /// The service's name within the zone. It may be the apex.
    pub name: Name,
    /// The service's addresses at this site. An update requires at least one.
    pub addrs: Vec<IpAddr>,
    /// In seconds.
    pub ttl: u32,
    pub site: SiteName,
}

/// The backend that accepts updates for a zone.
#[derive(Debug, Clone)]
pub enum Primary {
    /// A name server with dynamic updates (RFC 2136).
    Server(NameServer),
    Route53(HostedZone),
}

#[derive(Debug, Clone)]
pub struct NameServer {
    pub address: SocketAddr,
    /// Signs requests and authenticates responses.
    pub tsig_key: Option<TsigKey>,
}

impl Primary {
    pub fn server(address: SocketAddr, tsig_key: Option<TsigKey>) -> Self {
        Self::Server(NameServer { address, tsig_key })
    }

    /// Identifies the primary in error messages.
    pub fn endpoint(&self) -> DnsEndpoint {
        match self {
            Self::Server(server) => server.address.into(),
            Self::Route53(_) => DnsEndpoint::Route53,
        }
    }

    /// Returns how long the primary may still serve the old records after accepting an update.
    pub fn propagation_delay(&self) -> Duration {
        match self {
            Self::Server(_) => Duration::ZERO,
            Self::Route53(_) => ROUTE53_PROPAGATION_DELAY,
        }
    }
}

/// All names are validated, in lower case and fully qualified.
#[derive(Debug, Clone)]
pub(crate) struct ValidatedNames {
    pub(crate) zone: Name,
    pub(crate) service_name: Name,
    pub(crate) fence_record_name: Name,
    /// A sibling of the fence record that nobody creates. Only a wildcard answers for it.
    pub(crate) wildcard_probe_name: Name,
}

impl Settings {
    /// Checks the settings without contacting a server.
    ///
    /// # Errors
    ///
    /// Fails if there are no addresses, too many addresses or servers, the TTL exceeds
    /// `i32::MAX`, the name is outside the zone or too long for a fence record, or the
    /// Route 53 settings are invalid.
    pub fn validate(&self) -> Result<(), DnsError> {
        let invalid = |reason: String| Err(DnsError::InvalidInput { reason });
        if self.addrs.is_empty() {
            return invalid(format!("no address for {}; at least one is required", self.name));
        }
        if self.addrs.len() > MAX_ADDRESSES_PER_UPDATE {
            return invalid(format!(
                "more than {MAX_ADDRESSES_PER_UPDATE} addresses for {}",
                self.name
            ));
        }
        // RFC 2181 section 8 limits a TTL to 31 bits.
        if i32::try_from(self.ttl).is_err() {
            return invalid(format!("the TTL exceeds the maximum of {} seconds", i32::MAX));
        }
        self.validated_names().map(|_| ())
    }

    /// Returns the addresses sorted and without duplicates, as `ServedRecords` has them.
    pub fn sorted_addresses(&self) -> Vec<IpAddr> {
        self.addrs.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(crate) fn validated_names(&self) -> Result<ValidatedNames, DnsError> {
        let invalid = |reason: String| Err(DnsError::InvalidInput { reason });
        let (zone, name) = (canonical_name(&self.zone), canonical_name(&self.name));
        if !zone.zone_of(&name) {
            return invalid(format!("{name} is not a name within {zone}"));
        }
        if self.verify_servers.len() > MAX_VERIFY_SERVERS {
            return invalid(format!("more than {MAX_VERIFY_SERVERS} authorities for {zone}"));
        }
        if let Primary::Route53(hosted) = &self.primary {
            hosted.validate(&name.to_ascii())?;
        }
        let fence_record_name = fence_record_name(&name)?;
        Ok(ValidatedNames {
            // The label is as long as the fence record's, so the name always fits.
            wildcard_probe_name: name.prepend_label("_absent").unwrap_or_else(|_| name.clone()),
            fence_record_name,
            zone,
            service_name: name,
        })
    }
}

/// Returns the name in lower case and fully qualified, so that all spellings of a name compare
/// equal.
pub fn canonical_name(name: &Name) -> Name {
    let mut name = name.to_lowercase();
    name.set_fqdn(true);
    name
}
