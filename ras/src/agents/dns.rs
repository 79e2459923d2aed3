//! `ocf:tierce:dns`: points the service's name to this site. Only the newest grant can change it.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use tierce_dns::{
    DnsError, DnsTerm, FenceRecord, Name, PreparedUpdate, Primary, Settings, Severity, TsigKey,
    preflight, query_primary, verify_propagation,
};

use super::ResourceAgent;
use crate::call::{ActionError, AgentCall, Health, OcfCode, Result};
use crate::limits::DNS_QUERY_TIMEOUT;
use crate::metadata::{
    AgentMetadata, ParameterSpec, TERM_PARAMETER, TICKET_PARAMETER, action_spec, monitor_spec,
};
use crate::{cluster, files};

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "dns",
    short_description: "Name of a service, held by the newest grant",
    long_description: "\
Points a name to this site's addresses with one RFC 2136 update to the zone's primary. The update \
is conditional on a fence record (TXT at _ticket.NAME: term, site and a mark). The name server \
itself refuses a site with an older grant, so a site that was cut off or paused cannot overwrite \
the new holder's address. BIND, Knot and PowerDNS support this.

Use it after the service in the group that the ticket governs, once per site. A stop leaves the \
records for the next holder to replace, because resolvers would cache the absence of the name.

When the node freezes, no local action is needed: the next holder writes with a newer term. A \
start that finds a newer term of another site fails as \"not permitted\". The cluster does not \
retry it on this node until the failure is cleaned up or expires (failure-timeout). Clients follow \
within the records' time to live, or within their resolver's minimum TTL.",
    parameters: &[
        ParameterSpec::new(
            "hostname",
            "Name of the service",
            "The full name, for example www.example.org; it must be in the zone.",
        )
        .required(),
        ParameterSpec::new("zone", "Zone of the name", "For example example.org.").required(),
        ParameterSpec::new(
            "ip",
            "Addresses at this site",
            "IPv4 and IPv6 addresses under which the service is reached here, separated by spaces.",
        )
        .required()
        .reloadable(),
        ParameterSpec::new(
            "server",
            "Primary name server",
            "Address of the zone's primary, with a port where it is not 53: 192.0.2.53, \
             192.0.2.53:5353 or [2001:db8::53]:5353.",
        )
        .required(),
        ParameterSpec::new(
            "site",
            "Name of this site",
            "Stored in the fence record. Each site needs a different name.",
        )
        .required(),
        ParameterSpec::new("ttl", "Time to live", "TTL of the records, in seconds.")
            .with_integer_type()
            .with_default("5")
            .reloadable(),
        ParameterSpec::new(
            "verify",
            "Further name servers",
            "Other authoritative servers of the zone. A monitor of depth 10 asks each whether it \
             serves this site's records already.",
        )
        .reloadable(),
        ParameterSpec::new(
            "keyfile",
            "File with the key of this site",
            "A TSIG key (hmac-sha256) in BIND's format, as tsig-keygen writes it and nsupdate \
             reads it. The file must have mode 600.",
        ),
        TERM_PARAMETER,
        TICKET_PARAMETER,
    ],
    actions: &[
        action_spec("start", 20),
        action_spec("stop", 20),
        monitor_spec(30, 0, None),
        monitor_spec(60, 10, None),
        action_spec("reload-agent", 20),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

/// The settings exclude the TSIG key, which is read only when it is needed.
pub(crate) struct DnsAgent(Settings);

/// The port defaults to 53.
struct NameServerAddress(SocketAddr);

impl FromStr for NameServerAddress {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 53))).map(Self)
    }
}

impl ResourceAgent for DnsAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        const SERVER_FORMAT_HINT: &str = "an address such as 192.0.2.53 or 192.0.2.53:5353";
        let name = |parameter: &str| {
            let mut name: Name = call.required_param(parameter, "a DNS name")?;
            name.set_fqdn(true);
            Ok::<_, ActionError>(name)
        };
        let addrs: Vec<IpAddr> = call.list_param("ip", "an address such as 192.0.2.10")?;
        if addrs.is_empty() {
            return Err(call.missing_param_error("ip"));
        }
        let verify: Vec<NameServerAddress> = call.list_param("verify", SERVER_FORMAT_HINT)?;
        let settings = Settings {
            primary: Primary::server(
                call.required_param::<NameServerAddress>("server", SERVER_FORMAT_HINT)?.0,
                None,
            ),
            verify_servers: verify.into_iter().map(|server| server.0).collect(),
            zone: name("zone")?,
            name: name("hostname")?,
            addrs,
            ttl: call.required_param("ttl", "a number of seconds")?,
            site: call.required_param("site", "a name of letters, digits, dots and dashes")?,
        };
        settings.validate()?;
        Ok(Self(settings))
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let term = match cluster::resolve_term(call).await? {
            Some(term) => DnsTerm(term),
            None => self.term_from_fence_record(
                query_primary(&self.0, call.deadline).await?.fence.as_ref(),
            )?,
        };
        self.write_records(call, term).await?;
        // All nodes of this site see the same DNS records, so a local file marks the node that
        // started the resource.
        files::write_state_file(&call.state_file_path("term"), &term.to_string())?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &AgentCall) -> Result<()> {
        files::remove_if_exists(&call.state_file_path("term"))
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        let Some(term) = read_term_saved_at_start(call) else { return Ok(Health::Stopped) };
        let deadline = call.capped_deadline(DNS_QUERY_TIMEOUT);
        let mut warnings = Vec::new();
        match query_primary(&self.0, deadline).await {
            Ok(served) => self.verify_records(served.fence.as_ref(), &served.addresses, term)?,
            // An unreachable primary is only a warning, because the secondaries still serve the
            // name and nothing suggests that its records have changed.
            Err(error) => warnings.push(error.to_string()),
        }
        if call.check_level >= 10 {
            let observations =
                verify_propagation(&self.0, term, call.capped_deadline(DNS_QUERY_TIMEOUT)).await;
            warnings.extend(
                observations.into_iter().filter_map(|s| Some(s.outcome.err()?.to_string())),
            );
        }
        if warnings.is_empty() {
            return Ok(Health::Running);
        }
        Ok(Health::Degraded { promoted: false, reason: warnings.join("; ") })
    }

    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()> {
        let findings = preflight(&self.settings_with_tsig_key(call)?, call.deadline).await;
        match findings.into_iter().find(|finding| finding.severity == Severity::Error) {
            Some(f) => {
                Err(ActionError::generic(format!("{}; {}; {}", f.message, f.effect, f.remedy)))
            }
            None => Ok(()),
        }
    }

    async fn reload(&self, call: &AgentCall) -> Result<()> {
        let Some(term) = read_term_saved_at_start(call) else {
            return Err(ActionError::new(
                OcfCode::NotRunning,
                "the resource is not running here; nothing was done",
            ));
        };
        self.write_records(call, term).await
    }
}

/// Returns `None` if the resource is not started on this node.
fn read_term_saved_at_start(call: &AgentCall) -> Option<DnsTerm> {
    std::fs::read_to_string(call.state_file_path("term")).ok()?.trim().parse().ok().map(DnsTerm)
}

impl DnsAgent {
    fn settings_with_tsig_key(&self, call: &AgentCall) -> Result<Settings> {
        let key = call
            .raw_param("keyfile")
            .map(|file| TsigKey::from_file(Path::new(file)))
            .transpose()?;
        let mut settings = self.0.clone();
        if let Primary::Server(server) = &mut settings.primary {
            server.tsig_key = key;
        }
        Ok(settings)
    }

    async fn write_records(&self, call: &AgentCall, term: DnsTerm) -> Result<()> {
        PreparedUpdate::new(self.settings_with_tsig_key(call)?)?.write(term, call.deadline).await?;
        Ok(())
    }

    /// Chooses a term when no ticket or parameter supplies one, so that the site that starts last
    /// wins. The result is the fence record's term plus one, or the same term if this site wrote
    /// the record. Two simultaneous starts choose the same term, and the name server accepts only
    /// one.
    fn term_from_fence_record(&self, fence: Option<&FenceRecord>) -> Result<DnsTerm> {
        let next = match fence {
            None => Some(1),
            Some(fence) if fence.site == self.0.site => Some(fence.term.0),
            Some(fence) => fence.term.0.checked_add(1),
        };
        next.map(DnsTerm)
            .ok_or_else(|| ActionError::generic("the fence record has the highest possible term"))
    }

    /// Fails if another site has taken the name over, or if the addresses or the fence record no
    /// longer match.
    fn verify_records(
        &self,
        fence: Option<&FenceRecord>,
        served: &[IpAddr],
        term: DnsTerm,
    ) -> Result<()> {
        let mut expected = self.0.addrs.clone();
        expected.sort_unstable();
        expected.dedup();
        match fence {
            Some(fence) if fence.term >= term && fence.site != self.0.site => {
                Err(DnsError::Superseded { term: fence.term, site: fence.site.clone() }.into())
            }
            Some(fence) if fence.term >= term && served == expected => Ok(()),
            _ => Err(ActionError::generic(format!(
                "{} points to {served:?} and its address or fence records have been modified; \
                 clients may be sent elsewhere; find who writes to the zone besides the sites, \
                 then start it again",
                self.0.name
            ))),
        }
    }
}

impl From<DnsError> for ActionError {
    fn from(error: DnsError) -> Self {
        let code = match error {
            // Another site owns the name, so retries at this site are useless until the next grant.
            // `NotConfigured` would ban the resource from every node until an operator cleans up,
            // even after that grant. `PermissionDenied` only costs each node one harmless attempt
            // (docs/decisions/0010-a-monitor-may-extend-a-lease.md).
            DnsError::Superseded { .. } | DnsError::TermConflict { .. } => {
                OcfCode::PermissionDenied
            }
            DnsError::InvalidInput { .. } => OcfCode::NotConfigured,
            DnsError::KeyFile { .. } => OcfCode::NotInstalled,
            _ => OcfCode::GenericError,
        };
        Self::new(code, error.to_string())
    }
}
