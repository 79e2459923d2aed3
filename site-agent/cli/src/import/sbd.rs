//! `/etc/default/sbd` → the keys of agent.toml for SBD.
//!
//! The file has one assignment a line. The meaning of its keys is from sbd(8).

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tierce_config::Level::{self, Info, Warning};
use tierce_remedy::Tierce;
use tierce_sbd::core::MAX_DISKS;
use tierce_sbd::core::times::SHORTEST_WATCHDOG;
use tierce_sbd::{Disk, admin};

use super::page::Page;
use super::{ImportNote, Made, To, is_comment, read, refused, uncopied};
use crate::Ctx;
use crate::codes::Exit;
use crate::failure::Failure;
use crate::limits::SBD_DISK;

const DEBIAN: &str = "/etc/default/sbd";
const OTHERS: &str = "/etc/sysconfig/sbd";
const WATCHDOG: &str = "/dev/watchdog";
/// sbd's timeout if its file names none.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Which file.
#[derive(Clone, Debug, Args)]
pub(crate) struct SbdArgs {
    /// The file, or - for standard input [default: /etc/sysconfig/sbd, or /etc/default/sbd].
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    to: To,
}

pub(super) fn run(ctx: &Ctx, args: &SbdArgs) -> Result<Exit, Failure> {
    let usual = if Path::new(OTHERS).exists() { OTHERS } else { DEBIAN };
    let path = args.file.as_deref().unwrap_or(Path::new(usual));
    let on_disk = |disks: &[PathBuf]| {
        let read = |disk: &mut Disk| {
            disk.read(1).map(|image| image.header.watchdog).map_err(|fault| disk.error(fault))
        };
        admin::on_each(disks, SBD_DISK, read).into_iter().flatten().max()
    };
    let made = make(&read(path)?, on_disk)
        .map_err(|(line, what)| refused(path, line, what, "correct that line in a copy"))?;
    made.deliver(ctx, args.to.to.as_deref())
}

/// A line's number, and what is wrong with it.
type Fault = (usize, &'static str);

struct Entry<'a> {
    line: usize,
    key: &'a str,
    value: &'a str,
}

fn entries(text: &str) -> Result<Vec<Entry<'_>>, Fault> {
    let lines = (1..).zip(text.lines()).filter(|(_, text)| !is_comment(text));
    let entry = |(line, text)| {
        let (key, value) = str::trim(text).split_once('=').ok_or((line, "this is no KEY=VALUE"))?;
        if key.starts_with("export ") {
            return Err((line, "a shell reads a line with \"export\", and systemd ignores it"));
        }
        if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err((line, "this is no KEY=VALUE"));
        }
        let quoted = ['"', '\''].iter().find_map(|q| value.strip_prefix(*q)?.strip_suffix(*q));
        let value = quoted.unwrap_or(value);
        if value.contains(['"', '\'', '$', '`', '\\', '#']) {
            return Err((line, "a shell and systemd would read this value differently"));
        }
        Ok(Entry { line, key, value })
    };
    lines.map(entry).collect()
}

/// `on_disk` gives the longest watchdog timeout in the headers of the disks that it can read.
fn make(text: &str, on_disk: impl Fn(&[PathBuf]) -> Option<Duration>) -> Result<Made, Fault> {
    let entries = entries(text)?;
    let last = |key| entries.iter().rfind(|e| e.key == key).filter(|e| !e.value.is_empty());
    let disks = last("SBD_DEVICE").map_or(Ok(Vec::new()), disks)?;
    let device = last("SBD_WATCHDOG_DEV").map_or(WATCHDOG, |e| e.value);
    let header = on_disk(&disks.iter().map(PathBuf::from).collect::<Vec<_>>());
    let written = last("SBD_WATCHDOG_TIMEOUT").map_or(Ok(TIMEOUT), |e| {
        e.value.parse().map(Duration::from_secs).map_err(|_| (e.line, "this is not in seconds"))
    })?;
    let timeout = header.unwrap_or(written);

    let mut page = Page::default();
    page.line("[timing]");
    page.key("watchdog", format!("{}s", timeout.max(SHORTEST_WATCHDOG).as_secs()));
    page.gap();
    page.line("[sbd]");
    page.key("disks", disks.clone());
    if ![WATCHDOG, "/dev/null"].contains(&device) {
        page.gap();
        page.line("[guard]");
        page.key("last-resort", format!("watchdog:{device}"));
    }

    let finding = |e: &Entry<'_>| {
        let replaced = entries.iter().any(|later| later.key == e.key && later.line > e.line);
        let (level, what) = if replaced { (Info, "a later line replaces it") } else { became(e) };
        ImportNote::new(e.line, e.key, level, what.to_owned())
    };
    let mut findings: Vec<_> = entries.iter().map(finding).collect();
    let unread = !disks.is_empty() && header.is_none();
    let compare_disks = format!("no disk can be read here; compare with {}", Tierce::SbdShow);
    let check_lease = format!("the lease must grow with the watchdog: {}", Tierce::ConfigCheck);
    let unsaid = [
        (disks.is_empty(), Warning, "SBD_DEVICE", "there is none, so this is diskless SBD"),
        (header.is_some(), Info, "watchdog", "it comes from the header of the disks"),
        (unread, Warning, "watchdog", compare_disks.as_str()),
        (timeout < SHORTEST_WATCHDOG, Warning, "watchdog", "raised to the shortest that works"),
        (true, Info, "promise", check_lease.as_str()),
    ];
    for (_, level, key, what) in unsaid.into_iter().filter(|(is, ..)| *is) {
        findings.push(ImportNote::new(None, key, level, what.to_owned()));
    }
    findings.extend(uncopied(text));
    Ok(Made { text: page.text(), findings, ..Made::default() })
}

fn disks<'a>(entry: &Entry<'a>) -> Result<Vec<&'a str>, Fault> {
    let all: Vec<_> = entry.value.split(';').map(str::trim).filter(|d| !d.is_empty()).collect();
    let is_path = |disk: &&str| disk.starts_with('/') && !disk.contains(char::is_whitespace);
    if all.len() > MAX_DISKS || !all.iter().all(is_path) {
        return Err((entry.line, "it takes up to three absolute paths, with \";\" between them"));
    }
    Ok(all)
}

/// What became of a key, and why.
fn became(entry: &Entry<'_>) -> (Level, &'static str) {
    let is_off = ["no", "n", "false", "off", "0"].contains(&&*entry.value.to_lowercase());
    match (entry.key, entry.value) {
        (_, "") => (Info, "it is empty"),
        ("SBD_DEVICE", _) => (Info, "`disks` in [sbd]"),
        ("SBD_WATCHDOG_TIMEOUT", _) => (Info, "`watchdog` in [timing], unless the disks have one"),
        ("SBD_WATCHDOG_DEV", "/dev/null") => (Warning, "not carried over: SBD needs a watchdog"),
        ("SBD_WATCHDOG_DEV", WATCHDOG) => (Info, "not needed: it is the default"),
        ("SBD_WATCHDOG_DEV", _) => (Info, "`last-resort` in [guard]"),
        ("SBD_WATCHDOG", _) if is_off => (Warning, "not carried over: SBD needs a watchdog"),
        ("SBD_PACEMAKER", _) if is_off => {
            (Warning, "not carried over: a node with quorum survives the loss of its disks")
        }
        ("SBD_WATCHDOG" | "SBD_PACEMAKER", _) => (Info, "not needed: it is always on"),
        ("SBD_STARTMODE", "always") => (Info, "not needed: a fenced node joins when it has booted"),
        ("SBD_STARTMODE", _) => {
            (Warning, "not carried over: to keep a fenced node out, set stonith-action=off")
        }
        ("SBD_DELAY_START", _) => (Info, "not needed: a pill is for one boot only"),
        ("SBD_TIMEOUT_ACTION", _) => {
            let resets = entry.value.split(',').all(|w| w.ends_with("flush") || w == "reboot");
            (if resets { Info } else { Warning }, "the watchdog resets the node, without a flush")
        }
        ("SBD_MOVE_TO_ROOT_CGROUP" | "SBD_SYNC_RESOURCE_STARTUP", _) => {
            (Info, "not needed: the node starts its guard itself, and waits for it")
        }
        ("SBD_OPTS", _) => (Warning, "not carried over: check it for -d, -n and -w"),
        _ => (Warning, "not carried over: not known here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warned(made: &Made) -> Vec<&str> {
        made.findings.iter().filter(|f| f.level == Warning).map(|f| f.key.as_str()).collect()
    }

    #[test]
    fn the_header_of_the_disks_counts_before_the_file() {
        let text = "SBD_DEVICE=/dev/old\nSBD_DEVICE=\"/dev/a; /dev/b;\"\nSBD_WATCHDOG_TIMEOUT=7\n\
                    SBD_WATCHDOG_DEV='/dev/watchdog1'\nSBD_STARTMODE=clean\nOTHER=1\nSBD_OPTS=\n";
        let made = make(text, |_| Some(Duration::from_mins(1))).unwrap();
        let keys = "[timing]\nwatchdog = \"60s\"\n\n[sbd]\ndisks = [\"/dev/a\", \"/dev/b\"]\n\n\
                    [guard]\nlast-resort = \"watchdog:/dev/watchdog1\"\n";
        assert_eq!((&*made.text, warned(&made)), (keys, vec!["SBD_STARTMODE", "OTHER"]));
        let made = make(text, |_| None).unwrap();
        assert!(made.text.contains("\"7s\"") && warned(&made).contains(&"watchdog"));
    }

    #[test]
    fn a_line_that_has_no_single_meaning_is_refused() {
        for line in [
            "SBD_DEVICE=$DISK",
            "SBD_DEVICE=\"/dev/a",
            "SBD_DEVICE=/dev/a # the first",
            "SBD_DEVICE=\"/dev/a /dev/b\"",
            "SBD_DEVICE=/a;/b;/c;/d",
            "SBD_WATCHDOG_TIMEOUT=5s",
            "export SBD_DEVICE=/dev/a",
        ] {
            assert_eq!(make(&format!("# sbd\n{line}"), |_| None).unwrap_err().0, 2, "{line}");
        }
    }
}
