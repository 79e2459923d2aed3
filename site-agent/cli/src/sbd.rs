//! `tierce sbd`: prepares and inspects the shared disks of SBD. It needs no daemon.
//!
//! No command here sends a poison pill, the message that makes a node reset itself. `tierce nodes
//! fence` does that, and records the proof.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_config::Config;
use tierce_output::args::parse_duration;
use tierce_remedy::{Tierce, remedy};
use tierce_sbd::admin::{self, DiskContent, DiskListing, SlotStatus};
use tierce_sbd::core::format::{SlotName, WatchdogState};
use tierce_sbd::core::timeouts::{MIN_WATCHDOG_TIMEOUT, SbdTimeouts};
use tierce_sbd::core::{MAX_DISKS, read_quorum, write_quorum};
use tierce_sbd::{Disk, DiskError};

use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::{escape_controls, format_duration};
use crate::limits::SBD_DISK_TIMEOUT;
use crate::local::default_config_path;
use crate::table::{Cell, Table, Tone};
use crate::{CliContext, confirm};

/// Arguments of `tierce sbd`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SbdArgs {
    /// A shared disk. May be repeated [default: those of the table `sbd` in agent.toml].
    #[arg(long, global = true, value_name = "PATH")]
    disk: Vec<PathBuf>,
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(long, global = true, value_name = "PATH")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<SbdCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum SbdCommand {
    /// Writes an SBD header and empty slots. Asks first if a disk is not empty.
    Create {
        /// The watchdog's timeout, in whole seconds [default: that of agent.toml, or 5s].
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        watchdog: Option<Duration>,
    },
    /// Lists the nodes on the disks, with their receivers and messages. This is the default.
    List,
    /// Shows the header of each disk, and how long a fencing takes.
    Show,
    /// Sends a harmless message to a node, and waits for its answer.
    Ping {
        /// The node.
        node: String,
    },
    /// Removes the message from a node's mailbox.
    Clear {
        /// The node.
        node: String,
    },
}

const NOTHING_CHANGED_EFFECT: &str = "nothing was changed";

pub(crate) fn run(ctx: &CliContext, args: &SbdArgs) -> Result<Exit, Failure> {
    // If `--disk` appears both before and after the subcommand, clap silently drops one group of
    // values. Detect that by counting the raw arguments.
    let disk_flags =
        std::env::args_os().filter(|arg| arg.as_encoded_bytes().starts_with(b"--disk"));
    if disk_flags.count() > args.disk.len() {
        let (message, hint) = (
            "--disk appears both before and after the command",
            remedy!("name all disks after it"),
        );
        return Err(Failure::new(
            codes::USAGE,
            message,
            NOTHING_CHANGED_EFFECT,
            Tierce::SbdHelp,
            hint,
        ));
    }
    let path = args.config.clone().unwrap_or_else(default_config_path);
    let needed = args.disk.is_empty() || args.config.is_some();
    let config = if needed { Some(load_config(&path)?) } else { load_config(&path).ok() };
    let sbd_config = config.as_ref().and_then(|config| config.sbd.as_ref());
    let disks = match sbd_config {
        _ if !args.disk.is_empty() => args.disk.clone(),
        Some(sbd) => sbd.disks.clone(),
        None => {
            let message = format!("{} has no [sbd]", path.display());
            let hint = remedy!("name a disk with --disk, or add [sbd]: docs/how-to/sbd.md");
            return Err(Failure::new(
                codes::NOT_FOUND,
                message,
                NOTHING_CHANGED_EFFECT,
                Tierce::ConfigShow,
                hint,
            ));
        }
    };
    let sbd_context =
        SbdContext { ctx, disks, timeouts: config.as_ref().and_then(configured_sbd_timeouts) };
    match args.command.clone().unwrap_or(SbdCommand::List) {
        SbdCommand::Show => sbd_context.show_headers(),
        _ if !(1..=MAX_DISKS).contains(&sbd_context.disks.len()) => {
            let message =
                format!("this needs one to three disks, and has {}", sbd_context.disks.len());
            Err(Failure::new(
                codes::USAGE,
                message,
                NOTHING_CHANGED_EFFECT,
                Tierce::SbdShow,
                remedy!("use --disk"),
            ))
        }
        SbdCommand::Create { watchdog } => sbd_context.initialize_disks(watchdog),
        SbdCommand::List => sbd_context.list_slots(),
        SbdCommand::Ping { node } => {
            let host = nix::unistd::gethostname().unwrap_or_default();
            let (node, from) = (
                parse_node_name(&node)?,
                parse_node_name(&host.to_string_lossy()).or(parse_node_name("tierce"))?,
            );
            sbd_context.run_on_each_disk_and_print(move |disk| {
                let took = admin::ping_node(disk, node, from)?;
                Ok(format!("{node} has answered after {} ms", took.as_millis()))
            })
        }
        SbdCommand::Clear { node } => {
            let node = parse_node_name(&node)?;
            confirm::confirm_change(ctx, &format!("Remove the message for {node}, even a pill?"))?;
            sbd_context.run_on_each_disk_and_print(move |disk| {
                Ok(admin::clear_mailbox(disk, node)?
                    .map_or(format!("{node} has no message"), |old| {
                        format!("removed \"{}\" from {}", old.command.as_str(), old.sender)
                    }))
            })
        }
    }
}

/// `None` unless the configuration describes a node that runs SBD.
pub(crate) fn configured_sbd_timeouts(config: &Config) -> Option<SbdTimeouts> {
    let node = config.node_settings().filter(|node| node.guard.sbd_disks.is_some())?;
    Some(SbdTimeouts::new(
        node.guard.last_resort_margin(),
        node.ring_timing().vote_binding_duration(),
    ))
}

fn parse_node_name(text: &str) -> Result<SlotName, Failure> {
    SlotName::new(text).ok_or_else(|| {
        let message = format!("{text:?} is not a valid node name");
        Failure::new(
            codes::USAGE,
            message,
            NOTHING_CHANGED_EFFECT,
            Tierce::SbdList,
            remedy!("use 1 to 63 octets"),
        )
    })
}

fn print_disk_error(error: &DiskError) {
    eprintln!("error: {}", escape_controls(&error.to_string()));
}

fn disk_failure(error: &DiskError, effect: &str) -> Failure {
    let hint = remedy!("remove that cause, and repeat as root");
    Failure::new(
        codes::UNAVAILABLE,
        error.to_string(),
        effect,
        remedy!("{}; lsblk", Tierce::SbdList),
        hint,
    )
}

struct SbdContext<'a> {
    ctx: &'a CliContext,
    disks: Vec<PathBuf>,
    timeouts: Option<SbdTimeouts>,
}

impl SbdContext<'_> {
    fn run_on_each_disk<T: Send + 'static>(
        &self,
        operation: impl Fn(&mut Disk) -> Result<T, DiskError> + Clone + Send + 'static,
    ) -> Vec<Result<T, DiskError>> {
        admin::run_on_each_disk(
            &self.disks,
            self.ctx.globals.timeout.unwrap_or(SBD_DISK_TIMEOUT),
            operation,
        )
    }

    /// Exits as degraded if some disks failed, and returns an error if all did.
    fn print_results<T>(
        &self,
        results: &[Result<T, DiskError>],
        text: &str,
        view: Value,
    ) -> Result<Exit, Failure> {
        let errors: Vec<&DiskError> =
            results.iter().filter_map(|result| result.as_ref().err()).collect();
        if errors.len() == results.len()
            && let Some((last, others)) = errors.split_last()
        {
            others.iter().copied().for_each(print_disk_error);
            return Err(disk_failure(last, "the command failed on every disk"));
        }
        if self.ctx.out.is_machine_readable() {
            let errors: Vec<_> =
                errors.iter().map(|e| json!({ "disk": e.path, "error": e.reason })).collect();
            let mut view = view;
            view["errors"] = errors.into();
            self.ctx.out.print_serialized(&view)?;
        } else {
            self.ctx.out.print(text)?;
            errors.iter().copied().for_each(print_disk_error);
        }
        Ok(if errors.is_empty() { Exit::Ok } else { Exit::Unhealthy(codes::DEGRADED) })
    }

    /// `operation` returns the line to print for its disk.
    fn run_on_each_disk_and_print(
        &self,
        operation: impl Fn(&mut Disk) -> Result<String, DiskError> + Clone + Send + 'static,
    ) -> Result<Exit, Failure> {
        let results = self.run_on_each_disk(operation);
        let done =
            || self.disks.iter().zip(&results).filter_map(|(d, r)| Some((d, r.as_ref().ok()?)));
        let lines = done().map(|(disk, message)| {
            escape_controls(&format!("{}: {message}", disk.display())) + "\n"
        });
        let view: Vec<_> =
            done().map(|(disk, message)| json!({ "disk": disk, "result": message })).collect();
        self.print_results(&results, &lines.collect::<String>(), json!({ "disks": view }))
    }

    fn initialize_disks(&self, watchdog: Option<Duration>) -> Result<Exit, Failure> {
        let default_timeout = self.timeouts.map_or(Duration::from_secs(5), |times| times.watchdog);
        let watchdog = watchdog.unwrap_or(default_timeout);
        if watchdog.subsec_nanos() != 0
            || !(MIN_WATCHDOG_TIMEOUT..=Duration::from_hours(1)).contains(&watchdog)
        {
            let (message, hint) =
                ("the watchdog's timeout must be 3 to 3600 whole seconds", remedy!("use 5s"));
            return Err(Failure::new(
                codes::USAGE,
                message,
                NOTHING_CHANGED_EFFECT,
                Tierce::SbdShow,
                hint,
            ));
        }
        for (index, disk) in self.disks.iter().enumerate() {
            if let Some(other) =
                self.disks[..index].iter().find(|other| admin::is_same_device(other, disk))
            {
                let message =
                    format!("{} and {} are the same disk", other.display(), disk.display());
                return Err(Failure::new(
                    codes::USAGE,
                    message,
                    NOTHING_CHANGED_EFFECT,
                    remedy!("lsblk"),
                    remedy!("name it once"),
                ));
            }
        }
        // Inspect all disks before writing to any, so that a refusal leaves them unchanged.
        for (disk, content) in self.disks.iter().zip(self.run_on_each_disk(admin::probe_content)) {
            let existing = match content
                .map_err(|error| disk_failure(&error, NOTHING_CHANGED_EFFECT))?
            {
                DiskContent::Empty => continue,
                DiskContent::Other(message) => message.to_owned(),
                DiskContent::Sbd(slots) => {
                    if let Some(running) = slots.iter().find(|entry| entry.is_alive) {
                        let node = running.slot.node_name;
                        let message = format!("{node} runs SBD on {}", disk.display());
                        let hint = remedy!("stop tierce-agent on {node} first");
                        let inspect = Tierce::SbdList;
                        return Err(Failure::new(
                            codes::INVALID_STATE,
                            message,
                            NOTHING_CHANGED_EFFECT,
                            inspect,
                            hint,
                        ));
                    }
                    let names =
                        slots.iter().map(|entry| format!(", a slot of {}", entry.slot.node_name));
                    format!("an SBD header{}", names.collect::<String>())
                }
            };
            let disk = disk.display().to_string();
            confirm::confirm_by_typing_name(
                self.ctx,
                &format!("{disk} has {existing}; that will be destroyed"),
                &disk,
            )?;
        }
        self.run_on_each_disk_and_print(move |disk| {
            let header = admin::initialize_disk(disk, watchdog)?;
            Ok(format!(
                "created, with a watchdog of {} and the UUID {}",
                format_duration(watchdog),
                header.uuid
            ))
        })
    }

    fn read_headers_and_slots(&self) -> Vec<Result<DiskListing, DiskError>> {
        self.run_on_each_disk(admin::list_slots)
    }

    fn list_slots(&self) -> Result<Exit, Failure> {
        let results = self.read_headers_and_slots();
        let mut table = Table::new(&["NODE", "DISK", "SLOT", "RECEIVER", "WATCHDOG", "MESSAGE"]);
        let mut view = Vec::new();
        for (disk, listing) in self.disks.iter().zip(&results) {
            for entry in listing.iter().flat_map(|listing| &listing.slots) {
                let (node, (receiver, tone)) =
                    (entry.slot.node_name.to_string(), message_receiver_label(entry));
                let watchdog = entry
                    .slot
                    .heartbeat
                    .filter(|beat| beat.watchdog_state != WatchdogState::Starting);
                let kind = |hardware| if hardware { "hardware" } else { "software or virtual" };
                let watchdog_text = watchdog.map(|w| {
                    format!(
                        "{}, {}",
                        format_duration(w.timeouts.watchdog),
                        kind(w.has_hardware_watchdog)
                    )
                });
                let message = entry.message.map(|m| (m.command.as_str(), m.sender.to_string()));
                let message_text =
                    message.as_ref().map(|(command, from)| format!("{command} from {from}"));
                table.push_row(vec![
                    (&node).into(),
                    disk.display().to_string().into(),
                    entry.index.to_string().into(),
                    Cell::with_tone(receiver, tone),
                    watchdog_text.unwrap_or("-".to_owned()).into(),
                    message_text.unwrap_or("-".to_owned()).into(),
                ]);
                view.push(json!({
                    "node": node, "disk": disk, "slot": entry.index, "receiver": receiver,
                    "boot": entry.slot.heartbeat.map(|beat| beat.boot_id.to_string()),
                    "watchdogMs": watchdog.map(|beat| beat.timeouts.watchdog.as_millis() as u64),
                    "hardware": watchdog.map(|beat| beat.has_hardware_watchdog),
                    "message": message.map(|(command, from)| {
                        json!({ "command": command, "from": from })
                    }),
                }));
            }
        }
        let empty = "no node has a slot yet; a node takes one when it starts\n".to_owned();
        let text = if view.is_empty() { empty } else { table.render(self.ctx.out.uses_colour()) };
        self.print_results(&results, &text, json!({ "slots": view }))
    }

    fn show_headers(&self) -> Result<Exit, Failure> {
        let results = self.read_headers_and_slots();
        let mut table = Table::new(&["DISK", "UUID", "SECTOR", "SLOTS", "WATCHDOG", "MSGWAIT"]);
        let mut disks = Vec::new();
        for (disk, listing) in self.disks.iter().zip(&results) {
            let Ok(DiskListing { header, slots }) = listing else { continue };
            table.push_row(vec![
                disk.display().to_string().into(),
                header.uuid.to_string().into(),
                header.sector_size.to_string().into(),
                format!("{} of {}", slots.len(), header.slot_count).into(),
                format_duration(header.watchdog_timeout).into(),
                format_duration(header.msgwait).into(),
            ]);
            disks.push(json!({
                "disk": disk, "uuid": header.uuid.to_string(), "sectorSize": header.sector_size,
                "slots": header.slot_count, "slotsInUse": slots.len(),
                "watchdogMs": header.watchdog_timeout.as_millis() as u64,
                "msgwaitMs": header.msgwait.as_millis() as u64,
            }));
        }
        let count = self.disks.len();
        let mut lines = vec![if count == 0 {
            "diskless: a node resets itself when it has no quorum".to_owned()
        } else {
            let (read, send) = (read_quorum(count), write_quorum(count));
            let table = table.render(self.ctx.out.uses_colour());
            format!("{table}a node must read {read} of {count} disks, and a pill must reach {send}")
        }];
        if let Some(times) = self.timeouts {
            let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f32());
            lines.push(format!("this node's watchdog fires after {}", seconds(times.watchdog)));
            if count > 0 {
                lines.push(format!(
                    "proof if it answers the pill: {}",
                    seconds(times.post_acknowledgement_wait())
                ));
            }
            lines.push(format!("proof if it is silent: {}", seconds(times.silent_victim_wait())));
        }
        let times = self.timeouts.map(|times| {
            let [watchdog, answered, silent] =
                [times.watchdog, times.post_acknowledgement_wait(), times.silent_victim_wait()]
                    .map(|t| t.as_millis() as u64);
            json!({ "watchdogMs": watchdog, "answeredMs": answered, "silentMs": silent })
        });
        self.print_results(
            &results,
            &(lines.join("\n") + "\n"),
            json!({ "disks": disks, "times": times }),
        )
    }
}

/// Describes the process that watches a node's slot for messages. It is shown as "silent" if its
/// watchdog is armed but its heartbeat does not advance.
fn message_receiver_label(entry: &SlotStatus) -> (&'static str, Tone) {
    match entry.slot.heartbeat.map(|beat| beat.watchdog_state) {
        None => ("unknown", Tone::Plain),
        Some(WatchdogState::Armed) if entry.is_alive => ("running", Tone::Good),
        Some(WatchdogState::Armed) => ("silent", Tone::Bad),
        Some(WatchdogState::Resetting) => ("reset", Tone::Bad),
        Some(state) => (state.as_str(), Tone::Plain),
    }
}
