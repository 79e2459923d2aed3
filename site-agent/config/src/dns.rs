//! Converts `[ticket.dns]` into the settings of the DNS update client.

use tierce_dns::{
    AccessKey, Credentials, DnsEndpoint, DnsError, HostedZone, Name, Primary, Settings, SiteName,
    TsigKey,
};

use crate::limits::DEFAULT_DNS_TTL_SECS;
use crate::types::DnsConfig;

impl DnsConfig {
    /// Returns one table for each primary. Only the first one keeps `verify`, so that each
    /// secondary is queried once.
    pub fn split_by_primary(&self) -> Vec<Self> {
        let first =
            Self { servers: self.servers.iter().copied().take(1).collect(), ..self.clone() };
        let other = |&server| Self { servers: vec![server], verify: Vec::new(), ..self.clone() };
        std::iter::once(first).chain(self.servers.iter().skip(1).map(other)).collect()
    }

    /// Ignores letter case and a final dot.
    pub fn is_same_name(&self, other: &Self) -> bool {
        self.name.trim_end_matches('.').eq_ignore_ascii_case(other.name.trim_end_matches('.'))
    }

    /// Builds the settings with which `site` updates the DNS records at the first primary. Reads
    /// the key file from disk.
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

    /// Returns the first primary.
    pub fn update_server(&self) -> DnsEndpoint {
        self.servers.first().copied().map_or(DnsEndpoint::Route53, DnsEndpoint::Server)
    }

    fn load_primary_server(&self) -> Result<Primary, DnsError> {
        let key = self.key_file.as_deref();
        match (self.servers.first().copied(), self.route53.clone()) {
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Config, VALID_TOML};

    #[test]
    fn name_may_have_several_primaries_but_only_one_table_for_each() {
        let table = |server: &str, name: &str| {
            format!(
                "[[ticket.dns]]\nserver = {server}\nzone = 'test'\nname = '{name}'\n\
                 addresses = ['192.0.2.10']\nverify = ['127.0.0.9:53']\n"
            )
        };
        let parse = |tables: &str| Config::parse(&format!("{VALID_TOML}{tables}"), Path::new("x"));
        let first = table("['127.0.0.1:53', '[::1]:53']", "www.test");
        let config = parse(&(first.clone() + &table("'127.0.0.2:53'", "www.test"))).unwrap();
        let split = config.tickets[0].dns[0].split_by_primary();
        let shapes: Vec<_> = split.iter().map(|d| (d.servers.len(), d.verify.len())).collect();
        assert_eq!(shapes, [(1, 1), (1, 0)]);
        let error = parse(&(first + &table("'[::1]:53'", "WWW.test."))).unwrap_err().to_string();
        assert!(error.contains("is listed twice for [::1]:53"), "{error}");
    }
}
