//! The command line, parsed by hand: the guard is to stay small.

use crate::daemon::run;
use crate::last_resort::{LastResortError, LastResortSpec};
use crate::limits::MAX_TICKETS;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tierce_sbd::core::MAX_DISKS;
use tierce_sbd::core::format::{Name, Site};
use tierce_sbd::core::times::SHORTEST_WATCHDOG;

/// Exit code for a wrong command line.
const USAGE: u8 = 64;

const HELP: &str = "\
tierce-guard: stops a ticket's resources, or resets this machine, before the lease ends

usage: tierce-guard --socket PATH --last-resort NAME [options]

  --socket PATH           the socket for the agent; only this user and root may connect
  --last-resort NAME      what to do if the resources do not stop in time (no default):
                          watchdog[:DEVICE]  reset the machine by watchdog, and by sysrq if present
                          sysrq[:FILE]       make the kernel reset the machine at once
                          kill               send SIGKILL to the ticket's cgroups and processes
                          record:FILE        only write a line to FILE; for tests
  --watchdog-timeout S    the watchdog's timeout in whole seconds (default 5); the guard refuses
                          an agent whose `watchdog` in [timing] is shorter
  --sbd NODE              run SBD for the node of this name; needs the last resort `watchdog`
  --sbd-site NAME         refuse disks that a site of another name has used
  --sbd-disk PATH         a shared disk with an SBD header; up to three; none: diskless
  --sbd-ring-ms N         also pet while the node reports quorum, which it may still do N
                          milliseconds after it has lost it
  --events PATH           append one line per event to this file
  --max-tickets N         guard at most this many tickets (default and maximum 16384)
  --lock-memory           refuse to start if memory cannot be locked (default: try, and report)
  --no-lock-memory        do not try to lock memory
  --no-realtime           do not try real-time scheduling
  --force                 exit on SIGTERM even while tickets are guarded; this leaves the machine
                          unguarded, and a watchdog keeps running and resets it
  --help, --version

Without --force, the guard refuses SIGTERM and SIGINT while it guards tickets. Stop the agent first.
exit codes: 0 clean exit, 1 error, 64 usage, 69 socket in use, 78 last resort or disks unusable
";

/// Why a command line is refused. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// This option is the last argument.
    #[error("{0} needs a value")]
    MissingValue(String),
    /// This argument is no option.
    #[error("unknown argument {0:?}")]
    UnknownArgument(String),
    /// A value is no number, or is out of range.
    #[error("{name} takes a number from {min} to {max}, not {text:?}")]
    OutOfRange {
        /// The option, with its dashes.
        name: String,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
        /// The value as given.
        text: String,
    },
    /// The socket has no default.
    #[error("--socket is missing")]
    MissingSocket,
    /// The last resort has no default.
    #[error(
        "--last-resort is missing: watchdog and sysrq reset this machine, kill and record do not"
    )]
    MissingLastResort,
    /// Disks or a ring are given without a node.
    #[error("--sbd is missing: the name of this node")]
    MissingSbdNode,
    /// The node's name does not fit into a slot.
    #[error("--sbd takes a name of 1 to 63 octets")]
    InvalidSbdNode,
    /// The last resort cannot reset a hung machine.
    #[error("SBD needs the last resort `watchdog`")]
    SbdWithoutWatchdog,
    /// The watchdog's timeout is below SBD's minimum.
    #[error("SBD needs a watchdog timeout of at least 3 s")]
    SbdWatchdogTooShort,
    /// More disks are given than SBD supports.
    #[error("SBD works with up to three disks")]
    TooManySbdDisks,
    /// Nothing could ever allow a pet.
    #[error("SBD needs a disk or a ring")]
    SbdWithoutWitness,
    /// The last resort is unknown.
    #[error(transparent)]
    LastResort(#[from] LastResortError),
}

/// Whether memory is locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMemory {
    /// Refuse to start without.
    Must,
    /// Try, and say what came of it.
    Try,
    /// Do not.
    No,
}

/// How the node fences itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SbdOptions {
    /// The name of its slot.
    pub node: Name,
    /// Its site.
    pub site: Site,
    /// Up to three shared disks.
    pub disks: Vec<PathBuf>,
    /// How long the node may report a quorum that it has lost. Zero: reports allow no pet.
    pub ring: Duration,
}

/// Everything that can be chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Path of the `SOCK_SEQPACKET` socket.
    pub socket: PathBuf,
    /// What happens when a stop does not succeed in time.
    pub last_resort: LastResortSpec,
    /// For `watchdog`: the timeout of the device, whole seconds.
    pub watchdog_timeout: Duration,
    /// Memory locking.
    pub lock_memory: LockMemory,
    /// Try real-time scheduling.
    pub realtime: bool,
    /// Append one line per event.
    pub events: Option<PathBuf>,
    /// Places in the table.
    pub max_tickets: usize,
    /// Obey SIGTERM while tickets are guarded.
    pub force: bool,
    /// `None`: no SBD.
    pub sbd: Option<SbdOptions>,
}

impl Options {
    /// Defaults with the two things that have none.
    pub fn new(socket: PathBuf, last_resort: LastResortSpec) -> Self {
        Self {
            socket,
            last_resort,
            watchdog_timeout: Duration::from_secs(5),
            lock_memory: LockMemory::Try,
            realtime: true,
            events: None,
            max_tickets: MAX_TICKETS,
            force: false,
            sbd: None,
        }
    }

    /// Whether SBD can work with these options.
    pub fn check_sbd(&self) -> Result<(), OptionsError> {
        let Some(sbd) = &self.sbd else { return Ok(()) };
        if matches!(self.last_resort, LastResortSpec::Sysrq(_) | LastResortSpec::Kill) {
            Err(OptionsError::SbdWithoutWatchdog)
        } else if self.watchdog_timeout < SHORTEST_WATCHDOG {
            Err(OptionsError::SbdWatchdogTooShort)
        } else if sbd.disks.len() > MAX_DISKS {
            Err(OptionsError::TooManySbdDisks)
        } else if sbd.disks.is_empty() && sbd.ring.is_zero() {
            Err(OptionsError::SbdWithoutWitness)
        } else {
            Ok(())
        }
    }
}

/// What a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Asked {
    /// Run with these options.
    Run(Box<Options>),
    /// Print this and end.
    Print(String),
}

/// Parses arguments (without the program's name).
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Asked, OptionsError> {
    let mut args = args.into_iter();
    let mut socket = None;
    let mut resort = None;
    let (mut node, mut disks, mut ring) = (None, Vec::new(), Duration::ZERO);
    let mut site = Site::default();
    let mut options = Options::new(PathBuf::new(), LastResortSpec::Kill);
    while let Some(arg) = args.next() {
        let name = arg.to_string_lossy().into_owned();
        let mut value = || args.next().ok_or_else(|| OptionsError::MissingValue(name.clone()));
        match name.as_str() {
            "--help" | "-h" => return Ok(Asked::Print(HELP.to_owned())),
            "--version" => {
                return Ok(Asked::Print(format!("tierce-guard {}\n", env!("CARGO_PKG_VERSION"))));
            }
            "--socket" => socket = Some(PathBuf::from(value()?)),
            "--last-resort" => {
                let text = value()?.to_string_lossy().into_owned();
                resort = Some(text.parse::<LastResortSpec>()?);
            }
            "--watchdog-timeout" => {
                let seconds = number(&name, &value()?, 1, 3600)?;
                options.watchdog_timeout = Duration::from_secs(seconds);
            }
            "--sbd" => {
                let name = Name::new(&value()?.to_string_lossy());
                node = Some(name.ok_or(OptionsError::InvalidSbdNode)?);
            }
            "--sbd-site" => site = Site::named(&value()?.to_string_lossy()),
            "--sbd-disk" => disks.push(PathBuf::from(value()?)),
            "--sbd-ring-ms" => ring = Duration::from_millis(number(&name, &value()?, 1, 600_000)?),
            "--events" => options.events = Some(PathBuf::from(value()?)),
            "--max-tickets" => {
                options.max_tickets = number(&name, &value()?, 1, MAX_TICKETS as u64)? as usize;
            }
            "--lock-memory" => options.lock_memory = LockMemory::Must,
            "--no-lock-memory" => options.lock_memory = LockMemory::No,
            "--no-realtime" => options.realtime = false,
            "--force" => options.force = true,
            other => return Err(OptionsError::UnknownArgument(other.to_owned())),
        }
    }
    options.socket = socket.ok_or(OptionsError::MissingSocket)?;
    options.last_resort = resort.ok_or(OptionsError::MissingLastResort)?;
    match node {
        Some(node) => options.sbd = Some(SbdOptions { node, site, disks, ring }),
        None if disks.is_empty() && ring.is_zero() => {}
        None => return Err(OptionsError::MissingSbdNode),
    }
    options.check_sbd()?;
    Ok(Asked::Run(Box::new(options)))
}

fn number(name: &str, text: &OsString, min: u64, max: u64) -> Result<u64, OptionsError> {
    let text = text.to_string_lossy();
    let value: Option<u64> = text.parse().ok();
    value.filter(|value| (min..=max).contains(value)).ok_or_else(|| OptionsError::OutOfRange {
        name: name.to_owned(),
        min,
        max,
        text: text.into_owned(),
    })
}

/// The whole program, for its own binary and for those that act as it.
pub fn main_with_args(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match parse(args) {
        Ok(Asked::Run(options)) => run(&options),
        Ok(Asked::Print(text)) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(line) => {
            eprintln!("error: {line}\ninspect: tierce-guard --help");
            ExitCode::from(USAGE)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use tierce_tests::fuzz;

    use super::*;

    fn words(line: &str) -> Result<Asked, OptionsError> {
        parse(line.split_whitespace().map(OsString::from))
    }

    #[test]
    fn a_full_command_line_is_understood() {
        let line = "--socket /run/g --last-resort record:/tmp/r --events /tmp/e --max-tickets 9 \
                    --lock-memory --no-realtime --force --watchdog-timeout 3";
        let Ok(Asked::Run(options)) = words(line) else { panic!("refused") };
        assert_eq!(options.socket, PathBuf::from("/run/g"));
        assert_eq!(options.last_resort, LastResortSpec::Record("/tmp/r".into()));
        assert_eq!((options.max_tickets, options.force, options.realtime), (9, true, false));
        assert_eq!(options.lock_memory, LockMemory::Must);
        assert_eq!(options.watchdog_timeout, Duration::from_secs(3));
    }

    #[test]
    fn nothing_that_could_reset_a_machine_is_assumed() {
        assert!(words("--socket /run/g").unwrap_err().to_string().contains("--last-resort"));
        assert!(words("--last-resort kill").unwrap_err().to_string().contains("--socket"));
        assert!(
            words("--socket /g --last-resort reboot").unwrap_err().to_string().contains("unknown")
        );
        assert!(words("--socket /g --last-resort kill --max-tickets 0").is_err());
        assert!(words("--socket /g --last-resort kill --max-tickets 16385").is_err());
        assert!(words("--bogus").is_err());
        assert!(words("--socket").unwrap_err().to_string().contains("needs a value"));
        assert!(matches!(words("--help"), Ok(Asked::Print(_))));
    }

    /// Whatever is on its command line: options in their bounds, a text, or one line that says why.
    #[test]
    fn any_words_are_options_or_one_line_that_says_why() {
        let line = "--socket\n/run/g\n--last-resort\nrecord:/tmp/r\n--events\n/tmp/e\n\
                    --max-tickets\n9\n--watchdog-timeout\n3\n--no-realtime\n--force";
        let lines = [line.as_bytes().to_vec()];
        bolero::check!().for_each(|bytes: &[u8]| {
            for line in fuzz::inputs(&lines, bytes) {
                let words = line.split(|b| *b == b'\n');
                match parse(words.map(|w| OsStr::from_bytes(w).to_owned())) {
                    Ok(Asked::Run(options)) => {
                        assert!((1..=MAX_TICKETS).contains(&options.max_tickets));
                        let seconds = options.watchdog_timeout.as_secs();
                        assert!((1..=3600).contains(&seconds), "{seconds}");
                    }
                    Ok(Asked::Print(text)) => assert!(!text.is_empty()),
                    Err(error) => {
                        let line = error.to_string();
                        assert!(!line.is_empty() && !line.contains(char::is_control), "{line:?}");
                    }
                }
            }
        });
    }
}
