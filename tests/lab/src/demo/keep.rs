//! `demo --keep`: suggests commands for the running cluster, and reports each start of a service.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use tierce_output::evidence::timeline::Timeline;

use super::client::watch_services;
use super::cluster::{DemoError, SITES, error_context, shell_quote};
use super::nodes::{NODES, NodeScenario};
use super::phases::PhaseRunner;

/// Runs until the future is dropped, or fails.
pub(super) async fn keep_running(
    runner: &PhaseRunner,
    nodes: &NodeScenario,
) -> Result<(), DemoError> {
    // With JSON, the report stays the last line of stdout.
    let print = |text: &str| {
        if runner.timeline.is_json() { eprint!("{text}") } else { Timeline::print_raw(text) }
    };
    print(&suggest_commands(runner, nodes)?);
    let names = [&SITES[..], &NODES[..]].concat();
    let addrs = [&runner.cluster.service_addrs[..], &nodes.site.service_addrs()[..]].concat();
    let mut known_starts = BTreeSet::new();
    let error = watch_services(&addrs, |response| {
        if known_starts.insert(response.instance_started_at) {
            print(&format!("{} serves now.\n", names[response.site_index]));
        }
    });
    Err(error_context("cannot watch the services")(error.await))
}

fn suggest_commands(runner: &PhaseRunner, nodes: &NodeScenario) -> Result<String, DemoError> {
    let cluster = &runner.cluster;
    let holder = runner.observations.last_client_response().map_or(0, |r| r.site_index);
    let node = nodes.responses.last().map_or(0, |r| r.site_index);
    let exe = std::env::current_exe().map_err(error_context("cannot locate this executable"))?;
    let program_dir = exe.parent().unwrap_or(&exe);
    Ok(format!(
        "\nThe cluster keeps running. Try this in a second terminal.\n\n\
         Freeze Tierce at {site}, and watch here how the other site takes over:\n  \
         kill -STOP {pid}; sleep {seconds}; kill -CONT {pid}\n\n\
         Get the operator's command:\n\
         {build}  export PATH={program_dir}:\"$PATH\"\n\n\
         Look at the sites, and move the service back:\n  \
         export TIERCE_SOCKET={site_socket}\n  \
         tierce status\n  \
         tierce tickets move {ticket} --to {site} --yes\n\n\
         Look at the nodes of london, and fence the one that serves:\n  \
         export TIERCE_SOCKET={node_socket}\n  \
         tierce cluster\n  \
         tierce cib show\n  \
         tierce nodes fence {node} --yes\n\n\
         Press Ctrl-C here to stop everything.\n",
        site = SITES[holder],
        pid = cluster.member_pid(holder)?,
        seconds = (runner.profile.timing().promise * 3).as_secs(),
        build = build_command(program_dir).map_err(error_context("cannot locate the sources"))?,
        program_dir = shell_quote(program_dir),
        site_socket = shell_quote(&cluster.control_socket(holder)),
        ticket = cluster.ticket,
        node_socket = shell_quote(&nodes.site.control_socket((node + 1) % NODES.len())),
        node = NODES[node],
    ))
}

/// README's first command builds only this program, because `tierce` needs 40 further crates.
/// Returns the line that builds `tierce` with the same profile, or nothing if it exists.
fn build_command(program_dir: &Path) -> io::Result<String> {
    if program_dir.join("tierce").is_file() {
        return Ok(String::new());
    }
    let folder = program_dir.file_name().unwrap_or_default().to_string_lossy();
    let profile = if folder == "debug" { "dev" } else { &folder };
    let sources = shell_quote(&std::env::current_dir()?);
    Ok(format!("  cd {sources} && cargo build --profile {profile} --bin tierce\n"))
}
