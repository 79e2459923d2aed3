//! A folder of drill files: lists them, works out when each is due, and runs them.
//!
//! Due drills run one at a time. A drill moves a ticket unattended only if its file allows that,
//! because an unexpected move is an outage. An invalid file is reported each time, and does not
//! stop the other drills.

mod show;
mod site;

use std::path::{Path, PathBuf};

use clap::Args;
use jiff::{Timestamp, Zoned};
use tierce_remedy::{Tierce, remedy};

pub(super) use show::{ReportArgs, list, report, schedule};

use super::file::Drill;
use super::limits::{COMMON, FILES, KEPT, MAX_FILES};
use super::reports::{Reports, claim, taken};
use super::schedule::{self as calendar, Next, Past};
use super::{Way, no_such, perform, perform_check};
use crate::Ctx;
use crate::codes::{self, Exit};
use crate::failure::Failure;

/// Which folders.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrillFolders {
    /// The folder with the drill files [default: /etc/tierce/drills].
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// The folder with the reports [default: /var/lib/tierce/drills].
    #[arg(long, value_name = "DIR")]
    pub(super) kept: Option<PathBuf>,
}

impl DrillFolders {
    pub(super) fn is_named(&self) -> bool {
        self.dir.is_some() || self.kept.is_some()
    }
}

/// Where reports are kept.
pub(super) fn kept(dir: Option<PathBuf>) -> Reports {
    Reports::new(dir.unwrap_or_else(|| KEPT.into()))
}

/// One file of the folder.
struct Entry {
    file: PathBuf,
    drill: Result<Drill, Failure>,
}

/// A drill with a schedule.
struct Planned {
    drill: Drill,
    past: Past,
    next: Next,
    due: bool,
}

impl Planned {
    /// Whether a timer may run it.
    fn by_itself(&self) -> bool {
        self.drill.unattended || !self.drill.level.moves()
    }
}

/// All files of a folder, by their names.
fn scan(dir: Option<&Path>) -> Result<Vec<Entry>, Failure> {
    let folder = dir.unwrap_or(Path::new(FILES));
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        // Nobody has written one yet.
        Err(e) if dir.is_none() && e.kind() == std::io::ErrorKind::NotFound => {
            return Ok(Vec::new());
        }
        Err(e) => {
            return Err(Failure::new(
                codes::NO_SUCH,
                format!("{} cannot be read: {e}", folder.display()),
                "nothing was done",
                remedy!("ls -ld {}", folder.display()),
                remedy!("name a folder of drill files"),
            ));
        }
    };
    let files = entries.flatten().map(|e| e.path());
    let is_drill = |f: &PathBuf| f.extension().is_some_and(|x| x == "toml") && !f.ends_with(COMMON);
    let mut files: Vec<PathBuf> = files.filter(is_drill).take(MAX_FILES).collect();
    files.sort();
    let mut all: Vec<Entry> = Vec::new();
    for file in files {
        let drill = Drill::load(&file).and_then(|drill| match all.iter().find(|e| e.is(&drill)) {
            Some(other) => Err(twice(&drill, &other.file)),
            None => Ok(drill),
        });
        all.push(Entry { file, drill });
    }
    Ok(all)
}

impl Entry {
    fn is(&self, other: &Drill) -> bool {
        self.drill.as_ref().is_ok_and(|d| d.name == other.name)
    }
}

fn twice(drill: &Drill, other: &Path) -> Failure {
    let file = drill.path.as_deref().unwrap_or(Path::new("it")).display();
    Failure::new(
        codes::CONFIG,
        format!("{file}: name: {} has the same name, {}", other.display(), drill.name),
        "it is not run: their reports could not be told apart",
        Tierce::Drill,
        remedy!("give it another name, or none: then it has the file's"),
    )
}

/// Files with a schedule, soonest first.
fn planned(all: Vec<Entry>, kept: &Reports) -> Vec<Planned> {
    let now = Timestamp::now();
    let drills = all.into_iter().filter_map(|entry| entry.drill.ok());
    let mut planned: Vec<Planned> = drills.filter_map(|drill| plan(drill, kept, now)).collect();
    // None is never: behind all others. What was never run has waited longest.
    planned.sort_by_key(|p| {
        let at = p.next.at.as_ref().map_or(Timestamp::MAX, Zoned::timestamp);
        (at, p.past.done, p.drill.name.clone())
    });
    planned
}

fn plan(drill: Drill, kept: &Reports, now: Timestamp) -> Option<Planned> {
    let schedule = drill.schedule.as_ref()?;
    let mut past = kept.past(&drill.name);
    past.done = past.done.max(site::last(&drill.name));
    let now = here(&drill, now);
    let next = calendar::next(schedule, &drill.blocked, past, drill.long(), &now);
    let due = next.is_due(&now);
    Some(Planned { drill, past, next, due })
}

/// A moment by the drill's own clock; its time zone was found when the file was read.
fn here(drill: &Drill, at: Timestamp) -> Zoned {
    at.to_zoned(calendar::zone(drill.schedule.as_ref()).unwrap_or(jiff::tz::TimeZone::UTC))
}

/// A drill by its file, or by its name in the usual folder.
fn find(file: &Path) -> Result<Drill, Failure> {
    if file.is_file() {
        return Drill::load(file);
    }
    let named = Path::new(FILES).join(file).with_added_extension("toml");
    if file.components().count() == 1 && named.is_file() {
        return Drill::load(&named);
    }
    Err(no_such(&file.to_string_lossy()))
}

/// `tierce drill run --check FILE`: its words, then the day.
pub(super) fn check(ctx: &Ctx, file: &Path) -> Result<Exit, Failure> {
    perform_check(ctx, &find(file)?)
}

/// `tierce drill run FILE`.
pub(super) fn run(
    ctx: &Ctx,
    file: &Path,
    kept: &Reports,
    even_blocked: bool,
) -> Result<Exit, Failure> {
    let drill = find(file)?;
    let now = here(&drill, Timestamp::now());
    let blocked = calendar::blocked(&drill.blocked, &now, drill.long());
    if let Some(why) = blocked.filter(|_| drill.level.moves() && !even_blocked) {
        return Err(Failure::new(
            codes::NOT_NOW,
            format!("its file blocks this day: {why}"),
            "nothing was done",
            Tierce::DrillSchedule,
            remedy!("run it on another day; --even-blocked runs it all the same"),
        ));
    }
    let _alone = alone(kept)?;
    begin(ctx, &drill, kept)
}

/// One drill of a file at a time.
fn alone(kept: &Reports) -> Result<nix::fcntl::Flock<std::fs::File>, Failure> {
    kept.make()?;
    let lock = claim(kept.root()).map_err(|e| kept.unwritable(&e))?;
    lock.ok_or_else(taken)
}

fn begin(ctx: &Ctx, drill: &Drill, kept: &Reports) -> Result<Exit, Failure> {
    let folder = kept.begin(&drill.name)?;
    let way = Way { report: Some(folder.clone()), keep: false };
    // The date comes first, because another node may begin to act during the drill.
    let name = &drill.name;
    let before = drill.schedule.as_ref().map(|_| (kept.past(name).done, site::last(name)));
    if before.is_some() {
        site::note(name, Some(Timestamp::now()));
    }
    let done = perform(ctx, drill, &way);
    // A drill that was refused stays due.
    if let Some((_, last)) = before.filter(|(own, _)| *own == kept.past(name).done) {
        site::note(name, last);
    }
    // Only an empty folder can be removed: nothing was begun, so there was no run.
    let _ = std::fs::remove_dir(&folder);
    done
}

/// Shows the drills that are due, or runs the first of them.
pub(super) fn due(ctx: &Ctx, place: &DrillFolders, run: bool) -> Result<Exit, Failure> {
    if run && !site::acts() {
        eprintln!("this node does not act for its site; the node that acts runs the drills");
        return Ok(Exit::Ok);
    }
    let kept = kept(place.kept.clone());
    // Before it is known what is due: another one may be about to run it.
    let _alone = if run { Some(alone(&kept)?) } else { None };
    let all = scan(place.dir.as_deref())?;
    let refused: Vec<&Failure> = all.iter().filter_map(|e| e.drill.as_ref().err()).collect();
    for failure in &refused {
        failure.tell();
    }
    let sound = if refused.is_empty() { Exit::Ok } else { Exit::Unwell(codes::CONFIG) };
    let planned = planned(all, &kept);
    if !run {
        show::due(ctx, &planned)?;
        return Ok(sound);
    }
    let due: Vec<&Planned> = planned.iter().filter(|p| p.due).collect();
    for p in due.iter().filter(|p| !p.by_itself()) {
        let name = &p.drill.name;
        eprintln!("{name} is due and waits for a person: {}", Tierce::DrillRun(name));
    }
    let mut own = due.into_iter().filter(|p| p.by_itself());
    let Some(first) = own.next() else { return Ok(sound) };
    let others: Vec<&str> = own.map(|p| p.drill.name.as_str()).collect();
    if !others.is_empty() {
        eprintln!("due as well, and run next time: {}", others.join(", "));
    }
    match begin(ctx, &first.drill, &kept)? {
        Exit::Ok => Ok(sound),
        unwell => Ok(unwell),
    }
}
