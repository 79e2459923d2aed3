//! Measures what whole machines cost while their database has no client.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::unistd::Pid;
use tierce_rig::Machine;
use tierce_rig::tierce::{ARBITRATOR, LeasePreset, other_site};

use super::client::poll_until;
use super::product::Product;
use super::{Options, RECOVERY_TIMEOUT};
use crate::table::Table;
use crate::testbed::Testbed;

const SETTLING_TIME: Duration = Duration::from_secs(15);
const ROLES: [&str; 3] = ["primary", "standby", "third"];

#[derive(Debug, Default)]
struct IdleCost {
    /// In the order of [`ROLES`].
    cpu_percent: Vec<f64>,
    /// Processes and threads, on all three machines.
    started_tasks: u64,
    /// The names of the processes that are new or have reaped a child.
    spawners: Vec<String>,
}

/// Each process with the page faults of its reaped children. Even the briefest child adds some.
fn list_child_faults(machine: &Machine) -> BTreeSet<(Pid, String, u64)> {
    let read = |(pid, name)| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some((pid, name, stat.rsplit_once(')')?.1.split_whitespace().nth(8)?.parse().ok()?))
    };
    machine.processes().into_iter().filter_map(read).collect()
}

/// Each machine numbers its own processes and threads consecutively.
fn allocate_pid(machine: &Machine) -> anyhow::Result<u64> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "echo $$"]);
    Ok(String::from_utf8(machine.run(shell)?.stdout)?.trim().parse()?)
}

fn measure(testbed: &Testbed, product: Product, duration: Duration) -> anyhow::Result<IdleCost> {
    eprintln!("== idle: {}", product.name());
    // Autovacuum would start processes under any product.
    let mut cluster = product.start(testbed, vec![("autovacuum", "off".to_owned())])?;
    let primary = poll_until(RECOVERY_TIMEOUT, || cluster.healthy_primary())
        .with_context(|| cluster.diagnostics())?;
    sleep(SETTLING_TIME);
    let machines = [primary, other_site(primary), ARBITRATOR].map(|member| cluster.machine(member));
    let before = machines.map(|m| (allocate_pid(m), m.cpu_time().total(), list_child_faults(m)));
    sleep(duration);
    let mut cost = IdleCost::default();
    for (machine, (pid, cpu_time, faults)) in machines.into_iter().zip(before) {
        let used = machine.cpu_time().total().saturating_sub(cpu_time);
        cost.cpu_percent.push(100.0 * used.div_duration_f64(duration));
        let changed = &list_child_faults(machine) - &faults;
        cost.spawners.extend(changed.into_iter().map(|(_, name, _)| name));
        cost.started_tasks += allocate_pid(machine)? - pid? - 1;
    }
    ensure!(cluster.healthy_primary() == Some(primary), "{}", cluster.diagnostics());
    eprintln!("  {cost:.2?}");
    Ok(cost)
}

pub(super) fn run_idle_benchmark(
    testbed: &Testbed,
    options: &Options,
    table: &mut Table,
) -> anyhow::Result<()> {
    let duration = Duration::from_secs(options.idle_seconds);
    let ours = measure(testbed, Product::Tierce(&LeasePreset::LAN), duration)?;
    table
        .add_row("idle.spawners", "processes", ours.spawners.len() as f64, None)
        .set_limit(0.0)
        .set_note(format!("new, or have reaped a child: {:?}", ours.spawners));
    for peer in options.selected_peers() {
        let (name, theirs) = (peer.name(), measure(testbed, Product::Peer(peer), duration)?);
        for (index, role) in ROLES.iter().enumerate() {
            let [ours, theirs] = [&ours, &theirs].map(|cost| cost.cpu_percent[index]);
            table.add_row(format!("idle.{name}.cpu.{role}"), "% core", ours, theirs);
        }
        let [ours, theirs] =
            [&ours, &theirs].map(|cost| cost.started_tasks as f64 / duration.as_secs_f64());
        table
            .add_row(format!("idle.{name}.started"), "1/s", ours, theirs)
            .set_note("processes and threads on all three machines");
    }
    Ok(())
}
