//! `[ticket.dns]` as the name server's client takes it.

use tierce_dns::{DnsError, Key, Name, Settings, SiteName};

use super::types::DnsConfig;
use crate::limits::DNS_TTL;

impl DnsConfig {
    /// What this site writes, for every term. Reads the key's file.
    pub fn settings(&self, site: &str) -> Result<Settings, DnsError> {
        let invalid = |what: String| DnsError::Invalid { what };
        let name = |text: &str| {
            let name = Name::from_ascii(text);
            let mut name = name.map_err(|_| invalid(format!("{text:?} is no DNS name")))?;
            name.set_fqdn(true);
            Ok::<Name, DnsError>(name)
        };
        Ok(Settings {
            server: self.server,
            verify: self.verify.clone(),
            zone: name(&self.zone)?,
            name: name(&self.name)?,
            addrs: self.addresses.clone(),
            ttl: self.ttl.unwrap_or(DNS_TTL),
            site: SiteName::new(site).map_err(|why| invalid(format!("site {site:?}: {why}")))?,
            tsig: self.key_file.as_deref().map(Key::from_file).transpose()?,
        })
    }
}
