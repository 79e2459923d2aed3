//! `tierce report`: collects the evidence of all members in one archive.
//!
//! A report is needed most when something is down. So this machine's files are read directly, which
//! works even if the agent is dead, and a member that does not answer is listed as missing instead
//! of failing the command. The other members are queried over the network, with this site's
//! certificate.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};
use tierce_agent::report::collect_diagnostics;
use tierce_config::Config;
use tierce_link::Name;
use tierce_link::report::ReportClient;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_trace::{ReportArchive, format_entries, merge};
use tokio::task::JoinSet;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::{escape_controls, format_millis, format_utc};
use crate::limits::MAX_REPORT_TRACE_RECORDS;
use crate::local::default_config_path;
use crate::table::{Cell, Table, Tone};

/// Arguments of `tierce report`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The report keeps only what is known to be harmless. [removed 1], [removed 2] and \
                  so on replace everything else. In the files of one member, the same number means \
                  the same value. Check the report before you send it: it contains names, \
                  addresses and logs."
)]
pub(crate) struct ReportArgs {
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
    /// Write the report to this file [default: tierce-report-TENANT-TIME.tar.gz].
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Collect from this machine only.
    #[arg(long = "here")]
    local_only: bool,
}

/// The outcome of collecting from one address of a member.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CollectionStatus {
    member: String,
    /// The member's address. `None` if no request could be made, or for this machine if it answered
    /// at none of the configured addresses.
    address: Option<String>,
    /// The member's directory in the archive. `None` if the collection failed.
    folder: Option<String>,
    took_ms: u64,
    error: Option<String>,
}

pub(crate) fn run(ctx: &CliContext, args: &ReportArgs) -> Result<Exit, Failure> {
    let path = args.config.clone().unwrap_or_else(default_config_path);
    let config = load_config(&path)?;
    let time = format_utc(SystemTime::now()).replace([' ', ':'], "-");
    let name = format!("tierce-report-{}-{time}", config.tenant);
    let to = args.to.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let mut file = create_archive_file(&to)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        report_creation_failure(
            &format!("cannot start the async runtime: {e}"),
            remedy!("ulimit -a"),
        )
    })?;
    let (mut report, statuses) = runtime.block_on(collect_from_members(&config, args.local_only));
    report.add_file("README.txt", format_readme(&name, &statuses));
    report.add_file("timeline.txt", format_timeline(&report));
    let packed = report.pack(&name).and_then(|packed| file.write_all(&packed).map(|()| packed));
    let packed = packed.map_err(|e| {
        let _ = std::fs::remove_file(&to);
        report_creation_failure(&format!("{} cannot be written: {e}", to.display()), remedy!("df"))
    })?;
    if ctx.out.is_machine_readable() {
        let view = json!({ "file": to, "bytes": packed.len(), "members": statuses });
        ctx.out.print_serialized(&view)?;
    } else {
        ctx.out.print(&format_summary(&to, packed.len(), &statuses, ctx.out.uses_colour()))?;
    }
    Ok(Exit::Ok)
}

fn report_creation_failure(message: &str, inspect: Remedy) -> Failure {
    Failure::new(
        codes::ERROR,
        message,
        "there is no report",
        inspect,
        remedy!("name another place with --to"),
    )
}

/// Uses mode 0600, and never overwrites an existing file.
fn create_archive_file(to: &Path) -> Result<std::fs::File, Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to);
    file.map_err(|e| {
        report_creation_failure(
            &format!("{} cannot be created: {e}", to.display()),
            remedy!("ls -ld the folder"),
        )
    })
}

/// Gathers this machine's files and queries every address of every member, all concurrently.
async fn collect_from_members(
    config: &Config,
    local_only: bool,
) -> (ReportArchive, Vec<CollectionStatus>) {
    let started_at = Instant::now();
    let elapsed_ms = move || u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut tasks = JoinSet::new();
    let (local_config, site) = (config.clone(), config.site.clone());
    let local_secrets = Arc::new(OnceLock::new());
    let secrets = local_secrets.clone();
    tasks.spawn(async move {
        let gathered =
            tierce_sys::task::spawn_blocking(move || collect_diagnostics(&local_config)).await;
        let (archive, found_secrets) = gathered.unwrap_or_default();
        let _ = secrets.set(found_secrets.without_placeholder_numbers());
        MemberResponse { member: site, address: None, result: Ok(archive), took_ms: elapsed_ms() }
    });
    let mut statuses = Vec::new();
    let mut record_error = |member: &str, reason: String| {
        let (member, error) = (member.to_owned(), Some(reason));
        statuses.push(CollectionStatus { member, address: None, folder: None, took_ms: 0, error });
    };
    match ReportClient::from_pki_dir(&config.pki_dir()) {
        _ if local_only => {}
        Err(e) => record_error("the others", e.to_string()),
        Ok(reporter) => {
            let reporter = Arc::new(reporter);
            for member in &config.members {
                let role = crate::pki::certificate_role(member);
                let name = match Name::new(&member.name) {
                    Ok(name) => name,
                    Err(e) => {
                        record_error(&member.name, e.to_string());
                        continue;
                    }
                };
                for address in member.addresses.clone() {
                    let (reporter, name) = (reporter.clone(), name.clone());
                    tasks.spawn(async move {
                        let response = reporter.fetch_report(role, &name, &address).await;
                        let response = response.map_err(CollectError::Request);
                        // Unpack on a blocking thread, because this one must keep the other
                        // connections alive.
                        let unpack =
                            |a: Vec<u8>| ReportArchive::unpack(&a).map_err(CollectError::Unpack);
                        let unpacked =
                            tierce_sys::task::spawn_blocking(move || response.and_then(unpack));
                        let unpacked = unpacked.await.unwrap_or_else(|e| Err(e.into()));
                        MemberResponse {
                            member: name.to_string(),
                            address: Some(address),
                            result: unpacked,
                            took_ms: elapsed_ms(),
                        }
                    });
                }
            }
        }
    }
    let mut responses = Vec::new();
    while let Some(response) = tasks.join_next().await {
        let Ok(response) = response else { continue };
        let MemberResponse { member, address, result: unpacked, took_ms } = &response;
        let location = address.as_deref().unwrap_or("this machine");
        let outcome = unpacked
            .as_ref()
            .map_or_else(|e| escape_controls(&e.to_string()), |_| "collected".to_owned());
        eprintln!("{member} ({location}): {outcome} after {}", format_millis(*took_ms));
        responses.push(response);
    }
    // Another member's log may contain a secret of this site, which that member cannot recognize.
    if let Some(secrets) = local_secrets.get() {
        let others = responses.iter_mut().filter(|r| r.address.is_some());
        others.filter_map(|r| r.result.as_mut().ok()).for_each(|p| p.remove_known_secrets(secrets));
    }
    // This machine may appear twice, because it also answers over the network. Only a machine's
    // first response is kept, so sort the locally gathered one first, which is complete.
    responses.sort_by_key(|r| (r.address.is_some(), r.member.clone(), r.address.clone()));
    let (report, mut sorted) = merge_responses(config, responses);
    statuses.append(&mut sorted);
    (report, statuses)
}

/// The reason why a member's files could not be collected for the report.
#[derive(Debug, thiserror::Error)]
enum CollectError {
    #[error(transparent)]
    Request(#[from] tierce_link::RequestError),
    #[error(transparent)]
    Unpack(#[from] tierce_trace::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

struct MemberResponse {
    member: String,
    /// `None` for the files gathered directly on this machine.
    address: Option<String>,
    result: Result<ReportArchive, CollectError>,
    took_ms: u64,
}

/// Combines the responses into one archive, keeping only the first of each machine. A machine's
/// directory is named after its member, plus its address if the member has several.
fn merge_responses(
    config: &Config,
    responses: Vec<MemberResponse>,
) -> (ReportArchive, Vec<CollectionStatus>) {
    let (mut report, mut statuses, mut seen_machines) =
        (ReportArchive::default(), Vec::new(), BTreeSet::new());
    let local_id = responses.first().and_then(|r| r.result.as_ref().ok()).and_then(machine_id);
    let local_address =
        responses.iter().skip(1).find_map(|MemberResponse { address, result: archive, .. }| {
            let same = archive
                .as_ref()
                .ok()
                .and_then(machine_id)
                .is_some_and(|id| local_id.as_ref() == Some(&id));
            address.clone().filter(|_| same)
        });
    for MemberResponse { member, address, result: archive, took_ms } in responses {
        let address = address.or_else(|| local_address.clone());
        let archive = match archive {
            Ok(archive) => archive,
            Err(reason) => {
                statuses.push(CollectionStatus {
                    member,
                    address,
                    folder: None,
                    took_ms,
                    error: Some(reason.to_string()),
                });
                continue;
            }
        };
        if machine_id(&archive).is_some_and(|id| !seen_machines.insert(id)) {
            continue;
        }
        let several = config.members.iter().any(|m| m.name == member && m.addresses.len() > 1);
        let dir = match &address {
            Some(address) if several => format!("{member}-{address}").replace(['/', '[', ']'], ""),
            _ => member.clone(),
        };
        report.add_archive(&dir, archive);
        statuses.push(CollectionStatus {
            member,
            address,
            folder: Some(dir),
            took_ms,
            error: None,
        });
    }
    (report, statuses)
}

/// Returns the id in the archive's `machine.json`. Equal ids reveal that responses from several
/// addresses came from the same machine.
fn machine_id(archive: &ReportArchive) -> Option<String> {
    let view: Value = serde_json::from_slice(archive.file_content("machine.json")?).ok()?;
    Some(view["id"].as_str()?.to_owned())
}

/// Renders the last `MAX_REPORT_TRACE_RECORDS` records of all recordings in causal order.
fn format_timeline(report: &ReportArchive) -> String {
    let (recordings, read_errors) = report.parse_recordings();
    let merged = merge(&recordings);
    let mut text = String::new();
    for reason in read_errors {
        let _ = writeln!(text, "# {reason}");
    }
    text + &format_entries(&merged[merged.len().saturating_sub(MAX_REPORT_TRACE_RECORDS)..])
}

fn format_readme(name: &str, statuses: &[CollectionStatus]) -> String {
    let mut text = format!(
        "{name}, made by tierce {}\n\n\
         timeline.txt        the last {MAX_REPORT_TRACE_RECORDS} records of all members, causes \
         before effects\n\
         MEMBER/status.json  what that member knows of the cluster\n\
         MEMBER/agent.toml   its file, without secrets\n\
         MEMBER/cib.xml      the configuration and state of its site's nodes: {plan}, {explain}\n\
         MEMBER/recorder  its flight recordings: {trace}\n\
         MEMBER/*.txt        its log, core dumps with their stacks, addresses, routes, processes\n\
         \n\
         [removed 3] stands for what may be secret. In the files of one member equal numbers are \
         equal values.\n\n",
        env!("CARGO_PKG_VERSION"),
        plan = Tierce::PlanFile(&"FILE"),
        explain = Verb::CibExplain,
        trace = Tierce::TraceShow(&"THE-WHOLE-REPORT.tar.gz"),
    );
    for status in statuses {
        let location = status.address.as_deref().unwrap_or("the machine where it was made");
        let message = match (&status.folder, &status.error) {
            (Some(dir), _) => format!("in {dir}"),
            (None, reason) => format!("MISSING: {}", reason.as_deref().unwrap_or("no answer")),
        };
        let _ = writeln!(text, "{} ({location}): {}", status.member, escape_controls(&message));
    }
    text
}

fn format_summary(to: &Path, bytes: usize, statuses: &[CollectionStatus], colour: bool) -> String {
    let missing = statuses.iter().filter(|status| status.folder.is_none()).count();
    let mut text = format!(
        "{}: {} KiB from {} of {}\n\n",
        to.display(),
        bytes.div_ceil(1024),
        statuses.len() - missing,
        statuses.len()
    );
    let mut table = Table::new(&["MEMBER", "ADDRESS", "COLLECTED", "FOLDER"]);
    for status in statuses {
        table.push_row(vec![
            Cell::from(&status.member),
            Cell::from(status.address.clone()),
            match &status.error {
                None => Cell::with_tone("yes", Tone::Good),
                Some(reason) => Cell::with_tone(&format!("no: {reason}"), Tone::Bad),
            },
            Cell::from(status.folder.clone()),
        ]);
    }
    text += &table.render(colour);
    let file = to.display();
    let _ = writeln!(text, "\nRead it with: {}, or tar xf {file}", Tierce::TraceShow(&file));
    text
}
