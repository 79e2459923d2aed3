//! The probes of a drill. [`tierce_probe`] makes the requests.
//!
//! A probe uses either the system's resolver or a given name server, because resolvers learn of a
//! move at different times. `SITE=URL` probes one site's own address instead of the service's. If
//! two such sites respond at once, that is an overlap.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};
use tierce_api::control::TicketView;
use tierce_probe::{ParseUrlError, Probe, ProbeUrl};

use super::limits::{MAX_CONCURRENT_PROBES, PROBE_TIMEOUT};

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error(transparent)]
    InvalidTarget(#[from] ParseUrlError),
    #[error(transparent)]
    Failed(#[from] tierce_probe::ProbeError),
    #[error("{MAX_CONCURRENT_PROBES} probes are unanswered")]
    TooManyPending,
}

/// Written as `[SITE=]URL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeTarget {
    /// Set if the address belongs to one site, and does not follow the service.
    pub(super) site: Option<String>,
    probe: Probe,
}

impl<'de> Deserialize<'de> for ProbeTarget {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        String::deserialize(d)?.parse().map_err(de::Error::custom)
    }
}

impl FromStr for ProbeTarget {
    type Err = ParseUrlError;

    fn from_str(text: &str) -> Result<Self, ParseUrlError> {
        let has_site = |(site, _): &(&str, &str)| !site.is_empty() && !site.contains(':');
        let (site, url) = text.split_once('=').filter(has_site).unzip();
        let target = Self::new(url.unwrap_or(text).parse()?, None);
        Ok(Self { site: site.map(str::to_owned), ..target })
    }
}

impl fmt::Display for ProbeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(site) = &self.site {
            write!(f, "{site}=")?;
        }
        self.probe.url.fmt(f)?;
        self.probe.resolver.map_or(Ok(()), |server| write!(f, " by {server}"))
    }
}

impl ProbeTarget {
    pub(super) fn new(url: ProbeUrl, ca_file: Option<PathBuf>) -> Self {
        Self { site: None, probe: Probe { url, ca_file, resolver: None, timeout: PROBE_TIMEOUT } }
    }

    /// Returns the ticket's probes that can follow its service to another site.
    pub(super) fn from_ticket(ticket: &TicketView) -> impl Iterator<Item = Self> {
        let portable = ticket.probes.iter().filter(|probe| !probe.is_holder_only);
        portable.filter_map(|probe| Some(Self::new(probe.url.parse().ok()?, probe.ca_file.clone())))
    }

    /// Returns `None` if the host is an IP address, which needs no resolver.
    pub(super) fn with_resolver(&self, resolver: SocketAddr) -> Option<Self> {
        let probe = Probe { resolver: Some(resolver), ..self.probe.clone() };
        probe.url.has_host_name().then(|| Self { site: self.site.clone(), probe })
    }

    pub(super) fn host(&self) -> &str {
        self.probe.url.host()
    }

    /// Makes one attempt, bounded by `PROBE_TIMEOUT`.
    pub(super) async fn probe(&self) -> Result<(), ProbeError> {
        Ok(self.probe.run().await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_round_trip_and_only_names_take_a_resolver() {
        let resolver = SocketAddr::from(([192, 0, 2, 53], 53));
        for (text, has_name) in [
            ("tcp://web.example:80", true),
            ("http://[::1]:8080/health?a=b", false),
            ("rome=tcp://10.0.0.2:80", false),
        ] {
            let target: ProbeTarget = text.parse().unwrap();
            assert_eq!(target.to_string(), text);
            assert_eq!(target.with_resolver(resolver).is_some(), has_name);
        }
        assert!("=tcp://web:80".parse::<ProbeTarget>().is_err());
    }
}
