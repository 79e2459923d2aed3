//! Converts `[ticket.dns]` into the settings of the DNS update client.

use tierce_dns::{
    AccessKey, Credentials, DnsEndpoint, DnsError, HostedZone, Name, Primary, Settings, SiteName,
    TsigKey,
};

use crate::limits::DEFAULT_DNS_TTL_SECS;
use crate::types::DnsConfig;

impl DnsConfig {
    /// Builds the settings with which `site` updates the DNS records. Reads the key file from disk.
    ///
    /// # Errors
    ///
    /// Fails if a DNS name or `site` is invalid, if the key file is unusable, or unless exactly one
    /// of `server` and `route53` is set.
    pub fn load_update_settings(&self, site: &str) -> Result<Settings, DnsError> {
        let invalid = |message: String| DnsError::InvalidInput { reason: message };
        let name = |text: &str| {
            let name = Name::from_ascii(text);
            let mut name =
                name.map_err(|_| invalid(format!("{text:?} is not a valid DNS name")))?;
            name.set_fqdn(true);
            Ok::<Name, DnsError>(name)
        };
        Ok(Settings {
            primary: self.load_primary_server()?,
            verify_servers: self.verify.clone(),
            zone: name(&self.zone)?,
            name: name(&self.name)?,
            addrs: self.addresses.clone(),
            ttl: self.ttl.unwrap_or(DEFAULT_DNS_TTL_SECS),
            site: SiteName::new(site)
                .map_err(|reason| invalid(format!("site {site:?}: {reason}")))?,
        })
    }

    pub fn update_server(&self) -> DnsEndpoint {
        self.server.map_or(DnsEndpoint::Route53, DnsEndpoint::Server)
    }

    fn load_primary_server(&self) -> Result<Primary, DnsError> {
        let key = self.key_file.as_deref();
        match (self.server, self.route53.clone()) {
            (Some(server), None) => {
                Ok(Primary::server(server, key.map(TsigKey::from_file).transpose()?))
            }
            (None, Some(route53)) => {
                let defaults = HostedZone::new(&route53.hosted_zone);
                let key = key.map(AccessKey::from_file).transpose()?;
                Ok(Primary::Route53(HostedZone {
                    id: defaults.id,
                    endpoint: route53.endpoint.unwrap_or(defaults.endpoint),
                    region: route53.region.unwrap_or(defaults.region),
                    ca_file: route53.ca_file,
                    credentials: key.map_or(defaults.credentials, Credentials::Key),
                }))
            }
            _ => Err(DnsError::InvalidInput { reason: "set either `server` or `route53`".into() }),
        }
    }
}
