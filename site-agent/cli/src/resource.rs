//! `tierce cluster try`: one action of a resource agent, run as a cluster would run it.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;
use tierce_agent::runner::executor_settings;
use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::views::resources::Resource;
use tierce_cib::xml::Document;
use tierce_cluster::control::call_node;
use tierce_cluster::request::GetCib;
use tierce_cluster::settings::NodeSettings;
use tierce_config::Config;
use tierce_executor::{Action, ActionContext, Executor, Outcome, ResourceSpec, Status};
use tierce_remedy::{Tierce, remedy};

use crate::CliContext;
use crate::cib::load_file;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::local::default_config_path;
use crate::table::Tone;
use tierce_output::args::{parse_duration, parse_name_value};

/// Arguments of `tierce cluster try`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TryArgs {
    /// A resource agent (ocf:heartbeat:IPaddr2, lsb:NAME, systemd:UNIT), or a resource in the CIB.
    #[arg(value_name = "AGENT|RESOURCE")]
    agent_or_resource: String,
    /// The action to run.
    #[arg(value_name = "ACTION", value_enum)]
    action: ActionArg,
    /// Parameters for the resource agent. They override those in the CIB.
    #[arg(value_name = "NAME=VALUE", value_parser = parse_name_value)]
    parameters: Vec<(String, String)>,
    /// Print each shell command that the resource agent runs. It must use the OCF shell library.
    #[arg(long)]
    trace: bool,
    /// Run the monitor as a recurring one with this interval, not as a probe. Some resource agents
    /// treat the two differently.
    #[arg(long = "every", value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,
    /// Abort the action after this time.
    #[arg(long = "within", value_name = "DURATION", value_parser = parse_duration)]
    #[arg(default_value = "20s")]
    action_timeout: Duration,
    /// Read the resource from this file [default: the CIB of this site].
    #[arg(long, value_name = "FILE")]
    cib: Option<PathBuf>,
}

/// The actions that an operator can try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ActionArg {
    /// Check whether the resource runs.
    Monitor,
    /// Check the parameters.
    ValidateAll,
    /// Start the resource.
    Start,
    /// Stop the resource.
    Stop,
    /// Promote the resource to primary.
    Promote,
    /// Demote the resource to secondary.
    Demote,
    /// Apply changed parameters without a restart.
    Reload,
}

impl ActionArg {
    fn to_action(self) -> Action {
        match self {
            Self::Monitor => Action::Monitor,
            Self::ValidateAll => Action::ValidateAll,
            Self::Start => Action::Start,
            Self::Stop => Action::Stop,
            Self::Promote => Action::Promote,
            Self::Demote => Action::Demote,
            Self::Reload => Action::Reload,
        }
    }
}

/// Exits with 0 only if the resource agent does, so a monitor of a stopped resource exits with an
/// error.
pub(crate) fn run(ctx: &CliContext, socket: &Path, args: &TryArgs) -> Result<Exit, Failure> {
    let node =
        NodeSettings { control_socket: socket.to_owned(), ..crate::node::load_node_settings() };
    // A single-machine site defines its resources in agent.toml, not in a CIB.
    let standalone = args.cib.is_none()
        && !args.agent_or_resource.contains(':')
        && !node.control_socket.exists();
    let standalone =
        Config::load(&default_config_path()).ok().filter(|c| standalone && c.cluster.is_none());
    let mut spec = if let Some(config) = &standalone {
        spec_from_config(config, &args.agent_or_resource)?
    } else if args.agent_or_resource.contains(':') {
        ResourceSpec::new("try", &args.agent_or_resource)
            .map_err(|e| usage_error(&e.to_string()))?
    } else {
        let doc = match &args.cib {
            Some(file) => load_file(file)?,
            None => fetch_site_cib(&node.control_socket)?,
        };
        spec_from_cib(&doc, &args.agent_or_resource)?
    };
    spec.params.extend(args.parameters.iter().cloned());
    let action = args.action.to_action();
    if let Some(interval) = args.interval {
        if action != Action::Monitor {
            return Err(usage_error(&format!("--every is for monitor, not for {action}")));
        }
        spec.monitor_interval = interval;
    }
    if !action.is_read_only() {
        let target = escape_controls(&args.agent_or_resource);
        let prompt = format!("{action} {target} on this machine, without asking the cluster");
        // Require the stronger confirmation, because a start or promotion that bypasses the cluster
        // can duplicate a resource that runs elsewhere.
        if matches!(action, Action::Start | Action::Promote) {
            confirm::confirm_by_typing_name(ctx, &prompt, &target)?;
        } else {
            confirm::confirm_change(ctx, &format!("{prompt}?"))?;
        }
    }
    let (outcome, trace_text) = execute_action(&node, standalone.as_ref(), &spec, action, args)?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "agent": spec.agent.to_string(), "action": action, "parameters": spec.params,
            "status": outcome.status, "code": outcome.status.ocf_code(),
            "exitCode": outcome.exit_code,
            "timedOut": outcome.timed_out, "ms": outcome.duration.as_millis() as u64,
            "stdout": outcome.stdout, "stderr": outcome.stderr, "trace": trace_text,
        }))?;
    } else {
        ctx.out.print(&format_outcome(
            &spec,
            action,
            &outcome,
            trace_text.as_deref(),
            ctx.out.uses_colour(),
        ))?;
    }
    Ok(if outcome.status == Status::Ok { Exit::Ok } else { Exit::Unhealthy(codes::ERROR) })
}

fn format_outcome(
    spec: &ResourceSpec,
    action: Action,
    outcome: &Outcome,
    trace: Option<&str>,
    colour: bool,
) -> String {
    let tone = match outcome.status {
        status if status.is_running() => Tone::Good,
        Status::NotRunning => Tone::Warn,
        _ => Tone::Bad,
    };
    let label = if outcome.timed_out { "timed out".to_owned() } else { outcome.status.to_string() };
    let mut text = format!(
        "{} {action}: {} ({}), {:.3} s\n",
        spec.agent,
        tone.colourize(&label, colour),
        outcome.status.ocf_code(),
        outcome.duration.as_secs_f64(),
    );
    for (name, value) in &spec.params {
        let _ = writeln!(text, "  {}={}", escape_controls(name), escape_controls(value));
    }
    let parts = [("stdout", outcome.stdout.as_str()), ("stderr", &outcome.stderr)];
    for (title, output) in parts.into_iter().chain(trace.map(|trace| ("shell trace", trace))) {
        if !output.trim().is_empty() {
            let _ = writeln!(text, "\n{title}:");
            for line in output.lines() {
                let _ = writeln!(text, "  {}", escape_controls(line));
            }
        }
    }
    text
}

fn execute_action(
    node: &NodeSettings,
    standalone: Option<&Config>,
    spec: &ResourceSpec,
    action: Action,
    args: &TryArgs,
) -> Result<(Outcome, Option<String>), Failure> {
    let failed = |e: &dyn std::fmt::Display| usage_error(&e.to_string());
    // Without `--every`, a monitor runs as a probe, like a cluster's first check of a resource.
    let probe = action == Action::Monitor && args.interval.is_none();
    let has_manual_parameters = !args.parameters.is_empty();
    let timeout = Some(args.action_timeout);
    let mut context = ActionContext {
        timeout,
        is_probe: probe,
        is_run_by_operator: has_manual_parameters,
        ..ActionContext::default()
    };
    let dir = args.trace.then(tempfile::tempdir).transpose().map_err(|e| failed(&e))?;
    let trace = dir.as_ref().map(|dir| dir.path().join("trace"));
    if let Some(trace) = &trace {
        context.env.insert("OCF_TRACE_RA".to_owned(), "1".to_owned());
        context.env.insert("OCF_TRACE_FILE".to_owned(), trace.display().to_string());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| failed(&e))?;
    let outcome = runtime.block_on(async {
        let Some(config) = standalone else {
            return tierce_cluster::run_manual_action(node, spec, action, context)
                .await
                .map_err(|e| failed(&e));
        };
        let executor = Executor::new(executor_settings(config)).map_err(|e| failed(&e))?;
        Ok(executor.run(spec, action, &context).await)
    })?;
    let trace_text = trace.map(|trace| {
        let text = std::fs::read(trace).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        if text.is_empty() {
            "empty: the resource agent does not use the shell library".to_owned()
        } else {
            text
        }
    });
    Ok((outcome, trace_text))
}

fn spec_from_config(config: &Config, id: &str) -> Result<ResourceSpec, Failure> {
    let mut resources = config.tickets.iter().flat_map(|ticket| &ticket.resources);
    let resource = resources.find(|resource| resource.id == id).ok_or_else(|| {
        Failure::new(
            codes::NOT_FOUND,
            format!("agent.toml has no resource {}", escape_controls(id)),
            "nothing was run",
            Tierce::TicketsShow(&"TICKET"),
            remedy!("name one of its resources, or an agent"),
        )
    })?;
    let mut spec =
        ResourceSpec::new(id, &resource.agent).map_err(|e| usage_error(&e.to_string()))?;
    spec.params.clone_from(&resource.params);
    Ok(spec)
}

fn fetch_site_cib(socket: &Path) -> Result<Document, Failure> {
    let text = call_node(socket, GetCib).map_err(|e| {
        let safer = remedy!("name an agent (ocf:heartbeat:Dummy), or a file with --cib");
        Failure::new(codes::NOT_CONNECTED, e.to_string(), "nothing was run", Tierce::Cluster, safer)
    })?;
    Document::parse(text).map_err(|e| usage_error(&e.to_string()))
}

/// Accepts only primitives. Includes the parameters inherited from a template.
fn spec_from_cib(doc: &Document, id: &str) -> Result<ResourceSpec, Failure> {
    let ids = IdIndex::new(doc);
    let resources =
        doc.root().descendants().filter_map(|element| Resource::from_element(element, &ids));
    let primitives = resources.filter(|resource| resource.element.name() == "primitive");
    let mut found = primitives.filter(|resource| resource.id() == id);
    let missing = || {
        let message = format!("there is no primitive {}", escape_controls(id));
        Failure::new(
            codes::NOT_FOUND,
            message,
            "nothing was run",
            Tierce::CibShowResources,
            remedy!("name one of these, or an agent"),
        )
    };
    let resource = found.next().ok_or_else(missing)?;
    let agent = resource.full_agent_name().unwrap_or_default();
    let mut spec = ResourceSpec::new(id, &agent).map_err(|e| usage_error(&e.to_string()))?;
    let mut pairs = NvPairs::default();
    pairs.merge_sets(resource.attribute_sets("instance_attributes"), &ids, &RuleContext::default());
    spec.params = pairs.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Ok(spec)
}

fn usage_error(reason: &str) -> Failure {
    Failure::new(
        codes::USAGE,
        escape_controls(reason),
        "nothing was run",
        Tierce::ClusterTryHelp,
        remedy!("correct it"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_from_cib_merges_template_parameters() {
        let text = r#"<cib><configuration><resources>
<template id="t" class="ocf" provider="heartbeat" type="Dummy"><instance_attributes id="ti">
<nvpair id="ti-1" name="state" value="/run/t"/><nvpair id="ti-2" name="fake" value="t"/>
</instance_attributes></template>
<group id="g"><primitive id="web" template="t"><instance_attributes id="wi">
<nvpair id="wi-1" name="state" value="/run/web"/></instance_attributes></primitive></group>
</resources></configuration></cib>"#;
        let doc = Document::parse(text.to_owned()).unwrap();
        let spec = spec_from_cib(&doc, "web").unwrap();
        assert_eq!(spec.agent.to_string(), "ocf:heartbeat:Dummy");
        assert_eq!(spec.params["state"], "/run/web");
        assert_eq!(spec.params["fake"], "t");
        assert_eq!(spec_from_cib(&doc, "g").unwrap_err().view.exit_code, codes::NOT_FOUND);
    }
}
