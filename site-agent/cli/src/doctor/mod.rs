//! `tierce doctor`: checks that this site is set up correctly.
//!
//! `tierce status` shows the current state. This command looks for faults that would show only in a
//! failure: a disk that is too slow for the lease, a single link to all other members, an expiring
//! certificate, a fence device with a wrong password. It changes nothing and powers off no machine.
//!
//! `measure` collects the facts, and this file evaluates them.

mod measure;
mod nodes;
mod protection;
mod samba;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tierce_agent::{describe_missing_prerequisites, unknown_data_format_finding};
use tierce_api::check::{Check, CheckOutcome, Grade};
use tierce_api::control::{Health, MemberView, Role, StatusView};
use tierce_api::finding::Finding;
use tierce_api::health;
use tierce_config::{Config, Diagnostic, DiagnosticLevel, check_config, check_referenced_files};
use tierce_link::pki::{CA_FILE, CERT_FILE, KEY_FILE};
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_ticket::timing::Profile;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::format_millis;
use crate::local;
use crate::local::default_config_path;
use crate::table::Table;

/// The arguments of `tierce doctor`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The exit code is the same as for `tierce status --check`, except that a bad \
                  check turns 0 into 190. A weak check does not change the exit code."
)]
pub(crate) struct DoctorArgs {
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

pub(crate) fn run(ctx: &CliContext, args: &DoctorArgs) -> Result<Exit, Failure> {
    let path = args.config.clone().unwrap_or_else(default_config_path);
    let daemon_status = local::daemon_client(ctx).fetch_status(false);
    let (mut checks, status) = match &daemon_status {
        Ok(daemon_status) => (
            checks_from_status_findings(daemon_status),
            crate::status::exit_code_for_health(daemon_status),
        ),
        Err(failure) => {
            let result =
                Check::bad("daemon", &failure.view.error, failure.view.safer_alternative.clone());
            (vec![result], Exit::Unhealthy(failure.view.exit_code))
        }
    };
    let is_arbitrator = match &daemon_status {
        Ok(daemon_status) => daemon_status.role == Role::Arbitrator,
        Err(_) => !path.exists() && Path::new(tierce_arbitrator::DEFAULT_DATA_DIR).exists(),
    };
    let name = if is_arbitrator && args.config.is_none() {
        // An arbitrator's socket is in its data directory.
        let data_dir = ctx.globals.socket.as_deref().and_then(Path::parent);
        let data_dir =
            Path::new(".").join(data_dir.unwrap_or(Path::new(tierce_arbitrator::DEFAULT_DATA_DIR)));
        // Each tenant chooses its own lease times, so assume the default profile.
        checks.push(check_disk_latency(
            &measure::measure_write_latencies(&data_dir),
            &data_dir,
            Profile::Wan.timing().promise,
        ));
        "the arbitrator".to_owned()
    } else {
        let config = load_config(&path)?;
        if let Some(finding) = unknown_data_format_finding(&config) {
            // The unknown store format explains why the agent is down. Drop the "not connected"
            // check, whose advice to start the agent cannot help.
            if matches!(status, Exit::Unhealthy(codes::NOT_CONNECTED)) {
                checks.clear();
            }
            let text = format!("the agent cannot start: {}", finding.text);
            checks.push(Check::bad("store", text, finding.remedy));
        }
        checks.extend([
            grade_config_warnings(&check_config(&config)),
            check_key_files(&config, &path),
        ]);
        checks.extend(tierce_agent::check_drbd(&config).into_iter().map(grade_drbd_diagnostic));
        if let Ok(daemon_status) = &daemon_status {
            checks.extend([
                check_rtts_fit_lease_times(daemon_status, &config),
                check_certificate_expiry(daemon_status),
                protection::check_guard_protects_resources(daemon_status, &config),
            ]);
            let warnings = daemon_status.warnings.iter().cloned().map(CheckOutcome::Weak);
            checks.extend(warnings.map(|outcome| Check::new("warning", outcome)));
            checks.extend(protection::checks_from_ticket_warnings(daemon_status));
            let sites = daemon_status.members.iter().filter(|member| member.role == Role::Site);
            let sites: Vec<_> = sites.map(|site| site.name.as_str()).collect();
            checks.extend(
                daemon_status
                    .tickets
                    .iter()
                    .flat_map(|ticket| samba::check_digests_match_across_sites(ticket, &sites)),
            );
        }
        checks.push(check_service_prerequisites(&describe_missing_prerequisites(&config)));
        checks.extend(
            local::stale_gates_warning(&config)
                .map(|(message, next)| Check::weak("gate", message, next)),
        );
        checks.push(check_disk_latency(
            &measure::measure_write_latencies(&config.data),
            &config.data,
            config.timing().promise,
        ));
        if config.members.len() > 1 {
            checks.push(check_path_redundancy(&measure::look_up_first_hops(&config)));
        }
        checks.extend(
            measure::monitor_fence_devices(&config)?.into_iter().map(grade_fence_monitor_result),
        );
        checks.extend(protection::check_watchdog_available(&config));
        checks.extend(protection::check_containment_support(&config));
        checks.extend(nodes::check_sbd_disks(&config));
        checks.extend(nodes::check_fence_devices(&config));
        config.site
    };
    checks.sort_by_key(|result| std::cmp::Reverse(result.grade()));
    let worst = checks.iter().map(Check::grade).max().unwrap_or(Grade::Good);
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&serde_json::json!({ "worst": worst, "checks": checks }))?;
    } else {
        ctx.out.print(&format_check_results(&name, &checks, ctx.out.uses_colour()))?;
    }
    Ok(match status {
        Exit::Ok if worst == Grade::Bad => Exit::Unhealthy(codes::DEGRADED),
        status => status,
    })
}

fn format_check_results(site: &str, checks: &[Check], colour: bool) -> String {
    let count = |grade| checks.iter().filter(|result| result.grade() == grade).count();
    let (bad, weak) = (count(Grade::Bad), count(Grade::Weak));
    let head = match (bad, weak) {
        (0, 0) => format!("{site} is healthy: {} checks\n\n", checks.len()),
        _ => format!("{site}: {bad} bad, {weak} weak, of {} checks\n\n", checks.len()),
    };
    head + &Table::from_checks(checks).render(colour)
}

fn grade_config_warnings(diagnostics: &[Diagnostic]) -> Check {
    let warnings: Vec<_> =
        diagnostics.iter().filter(|f| f.level == DiagnosticLevel::Warning).collect();
    match warnings.as_slice() {
        [] => Check::good("file", "it is valid"),
        [first] => Check::weak(
            "file",
            format!("{}: {}", first.location, first.message),
            remedy!("{}", first.hint),
        ),
        [first, more @ ..] => {
            let diagnostics =
                format!("{}: {}; and {} more", first.location, first.message, more.len());
            Check::weak("file", diagnostics, Tierce::ConfigCheck)
        }
    }
}

fn grade_drbd_diagnostic(diagnostic: Diagnostic) -> Check {
    let check = if diagnostic.level == DiagnosticLevel::Error { Check::bad } else { Check::weak };
    check("drbd", diagnostic.message, remedy!("{}", diagnostic.hint))
}

/// `check_referenced_files` accepts missing keys, because it also runs before `tierce init`.
fn check_key_files(config: &Config, path: &Path) -> Check {
    let (dir, diagnostics) = (config.pki_dir(), check_referenced_files(config, path));
    let is_missing = |file: &&str| matches!(dir.join(file).try_exists(), Ok(false));
    let Some(file) = [KEY_FILE, CERT_FILE, CA_FILE].into_iter().find(is_missing) else {
        return grade_key_file_diagnostics(&diagnostics);
    };
    let text = format!("{} is missing: the agent cannot start", dir.join(file).display());
    Check::bad("keys", text, remedy!("restore it from a backup, or: {}", Verb::Join))
}

fn grade_key_file_diagnostics(diagnostics: &[Diagnostic]) -> Check {
    let Some(worst) = diagnostics.iter().min_by_key(|f| f.level) else {
        return Check::good("keys", "the key files are private and valid");
    };
    let more = match diagnostics.len() - 1 {
        0 => String::new(),
        more => format!("; and {more} more: {}", Tierce::ConfigCheck),
    };
    let check = if worst.level == DiagnosticLevel::Error { Check::bad } else { Check::weak };
    let text = format!("{}: {}{more}", worst.location, worst.message);
    check("keys", text, remedy!("{}", worst.hint))
}

/// Repeats the findings of `tierce status`, so that the two commands never disagree.
fn checks_from_status_findings(status: &StatusView) -> Vec<Check> {
    if status.findings.is_empty() {
        let (observation, next) = (status.summary.clone(), status.remedy.clone());
        if status.health != Health::Ok {
            return vec![Check::bad("status", observation, next)];
        }
        return vec![Check::new("status", CheckOutcome::Good { text: observation, remedy: next })];
    }
    let failed = |finding: &Finding| {
        let text = format!("{}: {}", finding.severity.word(), finding.text);
        Check::new("status", CheckOutcome::Bad(Finding { text, ..finding.clone() }))
    };
    status.findings.iter().map(failed).collect()
}

fn check_rtts_fit_lease_times(status: &StatusView, config: &Config) -> Check {
    let others = || status.members.iter().filter(|m| m.name != status.member);
    let names = |predicate: &dyn Fn(&MemberView) -> bool| {
        others().filter(|m| predicate(m)).map(|m| m.name.clone()).collect::<Vec<_>>().join(", ")
    };
    let timing = config.timing();
    let slow = names(&|m| m.rtt_ms.unwrap_or_default() > timing.rtt_max.as_secs_f64() * 500.0);
    if !slow.is_empty() {
        let message =
            format!("{slow}: more than half of the longest round trip that the lease times allow");
        return Check::weak("round trips", message, Tierce::ConfigAdvise);
    }
    Check::good("round trips", "they fit the lease times")
}

fn check_certificate_expiry(status: &StatusView) -> Check {
    let Some(days) = status.certificate_days_left else {
        return Check::weak(
            "certificate",
            "the daemon knows of no certificate",
            Tierce::PkiRotateHelp,
        );
    };
    if status.certificates.iter().any(|c| c.member == status.member && c.is_not_yet_valid) {
        let remedy = remedy!("correct the clock here, or where the authority is");
        return Check::weak("certificate", "it is not valid yet", remedy);
    }
    match health::check_certificate_expiry(days) {
        Some(finding) if days < 0.0 => Check::weak("certificate", "it has expired", finding.remedy),
        Some(finding) => Check::weak("certificate", format!("{days:.1} days left"), finding.remedy),
        None => Check::good("certificate", format!("{days:.0} days left")),
    }
}

/// Reports missing resource agents and network interfaces, which would otherwise be noticed only
/// when a takeover tries to start the service.
fn check_service_prerequisites(missing: &[String]) -> Check {
    if missing.is_empty() {
        return Check::good("services", "their agents and interfaces are on this machine");
    }
    let next =
        remedy!("install what is missing, or correct the name; then {}", Tierce::ConfigCheck);
    Check::bad("services", missing.join("; "), next)
}

/// Grades the sorted write `latencies` against the `promise` time T. Votes and grants each
/// wait for one durable write, so a write must take much less than a takeover.
fn check_disk_latency(
    latencies: &std::io::Result<Vec<Duration>>,
    data_dir: &Path,
    promise: Duration,
) -> Check {
    let writes = match latencies {
        Ok(writes) => writes,
        Err(error) if nix::unistd::geteuid().is_root() => {
            return Check::bad(
                "disk",
                format!("{}: {error}", data_dir.display()),
                remedy!("df {}", data_dir.display()),
            );
        }
        Err(error) => {
            return Check::weak(
                "disk",
                format!("not measured: {}: {error}", data_dir.display()),
                remedy!("run it as root"),
            );
        }
    };
    let (median, worst) = (writes[writes.len() / 2], writes[writes.len() - 1]);
    let message = format!(
        "a durable write takes {}, the slowest of {} took {}",
        format_millis(median.as_millis() as u64),
        writes.len(),
        format_millis(worst.as_millis() as u64)
    );
    if worst * 16 > promise {
        return Check::bad(
            "disk",
            message,
            remedy!("a faster disk for `data`, or a slower profile"),
        );
    }
    if median * 80 > promise {
        return Check::weak(
            "disk",
            message,
            remedy!("a faster disk for `data`, or a slower profile"),
        );
    }
    Check::good("disk", message)
}

/// Warns if no route is known, or if several members are all reached through the same first hop,
/// whose failure would isolate this site.
fn check_path_redundancy(hops: &[measure::FirstHop]) -> Check {
    let Some(first) = hops.first().map(|hop| &hop.interface_and_gateway) else {
        return Check::weak(
            "paths",
            "no route to any member is known",
            remedy!("ip route get ADDRESS"),
        );
    };
    if hops.len() > 1 && hops.iter().all(|hop| hop.interface_and_gateway == *first) {
        let message = format!(
            "all members are reached by {first}: if that link fails, this site is isolated and \
             gives up its tickets"
        );
        return Check::weak(
            "paths",
            message,
            remedy!("add a second link, at least to the arbitrator"),
        );
    }
    let descriptions: Vec<_> =
        hops.iter().map(|hop| format!("{} by {}", hop.member, hop.interface_and_gateway)).collect();
    Check::good("paths", descriptions.join(", "))
}

fn grade_fence_monitor_result(
    measure::FenceMonitorResult { site, device, result }: measure::FenceMonitorResult,
) -> Check {
    match result {
        Ok(()) => Check::good("fencing", format!("{device} of {site} answers")),
        Err(error) => Check::bad(
            "fencing",
            format!("{device} of {site}: {error}"),
            remedy!("docs/how-to/fencing.md"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_first_hop_is_graded_weak_and_distinct_hops_good() {
        let hop = |member: &str, hop: &str| measure::FirstHop {
            member: member.to_owned(),
            interface_and_gateway: hop.to_owned(),
        };
        let one = check_path_redundancy(&[
            hop("rome", "eth0 via 10.0.0.1"),
            hop("zurich", "eth0 via 10.0.0.1"),
        ]);
        assert_eq!(one.grade(), Grade::Weak);
        assert!(one.text().contains("is isolated"), "{one:?}");
        let two = check_path_redundancy(&[hop("rome", "eth1"), hop("zurich", "eth0 via 10.0.0.1")]);
        assert_eq!(two.grade(), Grade::Good);
    }

    #[test]
    fn high_round_trip_time_is_graded_weak() {
        let config = Config::parse(VALID_CONFIG, std::path::Path::new("x.toml")).unwrap();
        let member = |name: &str, connected, rtt| MemberView {
            name: name.into(),
            connected,
            rtt_ms: Some(rtt),
            ..MemberView::default()
        };
        let status =
            |members| StatusView { member: "paris".into(), members, ..StatusView::default() };
        let slow = status(vec![member("paris", false, 0.0), member("rome", true, 200.0)]);
        assert_eq!(check_rtts_fit_lease_times(&slow, &config).grade(), Grade::Weak);
    }

    #[test]
    fn disk_latency_is_graded_against_promise_time() {
        let config = Config::parse(VALID_CONFIG, std::path::Path::new("x.toml")).unwrap();
        let disk =
            |latencies| check_disk_latency(&latencies, &config.data, config.timing().promise);
        let grade = |ms: u64| disk(Ok(vec![Duration::from_millis(ms); 3])).grade();
        assert_eq!([2, 100, 500].map(grade), [Grade::Good, Grade::Weak, Grade::Bad]);
        assert_ne!(disk(Err(std::io::Error::other("no right"))).grade(), Grade::Good);
    }

    #[test]
    fn missing_agent_and_interface_are_reported() {
        let more = r#"
[[ticket]]
name = "web"
[[ticket.resource]]
id = "nginx"
agent = "ocf:heartbeat:nginks"
[ticket.address]
ip = "192.0.2.1"
interface = "ether9"
"#;
        let text = format!("{VALID_CONFIG}{more}");
        let config = Config::parse(&text, std::path::Path::new("x.toml")).unwrap();
        let missing = describe_missing_prerequisites(&config);
        assert!(missing.len() == 2 && missing[0].contains("nginks is not"), "{missing:?}");
        assert_eq!(missing[1], "web: the interface ether9 does not exist");
        assert_eq!(check_service_prerequisites(&missing).grade(), Grade::Bad);
    }

    const VALID_CONFIG: &str = r#"
tenant = "shop"
site = "paris"
data = "/var/lib/tierce"
listen = "0.0.0.0:7800"
profile = "lan"
[[member]]
name = "paris"
role = "site"
addresses = ["127.0.0.1:7800"]
[[member]]
name = "rome"
role = "site"
addresses = ["127.0.0.1:7801"]
[[member]]
name = "zurich"
role = "arbitrator"
addresses = ["127.0.0.1:7802"]
"#;

    #[test]
    fn deleted_key_files_are_graded_bad() {
        let path = Path::new("x.toml");
        let mut config = Config::parse(VALID_CONFIG, path).unwrap();
        config.data = "/nonexistent".into();
        assert_eq!(check_key_files(&config, path).grade(), Grade::Bad);
    }
}
