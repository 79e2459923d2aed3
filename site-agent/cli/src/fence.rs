//! `tierce fence`: tests fence devices, shows past fencings, or records the exchange between a
//! fence agent and its device, so that the device can be simulated.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_cluster::control::query_membership;
use tierce_fencing::record::{Recording, RecordingTarget};
use tierce_fencing::{AgentAction, AgentDirs, Device, FailureKind};
use tierce_remedy::{Tierce, remedy};
use tierce_sys::fs::AtomicWrite;
use tokio::signal::unix::{SignalKind, signal};

use crate::codes::{self, Exit};
use crate::config::load_config;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::local::default_config_path;
use crate::nodes::fencing;
use crate::table::Table;
use crate::{CliContext, confirm, node};

/// Subcommands of `tierce fence`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum FenceCommand {
    /// Tests all fence devices without switching anything. Clears the old failures of the devices
    /// that answer.
    Test,
    /// Shows the recent fencings: who ordered each one, why, and with what proof.
    History,
    /// Records the exchange between a device and its fence agent to a file, with secrets removed.
    #[command(after_help = "Example: tierce fence record --out my-pdu.toml fence_apc ip=10.9.0.9 \
                            ssh=1 username=apc password_script=/root/pdu-password plug=7")]
    Record(RecordArgs),
}

/// Arguments of `tierce fence record`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RecordArgs {
    /// The file to write. It must not exist.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Also switch the plug off and on. Its machine loses its power.
    #[arg(long)]
    switch: bool,
    /// Additional text to redact from the file. May be repeated.
    #[arg(long, value_name = "TEXT")]
    hide: Vec<String>,
    /// The fence agent, such as fence_apc.
    agent: String,
    /// Parameters for the fence agent. Use plug=PLUG if the device has several.
    #[arg(value_name = "NAME=VALUE")]
    parameters: Vec<String>,
}

const NO_FILE_WRITTEN_EFFECT: &str = "no file was written";

pub(crate) fn run(ctx: &CliContext, command: &FenceCommand) -> Result<Exit, Failure> {
    match command {
        FenceCommand::Test => fencing::test_devices(
            ctx,
            &node::require_node_socket(ctx, "stonith_admin --query DEVICE")?,
        ),
        FenceCommand::History => fencing::show_history(
            ctx,
            &node::require_node_socket(ctx, "stonith_admin --history '*'")?,
        ),
        FenceCommand::Record(args) => record_device_to_file(ctx, args),
    }
}

fn record_device_to_file(ctx: &CliContext, args: &RecordArgs) -> Result<Exit, Failure> {
    let usage = |message: &str| {
        Failure::new(
            codes::USAGE,
            escape_controls(message),
            NO_FILE_WRITTEN_EFFECT,
            Tierce::FenceRecordHelp,
            remedy!("correct it"),
        )
    };
    let pairs = (1..).zip(&args.parameters).map(|(position, arg)| {
        // Report only the position, because the argument may be a password.
        let pair = tierce_output::args::parse_name_value(arg);
        pair.map_err(|e| match e {
            tierce_output::args::OptionValueError::InvalidNameValuePair => {
                usage(&format!("parameter {position} is not of the form NAME=VALUE"))
            }
            e => usage(&format!("parameter {position}: {e}")),
        })
    });
    let target = RecordingTarget::new(&args.agent, &pairs.collect::<Result<Vec<_>, _>>()?);
    let target = target.map_err(|e| usage(&e.to_string()))?;
    let write_error = |reason: &dyn std::fmt::Display| {
        let message = escape_controls(&format!("{}: {reason}", args.out.display()));
        Failure::new(
            codes::ERROR,
            message,
            NO_FILE_WRITTEN_EFFECT,
            remedy!("ls -l"),
            remedy!("name another file with --out"),
        )
    };
    // Check the output path before anything is switched.
    if args.out.symlink_metadata().is_ok() {
        return Err(write_error(&"it exists"));
    }
    let dir = args.out.parent().filter(|p| *p != Path::new("")).unwrap_or(Path::new("."));
    drop(tempfile::tempfile_in(dir).map_err(|e| write_error(&e))?);
    if args.switch {
        let message = format!(
            "{} loses its power, and gets it back. {}",
            escape_controls(target.display_name()),
            reject_plug_in_use(ctx, &target)?,
        );
        confirm::confirm_by_typing_name(ctx, &message, target.display_name())?;
    }
    let recording = record_agent_exchange(&target, args)?;
    let written = AtomicWrite::durable().create_new().write(&args.out, &recording.device_file_toml);
    written.map_err(|e| write_error(&e))?;
    let Recording {
        replacements: replaced,
        unredacted_words: kept,
        power_state_warning: fault,
        device_file_toml: _,
    } = &recording;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(
            &json!({ "file": args.out, "replaced": replaced, "kept": kept, "fault": fault }),
        )?;
    } else {
        ctx.out.print(&format_redaction_summary(&recording, &args.out, ctx.out.uses_colour()))?;
    }
    let Some(fault) = fault else { return Ok(Exit::Ok) };
    eprintln!("warning: {fault}");
    Ok(Exit::Unhealthy(codes::DEGRADED))
}

fn record_agent_exchange(
    target: &RecordingTarget,
    args: &RecordArgs,
) -> Result<Recording, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("cannot start the async runtime: {e}"),
            NO_FILE_WRITTEN_EFFECT,
            remedy!("ulimit -a"),
            remedy!("try again"),
        )
    })?;
    let (dirs, agent) = (AgentDirs::default(), escape_controls(&args.agent));
    let on_progress = |action, outcome: Option<&str>| {
        // Ignore write errors, because the plug must be switched back on even if the terminal is
        // gone.
        let print = |line: &str| drop(writeln!(std::io::stderr(), "{}", escape_controls(line)));
        if action == AgentAction::Off && outcome.is_none() {
            // Registering these signals is enough to ignore them, because Tokio keeps a handler
            // installed after its stream is dropped.
            let stop_signals =
                [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
            drop(stop_signals.map(signal));
            print("from here on, Ctrl-C is ignored, so that the plug gets its power back");
        }
        print(
            &outcome.map_or(format!("running {agent}: {action}"), |outcome| format!("  {outcome}")),
        );
    };
    runtime.block_on(target.record(&dirs, args.switch, &args.hide, on_progress)).map_err(
        |failure| {
            let next = match failure.kind {
                FailureKind::Unsupported => remedy!("see docs/how-to/fence-record.md"),
                FailureKind::NoSuchPlug => remedy!("correct plug=PLUG"),
                FailureKind::NoReading => remedy!("check the address, the user and the password"),
                kind => remedy!("{}", kind.remedy()),
            };
            let inspect = remedy!("{agent} -o metadata");
            Failure::new(
                codes::ERROR,
                escape_controls(&failure.message),
                NO_FILE_WRITTEN_EFFECT,
                inspect,
                next,
            )
        },
    )
}

/// Fails if the plug may power a ring member or a machine of another site. Otherwise returns a
/// sentence for the confirmation prompt that says how much could be checked.
fn reject_plug_in_use(ctx: &CliContext, target: &RecordingTarget) -> Result<&'static str, Failure> {
    let mut known: Vec<(Vec<Device>, Vec<String>)> = Vec::new();
    let socket = node::socket_path(ctx);
    if socket.exists() {
        let ring = query_membership(&socket)
            .map_err(|e| node::failure_from_control_error(&e))?
            .nodes
            .into_iter();
        let members =
            ring.filter(|node| node.absence_reason.is_none()).map(|node| node.name).collect();
        known.push((tierce_cluster::parse_fence_devices(&node::fetch_cib(&socket)?), members));
    }
    if default_config_path().exists() {
        for fence in &load_config(&default_config_path())?.fences {
            let machines = fence.devices.iter().map(|device| device.machine.clone()).collect();
            known.push((
                fence.build_devices_and_levels().map_err(|e| node::refused_request_failure(&e))?.0,
                machines,
            ));
        }
    }
    for (devices, machines) in &known {
        let is_powered =
            |node: &&String| devices.iter().any(|device| target.may_power_node(device, node));
        if let Some(node) = machines.iter().find(is_powered) {
            return Err(Failure::new(
                codes::UNSAFE_WITHOUT_FORCE,
                escape_controls(&format!(
                    "{} may feed {node}, which is in use",
                    target.display_name()
                )),
                "nothing was switched",
                Tierce::Nodes,
                remedy!("name a spare plug, or leave out --switch"),
            ));
        }
    }
    Ok(if known.iter().all(|(devices, _)| devices.is_empty()) {
        "This machine knows no fence devices, so it cannot tell what runs there"
    } else {
        "The fence devices that this machine knows have no running node on it"
    })
}

fn format_redaction_summary(recording: &Recording, file: &Path, colour: bool) -> String {
    let mut table = Table::new(&["REPLACED", "WAS", "IS NOW"]);
    for replacement in &recording.replacements {
        let original = replacement.original.as_deref().unwrap_or("(not shown)");
        table.push_row(vec![
            replacement.kind.into(),
            escape_controls(original).into(),
            (&replacement.stand_in).into(),
        ]);
    }
    let mut text =
        if recording.replacements.is_empty() { String::new() } else { table.render(colour) };
    if !recording.unredacted_words.is_empty() {
        text.extend([
            "\nThese words of the device remain:\n",
            &escape_controls(&recording.unredacted_words.join(" ")),
            "\n",
        ]);
    }
    format!(
        "{text}\n{} is written. Read it before you share it: only you know all that is private.\n\
         To keep more text out, record again with --hide TEXT.\n",
        escape_controls(&file.display().to_string()),
    )
}
