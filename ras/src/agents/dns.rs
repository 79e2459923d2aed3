//! `ocf:tierce:dns`: points the service's name to this site. Only the newest grant can change it.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use tierce_dns::{
    DnsError, DnsTerm, FenceRecord, Key, Name, Prepared, Primary, Settings, Severity,
    look_at_primary, preflight, verify,
};

use super::Agent;
use crate::about::{About, Parameter, TERM, TICKET, action, monitor};
use crate::call::{Call, Code, Failure, Health, Result};
use crate::limits::DNS_ANSWER;
use crate::{cluster, files};

/// What it says about itself.
pub(crate) const ABOUT: About = About {
    name: "dns",
    short: "Name of a service, held by the newest grant",
    long: "\
Points a name to this site's addresses: one RFC 2136 message to the zone's primary, with a fence \
           record (TXT at _ticket.NAME: term, site and a mark) as its condition. The name server \
           itself refuses a site whose grant is older, so a site that was cut off or paused \
           cannot write its old address over the new holder's. BIND, Knot and PowerDNS can do \
           this.

Use it behind the service in the group that the ticket governs, once per site. Stopping leaves the \
records: the next holder replaces them, and a name that is empty in between would be remembered as \
missing by every cache.

When the node freezes, nothing has to happen here: the next holder writes with a newer term. A \
           start that finds a newer term of another site fails as \"not permitted\": the cluster \
           does not repeat it on this node until the failure is cleaned up or expires \
           (failure-timeout). Clients follow within the records' time to live, or the floor that \
           their resolver sets.",
    parameters: &[
        Parameter::new(
            "hostname",
            "Name of the service",
            "The full name, for example www.example.org; it lies in the zone.",
        )
        .required(),
        Parameter::new("zone", "Zone of the name", "For example example.org.").required(),
        Parameter::new(
            "ip",
            "Addresses at this site",
            "IPv4 and IPv6 addresses under which the service is reached here, apart by spaces.",
        )
        .required()
        .reloadable(),
        Parameter::new(
            "server",
            "Primary name server",
            "Address of the zone's primary, with a port where it is not 53: 192.0.2.53, \
             192.0.2.53:5353 or [2001:db8::53]:5353.",
        )
        .required(),
        Parameter::new(
            "site",
            "Name of this site",
            "It stands in the fence record, and differs between the sites.",
        )
        .required(),
        Parameter::new("ttl", "Time to live", "Of the records, in seconds.")
            .integer()
            .default("5")
            .reloadable(),
        Parameter::new(
            "verify",
            "Further name servers",
            "Other authorities of the zone. A monitor of depth 10 asks each whether it serves this \
             site's records already.",
        )
        .reloadable(),
        Parameter::new(
            "keyfile",
            "File with the key of this site",
            "A TSIG key (hmac-sha256) in BIND's format, as tsig-keygen writes it and nsupdate \
             reads it. The file is for its owner alone: mode 600.",
        ),
        TERM,
        TICKET,
    ],
    actions: &[
        action("start", 20),
        action("stop", 20),
        monitor(30, 0, None),
        monitor(60, 10, None),
        action("reload-agent", 20),
        action("validate-all", 20),
        action("meta-data", 5),
    ],
};

/// Settings of one resource; the key is read when it is used.
pub(crate) struct DnsAgent(Settings);

/// A name server's address, whose port may be left out.
struct Server(SocketAddr);

impl FromStr for Server {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 53))).map(Self)
    }
}

impl Agent for DnsAgent {
    const ABOUT: &About = &ABOUT;

    fn read(call: &Call) -> Result<Self> {
        const SERVER: &str = "an address such as 192.0.2.53 or 192.0.2.53:5353";
        let name = |parameter: &str| {
            let mut name: Name = call.need(parameter, "a DNS name")?;
            name.set_fqdn(true);
            Ok::<_, Failure>(name)
        };
        let addrs: Vec<IpAddr> = call.list("ip", "an address such as 192.0.2.10")?;
        if addrs.is_empty() {
            return Err(call.missing("ip"));
        }
        let verify: Vec<Server> = call.list("verify", SERVER)?;
        let settings = Settings {
            primary: Primary::server(call.need::<Server>("server", SERVER)?.0, None),
            verify: verify.into_iter().map(|server| server.0).collect(),
            zone: name("zone")?,
            name: name("hostname")?,
            addrs,
            ttl: call.need("ttl", "a number of seconds")?,
            site: call.need("site", "a name of letters, digits, dots and dashes")?,
        };
        settings.check()?;
        Ok(Self(settings))
    }

    async fn start(&self, call: &Call) -> Result<Health> {
        let term = match cluster::term(call).await? {
            Some(term) => DnsTerm(term),
            None => self.after(look_at_primary(&self.0, call.deadline).await?.fence.as_ref())?,
        };
        self.write(call, term).await?;
        // All nodes of this site see the same record, so note locally that it was started here.
        files::write(&call.file("term"), &term.to_string())?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &Call) -> Result<()> {
        files::remove(&call.file("term"))
    }

    async fn monitor(&self, call: &Call) -> Result<Health> {
        let Some(term) = started(call) else { return Ok(Health::Stopped) };
        let until = call.within(DNS_ANSWER);
        let mut doubts = Vec::new();
        match look_at_primary(&self.0, until).await {
            Ok(served) => self.held(served.fence.as_ref(), &served.addresses, term)?,
            // Other servers serve the name too, and there is no sign that it has changed.
            Err(error) => doubts.push(error.to_string()),
        }
        if call.level >= 10 {
            let sights = verify(&self.0, term, call.within(DNS_ANSWER)).await;
            doubts.extend(sights.into_iter().filter_map(|s| Some(s.outcome.err()?.to_string())));
        }
        if doubts.is_empty() {
            return Ok(Health::Running);
        }
        Ok(Health::Degraded { promoted: false, why: doubts.join("; ") })
    }

    async fn ready(&self, call: &Call) -> Result<()> {
        let findings = preflight(&self.signed(call)?, call.deadline).await;
        match findings.into_iter().find(|finding| finding.severity == Severity::Error) {
            Some(f) => Err(Failure::error(format!("{}; {}; {}", f.what, f.effect, f.next))),
            None => Ok(()),
        }
    }

    async fn reload(&self, call: &Call) -> Result<()> {
        let Some(term) = started(call) else {
            return Err(Failure::new(Code::NotRunning, "it is not started here; nothing was done"));
        };
        self.write(call, term).await
    }
}

/// The term with which it was started here, if it was.
fn started(call: &Call) -> Option<DnsTerm> {
    std::fs::read_to_string(call.file("term")).ok()?.trim().parse().ok().map(DnsTerm)
}

impl DnsAgent {
    /// The settings, with the key from this node's key file if one is configured.
    fn signed(&self, call: &Call) -> Result<Settings> {
        let key = call.text("keyfile").map(|file| Key::from_file(Path::new(file))).transpose()?;
        let mut settings = self.0.clone();
        if let Primary::Server(server) = &mut settings.primary {
            server.tsig = key;
        }
        Ok(settings)
    }

    async fn write(&self, call: &Call, term: DnsTerm) -> Result<()> {
        Prepared::new(self.signed(call)?)?.write(term, call.deadline).await?;
        Ok(())
    }

    /// Without a ticket's term, the last start wins. Its term is one more than the record's, unless
    /// this site wrote the record. Two simultaneous starts get the same term, and the name server
    /// accepts one.
    fn after(&self, fence: Option<&FenceRecord>) -> Result<DnsTerm> {
        let next = match fence {
            None => Some(1),
            Some(fence) if fence.site == self.0.site => Some(fence.term.0),
            Some(fence) => fence.term.0.checked_add(1),
        };
        next.map(DnsTerm)
            .ok_or_else(|| Failure::error("the fence holds the last term there can be"))
    }

    /// Whether the primary still says what was written.
    fn held(&self, fence: Option<&FenceRecord>, served: &[IpAddr], term: DnsTerm) -> Result<()> {
        let mut wanted = self.0.addrs.clone();
        wanted.sort_unstable();
        wanted.dedup();
        match fence {
            Some(fence) if fence.term >= term && fence.site != self.0.site => {
                Err(DnsError::Superseded { term: fence.term, site: fence.site.clone() }.into())
            }
            Some(fence) if fence.term >= term && served == wanted => Ok(()),
            _ => Err(Failure::error(format!(
                "{} points to {served:?} and its fence is not as it was written; clients may be \
                 sent elsewhere; find who writes to the zone besides the sites, then start it \
                 again",
                self.0.name
            ))),
        }
    }
}

impl From<DnsError> for Failure {
    fn from(error: DnsError) -> Self {
        let code = match error {
            // The whole site is overruled, so retries are useless until the next grant. The code
            // for bad parameters would ban the resource from every node until somebody cleans up,
            // even after that grant. This code costs each node one attempt that changes nothing
            // (docs/decisions/0010-a-monitor-may-extend-a-lease.md).
            DnsError::Superseded { .. } | DnsError::TermTaken { .. } => Code::NotAllowed,
            DnsError::Invalid { .. } => Code::NotConfigured,
            DnsError::KeyFile { .. } => Code::NotInstalled,
            _ => Code::Error,
        };
        Self::new(code, error.to_string())
    }
}
