//! `tierce report`: collects the evidence of all members in one archive.
//!
//! It reads this machine's part directly, so it works even if the agent is dead. It asks the other
//! members over the link, with the site's certificate. A report is needed most when something is
//! down, so members that do not answer are only listed in it.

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
use tierce_agent::report::gather;
use tierce_config::Config;
use tierce_link::Name;
use tierce_link::report::Reporter;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_trace::{Parcel, merge, render};
use tokio::task::JoinSet;

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::config::load;
use crate::failure::Failure;
use crate::format::{ms, plain, utc};
use crate::limits::REPORT_RECORDS;
use crate::local::usual_config;
use crate::table::{Cell, Paint, Table};

/// Who is asked, and where it goes.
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
    #[arg(long)]
    here: bool,
}

/// What became of one question.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Told {
    member: String,
    /// Where it was asked; none: this machine, by no address that the file has.
    address: Option<String>,
    /// Its folder in the report; none: it did not answer.
    folder: Option<String>,
    took_ms: u64,
    /// Why there is no answer.
    error: Option<String>,
}

/// Makes it.
pub(crate) fn run(ctx: &Ctx, args: &ReportArgs) -> Result<Exit, Failure> {
    let path = args.config.clone().unwrap_or_else(usual_config);
    let config = load(&path)?;
    let time = utc(SystemTime::now()).replace([' ', ':'], "-");
    let name = format!("tierce-report-{}-{time}", config.tenant);
    let to = args.to.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let mut file = create(&to)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| failed(&format!("no runtime: {e}"), remedy!("ulimit -a")))?;
    let (mut report, told) = runtime.block_on(collect(&config, args.here));
    report.add("README.txt", readme(&name, &told));
    report.add("timeline.txt", timeline(&report));
    let packed = report.pack(&name).and_then(|packed| file.write_all(&packed).map(|()| packed));
    let packed = packed.map_err(|e| {
        let _ = std::fs::remove_file(&to);
        failed(&format!("{} cannot be written: {e}", to.display()), remedy!("df"))
    })?;
    if ctx.out.is_json() {
        let view = json!({ "file": to, "bytes": packed.len(), "members": told });
        ctx.out.json(&view)?;
    } else {
        ctx.out.text(&text(&to, packed.len(), &told, ctx.out.colour()))?;
    }
    Ok(Exit::Ok)
}

fn failed(what: &str, inspect: Remedy) -> Failure {
    Failure::new(
        codes::ERROR,
        what,
        "there is no report",
        inspect,
        remedy!("name another place with --to"),
    )
}

/// Nobody else may read it, and nothing that is there is lost.
fn create(to: &Path) -> Result<std::fs::File, Failure> {
    let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to);
    made.map_err(|e| {
        failed(&format!("{} cannot be made: {e}", to.display()), remedy!("ls -ld the folder"))
    })
}

/// Asks everybody at once.
async fn collect(config: &Config, here: bool) -> (Parcel, Vec<Told>) {
    let begun = Instant::now();
    let took = move || u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut asked = JoinSet::new();
    let (of, site) = (config.clone(), config.site.clone());
    let known = Arc::new(OnceLock::new());
    let secrets = known.clone();
    asked.spawn(async move {
        let gathered = tokio::task::spawn_blocking(move || gather(&of)).await;
        let (parcel, sought) = gathered.unwrap_or_default();
        let _ = secrets.set(sought.unnumbered());
        (site, None, Ok(parcel), took())
    });
    let mut told = Vec::new();
    let mut refused = |member: &str, why: String| {
        let (member, error) = (member.to_owned(), Some(why));
        told.push(Told { member, address: None, folder: None, took_ms: 0, error });
    };
    match Reporter::open(&config.pki_dir()) {
        _ if here => {}
        Err(e) => refused("the others", e.to_string()),
        Ok(reporter) => {
            let reporter = Arc::new(reporter);
            for member in &config.members {
                let role = crate::pki::certificate_role(member);
                let name = match Name::new(&member.name) {
                    Ok(name) => name,
                    Err(e) => {
                        refused(&member.name, e.to_string());
                        continue;
                    }
                };
                for address in member.addresses.clone() {
                    let (reporter, name) = (reporter.clone(), name.clone());
                    asked.spawn(async move {
                        let answer = reporter.ask(role, &name, &address).await;
                        let answer = answer.map_err(CollectError::Request);
                        // Beside this thread, which has to keep the other connections alive.
                        let unpack = |a: Vec<u8>| Parcel::unpack(&a).map_err(CollectError::Unpack);
                        let unpacked = tokio::task::spawn_blocking(move || answer.and_then(unpack));
                        let unpacked = unpacked.await.unwrap_or_else(|e| Err(e.into()));
                        (name.to_string(), Some(address), unpacked, took())
                    });
                }
            }
        }
    }
    let mut answers = Vec::new();
    while let Some(answer) = asked.join_next().await {
        let Ok(answer) = answer else { continue };
        let (member, address, unpacked, took_ms) = &answer;
        let at = address.as_deref().unwrap_or("this machine");
        let how = unpacked.as_ref().map_or_else(|e| plain(&e.to_string()), |_| "told".to_owned());
        eprintln!("{member} ({at}): {how} after {}", ms(*took_ms));
        answers.push(answer);
    }
    // A secret of this site may stand in a log of another, which does not know it.
    if let Some(secrets) = known.get() {
        let others = answers.iter_mut().filter(|(_, address, ..)| address.is_some());
        others.filter_map(|(_, _, parcel, _)| parcel.as_mut().ok()).for_each(|p| p.remove(secrets));
    }
    // This machine first: it answers by its address, too, and what it told by itself is whole.
    answers.sort_by(|a, b| (a.1.is_some(), &a.0, &a.1).cmp(&(b.1.is_some(), &b.0, &b.1)));
    let (report, mut sorted) = sort(config, answers);
    told.append(&mut sorted);
    (report, told)
}

/// A member's part of the report is missing.
#[derive(Debug, thiserror::Error)]
enum CollectError {
    #[error(transparent)]
    Request(#[from] tierce_link::AskError),
    #[error(transparent)]
    Unpack(#[from] tierce_trace::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

type Answer = (String, Option<String>, Result<Parcel, CollectError>, u64);

/// Each machine once, in a folder with its member's name,
/// and its address where the member has several.
fn sort(config: &Config, answers: Vec<Answer>) -> (Parcel, Vec<Told>) {
    let (mut report, mut told, mut seen) = (Parcel::default(), Vec::new(), BTreeSet::new());
    let own = answers.first().and_then(|(.., parcel, _)| parcel.as_ref().ok()).and_then(machine);
    let own_address = answers.iter().skip(1).find_map(|(_, address, parcel, _)| {
        let same =
            parcel.as_ref().ok().and_then(machine).is_some_and(|id| own.as_ref() == Some(&id));
        address.clone().filter(|_| same)
    });
    for (member, address, parcel, took_ms) in answers {
        let address = address.or_else(|| own_address.clone());
        let parcel = match parcel {
            Ok(parcel) => parcel,
            Err(why) => {
                told.push(Told {
                    member,
                    address,
                    folder: None,
                    took_ms,
                    error: Some(why.to_string()),
                });
                continue;
            }
        };
        if machine(&parcel).is_some_and(|id| !seen.insert(id)) {
            continue;
        }
        let several = config.members.iter().any(|m| m.name == member && m.addresses.len() > 1);
        let folder = match &address {
            Some(address) if several => format!("{member}-{address}").replace(['/', '[', ']'], ""),
            _ => member.clone(),
        };
        report.add_all(&folder, parcel);
        told.push(Told { member, address, folder: Some(folder), took_ms, error: None });
    }
    (report, told)
}

/// Which machine made it, if it says so.
fn machine(parcel: &Parcel) -> Option<String> {
    let view: Value = serde_json::from_slice(parcel.get("machine.json")?).ok()?;
    Some(view["id"].as_str()?.to_owned())
}

/// The last records of all recordings, causes before effects.
fn timeline(report: &Parcel) -> String {
    let (recordings, unread) = report.recordings();
    let merged = merge(&recordings);
    let mut text = String::new();
    for why in unread {
        let _ = writeln!(text, "# {why}");
    }
    text + &render(&merged[merged.len().saturating_sub(REPORT_RECORDS)..])
}

fn readme(name: &str, told: &[Told]) -> String {
    let mut text = format!(
        "{name}, made by tierce {}\n\n\
         timeline.txt        the last {REPORT_RECORDS} records of all members, causes before \
         effects\n\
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
    for one in told {
        let at = one.address.as_deref().unwrap_or("the machine where it was made");
        let what = match (&one.folder, &one.error) {
            (Some(folder), _) => format!("in {folder}"),
            (None, why) => format!("MISSING: {}", why.as_deref().unwrap_or("no answer")),
        };
        let _ = writeln!(text, "{} ({at}): {}", one.member, plain(&what));
    }
    text
}

fn text(to: &Path, bytes: usize, told: &[Told], colour: bool) -> String {
    let missing = told.iter().filter(|one| one.folder.is_none()).count();
    let mut text = format!(
        "{}: {} KiB from {} of {}\n\n",
        to.display(),
        bytes.div_ceil(1024),
        told.len() - missing,
        told.len()
    );
    let mut table = Table::new(&["MEMBER", "ADDRESS", "TOLD", "FOLDER"]);
    for one in told {
        table.row(vec![
            Cell::from(&one.member),
            Cell::from(one.address.clone()),
            match &one.error {
                None => Cell::painted("yes", Paint::Good),
                Some(why) => Cell::painted(&format!("no: {why}"), Paint::Bad),
            },
            Cell::from(one.folder.clone()),
        ]);
    }
    text += &table.text(colour);
    let file = to.display();
    let _ = writeln!(text, "\nRead it with: {}, or tar xf {file}", Tierce::TraceShow(&file));
    text
}
