//! `ocf:tierce:dns`: points the service's name to this site. Only the newest grant can change it.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use tierce_dns::{
    DnsError, DnsTerm, Name, PreparedUpdate, Primary, ServedRecords, Settings, Severity, TsigKey,
    fence_record_name, preflight, query_primary, verify_propagation,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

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
records for the next holder to replace, because resolvers would cache the absence of the name. \
A recurring monitor restores records that somebody has changed or deleted. If it cannot \
read or restore them, it reports the resource as degraded, which stops nothing.

When the node freezes, no local action is needed: the next holder writes with a newer term. A \
start that finds a newer term of another site fails as \"not permitted\". The cluster does not \
retry it on this node until the failure is cleaned up or expires (failure-timeout). Clients follow \
within the records' time to live, or within their resolver's minimum TTL.",
    parameters: &[
        ParameterSpec::new(
            "hostname",
            "Names of the service",
            "Full names such as www.example.org, separated by spaces. They must be in the zone.",
        )
        .required()
        .reloadable(),
        ParameterSpec::new("zone", "Zone of the name", "For example example.org.")
            .required()
            .reloadable(),
        ParameterSpec::new(
            "ip",
            "Addresses at this site",
            "IPv4 and IPv6 addresses under which the service is reached here, separated by spaces.",
        )
        .required()
        .reloadable(),
        ParameterSpec::new(
            "server",
            "Primary name servers",
            "Address of the zone's primary, with a port where it is not 53: 192.0.2.53, \
             192.0.2.53:5353 or [2001:db8::53]:5353. Separate several primaries by spaces. Each of \
             them gets the update, and a start succeeds if one has accepted it.",
        )
        .required()
        .reloadable(),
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
        )
        .reloadable(),
        TERM_PARAMETER,
        TICKET_PARAMETER,
    ],
    actions: &[
        action_spec("start", 20),
        action_spec("stop", 20),
        monitor_spec(10, 0, None),
        monitor_spec(60, 10, None),
        action_spec("reload-agent", 20),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

/// Has one entry for each name at each primary. The settings exclude the TSIG key, which is read
/// only when it is needed.
pub(crate) struct DnsAgent(Vec<Settings>);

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
        let mut zone: Name = call.required_param("zone", "a DNS name")?;
        zone.set_fqdn(true);
        let names: Vec<Name> = required_list(call, "hostname", "a DNS name")?;
        let addrs: Vec<IpAddr> = required_list(call, "ip", "an address such as 192.0.2.10")?;
        let servers: Vec<NameServerAddress> = required_list(call, "server", SERVER_FORMAT_HINT)?;
        let verify: Vec<NameServerAddress> = call.list_param("verify", SERVER_FORMAT_HINT)?;
        let mut all = Vec::new();
        for mut name in names {
            name.set_fqdn(true);
            let mut verify_servers: Vec<_> = verify.iter().map(|server| server.0).collect();
            for server in &servers {
                let settings = Settings {
                    primary: Primary::server(server.0, None),
                    verify_servers: std::mem::take(&mut verify_servers),
                    zone: zone.clone(),
                    name: name.clone(),
                    addrs: addrs.clone(),
                    ttl: call.required_param("ttl", "a number of seconds")?,
                    site: call
                        .required_param("site", "a name of letters, digits, dots and dashes")?,
                };
                settings.validate()?;
                all.push(settings);
            }
        }
        Ok(Self(all))
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let term = match cluster::resolve_term(call).await? {
            Some(term) => DnsTerm(term),
            None => self.term_from_fence_records(call).await?,
        };
        let results = write_records(self.settings_with_tsig_key(call)?, term, call.deadline).await;
        self.require_one_primary_per_name(&results)?;
        // All nodes of this site see the same DNS records, so a local file marks the node that
        // started the resource.
        self.save_intended_records(call)?;
        files::write_state_file(&call.state_file_path("term"), &term.to_string())?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &AgentCall) -> Result<()> {
        files::remove_if_exists(&call.state_file_path("term"))?;
        files::remove_if_exists(&call.state_file_path("records"))
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        let Some(term) = read_term_saved_at_start(call) else { return Ok(Health::Stopped) };
        // Failures to read or to repair are only warnings, because a restart of the resource would
        // not cure them, and could stop the service.
        let (mut warnings, mut drifted) = (Vec::new(), Vec::new());
        let all = self.settings_with_tsig_key(call).unwrap_or_else(|error| {
            warnings.push(error.to_string());
            self.0.clone()
        });
        let deadline = call.capped_deadline(DNS_QUERY_TIMEOUT);
        let reads = run_concurrently(all.clone(), move |settings| async move {
            PreparedUpdate::new(settings)?.read_records(deadline).await
        });
        // A probe changes nothing, and a recurring monitor may still have the parameters from
        // before a reload.
        let intended: Vec<String> =
            files::read_record(&call.state_file_path("records")).unwrap_or_default();
        let may_repair = |settings: &Settings| {
            call.monitor_interval.is_some() && intended.contains(&describe_records(settings))
        };
        for (settings, read) in all.into_iter().zip(reads.await) {
            match read.and_then(|served| check_drift(&settings, &served, term)) {
                Ok(true) if may_repair(&settings) => drifted.push(settings),
                Ok(true) => warnings.push(format!("{} has other records", settings.name)),
                Ok(false) => {}
                Err(error) if error.is_superseded() && !may_hold_ticket(call).await => {
                    return Err(error.into());
                }
                Err(error) => warnings.push(error.to_string()),
            }
        }
        if !drifted.is_empty()
            && let Err(error) = write_records_if_granted(call, drifted, term).await
        {
            warnings.push(format!("the records were changed and cannot be restored: {error}"));
        }
        if call.check_level >= 10 {
            let deadline = call.capped_deadline(DNS_QUERY_TIMEOUT);
            let results = run_concurrently(self.0.clone(), move |settings| async move {
                verify_propagation(&settings, term, deadline).await
            });
            let results = results.await.into_iter().flatten();
            warnings.extend(results.filter_map(|s| Some(s.outcome.err()?.to_string())));
        }
        warnings.dedup();
        if warnings.is_empty() {
            return Ok(Health::Running);
        }
        Ok(Health::Degraded { promoted: false, reason: warnings.join("; ") })
    }

    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()> {
        let deadline = call.deadline;
        let findings =
            run_concurrently(self.settings_with_tsig_key(call)?, move |settings| async move {
                preflight(&settings, deadline).await
            });
        match findings.await.into_iter().flatten().find(|f| f.severity == Severity::Error) {
            Some(f) => {
                Err(ActionError::generic(format!("{}; {}; {}", f.message, f.effect, f.remedy)))
            }
            None => Ok(()),
        }
    }

    /// Succeeds even if a write fails. A failed reload would restart the service, and the next
    /// monitor repeats or reports the write anyway.
    async fn reload(&self, call: &AgentCall) -> Result<()> {
        let term = read_term_saved_at_start(call).ok_or_else(super::not_started_error)?;
        self.save_intended_records(call)?;
        let written = async {
            write_records_if_granted(call, self.settings_with_tsig_key(call)?, term).await
        };
        if let Err(error) = written.await {
            eprintln!("the next monitor repeats the update: {error}");
        }
        Ok(())
    }
}

fn required_list<T: FromStr>(call: &AgentCall, name: &str, expected: &str) -> Result<Vec<T>> {
    let values = call.list_param(name, expected)?;
    if values.is_empty() { Err(call.missing_param_error(name)) } else { Ok(values) }
}

/// Returns `None` if the resource is not started on this node.
fn read_term_saved_at_start(call: &AgentCall) -> Option<DnsTerm> {
    std::fs::read_to_string(call.state_file_path("term")).ok()?.trim().parse().ok().map(DnsTerm)
}

/// Returns the results in the order of `all`. A silent server thus delays no other one.
async fn run_concurrently<F>(all: Vec<Settings>, run: impl Fn(Settings) -> F) -> Vec<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for (index, future) in all.into_iter().map(run).enumerate() {
        tasks.spawn(async move { (index, future.await) });
    }
    let mut results = tasks.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

async fn write_records(
    all: Vec<Settings>,
    term: DnsTerm,
    deadline: Instant,
) -> Vec<Result<(), DnsError>> {
    let write = move |settings| async move {
        PreparedUpdate::new(settings)?.write(term, deadline).await.map(drop)
    };
    run_concurrently(all, write).await
}

/// Writes nothing if the resource's ticket has been revoked, although the stop is still to come.
async fn write_records_if_granted(
    call: &AgentCall,
    all: Vec<Settings>,
    started_term: DnsTerm,
) -> Result<()> {
    if let Some(ticket) = call.raw_param("ticket")
        && !cluster::is_ticket_granted(call, ticket).await?
    {
        return Err(ActionError::generic(format!("ticket {ticket} is not granted here")));
    }
    let term = cluster::resolve_term(call).await?.map_or(started_term, DnsTerm).max(started_term);
    let names: Vec<String> = all.iter().map(|settings| settings.name.to_string()).collect();
    let results = write_records(all, term, call.capped_deadline(DNS_QUERY_TIMEOUT)).await;
    results.into_iter().collect::<Result<(), _>>()?;
    eprintln!("the records of {} were written again", names.join(", "));
    Ok(())
}

/// The ticket outranks a fence record, so a foreign record must not stop the ticket's holder.
async fn may_hold_ticket(call: &AgentCall) -> bool {
    let Some(ticket) = call.raw_param("ticket") else { return false };
    cluster::is_ticket_granted(call, ticket).await.unwrap_or(true)
}

fn describe_records(settings: &Settings) -> String {
    format!("{} {} {:?}", settings.name, settings.ttl, settings.addrs)
}

/// Returns true if the records need a repair. Fails if another site has taken the name over.
fn check_drift(
    settings: &Settings,
    served: &ServedRecords,
    term: DnsTerm,
) -> Result<bool, DnsError> {
    match &served.fence {
        Some(fence) if fence.term >= term && fence.site != settings.site => {
            let record = fence_record_name(&settings.name)?.to_string();
            Err(DnsError::Superseded { record, term: fence.term, site: fence.site.clone() })
        }
        Some(fence) => Ok(!served.is_current(settings, term.max(fence.term))),
        None => Ok(true),
    }
}

impl DnsAgent {
    fn save_intended_records(&self, call: &AgentCall) -> Result<()> {
        let records: Vec<_> = self.0.iter().map(describe_records).collect();
        files::write_record(&call.state_file_path("records"), &records)
    }

    fn settings_with_tsig_key(&self, call: &AgentCall) -> Result<Vec<Settings>> {
        let key = call
            .raw_param("keyfile")
            .map(|file| TsigKey::from_file(Path::new(file)))
            .transpose()?;
        let mut all = self.0.clone();
        for settings in &mut all {
            if let Primary::Server(server) = &mut settings.primary {
                server.tsig_key.clone_from(&key);
            }
        }
        Ok(all)
    }

    /// Fails if any primary has a newer term, or if all primaries of a name have failed. `results`
    /// has one entry for each of the agent's settings.
    fn require_one_primary_per_name<T>(&self, results: &[Result<T, DnsError>]) -> Result<()> {
        let outcomes = || self.0.iter().map(|settings| &settings.name).zip(results);
        let errors = outcomes().filter_map(|(name, result)| Some((name, result.as_ref().err()?)));
        let fatal = errors.filter(|(name, error)| {
            error.is_superseded() || !outcomes().any(|(other, r)| other == *name && r.is_ok())
        });
        match fatal.min_by_key(|(_, error)| !error.is_superseded()) {
            Some((_, error)) => Err(error.clone().into()),
            None => Ok(()),
        }
    }

    /// Chooses a term when no ticket or parameter supplies one, so that the site that starts last
    /// wins. The result is the highest fence record's term plus one, or the same term if this site
    /// wrote the record. Two simultaneous starts choose the same term, and the name server accepts
    /// only one.
    async fn term_from_fence_records(&self, call: &AgentCall) -> Result<DnsTerm> {
        let deadline = call.deadline;
        let reads = run_concurrently(self.0.clone(), move |settings| async move {
            let fence = query_primary(&settings, deadline).await?.fence;
            Ok(fence.map_or(Some(1), |f| f.term.0.checked_add(u64::from(f.site != settings.site))))
        });
        let reads: Vec<Result<Option<u64>, DnsError>> = reads.await;
        self.require_one_primary_per_name(&reads)?;
        let next = reads.into_iter().flatten().try_fold(1, |max, next| Some(next?.max(max)));
        next.map(DnsTerm)
            .ok_or_else(|| ActionError::generic("the fence record has the highest possible term"))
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
