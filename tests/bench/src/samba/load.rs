//! Measures smbtorture during a failover, and the latency of the cluster lock helpers.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tierce_rig::samba::{CtdbSetup, FileServers, NODES_PER_SITE, SambaCluster};

use super::Options;
use crate::table::{Table, quantile};

/// Requests each of 150 locks twice: first while it is free, then while it is held. Prints each
/// response of the lock helper and its latency in microseconds.
const LOCK_LATENCY_SCRIPT: &str = r#"ask() {
    begun=${EPOCHREALTIME//[.,]}
    read -r -n 1 -t 5 answer < <(exec "$0" "$1" 2>/dev/null)
    echo "$answer $((${EPOCHREALTIME//[.,]} - begun))"
}
for n in {1..150}; do ask "bench$n"; holder=$!; ask "bench$n"; kill "$holder"; done"#;

pub(super) fn bench_lock_latency(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let results = options.measure_each_variant(|samba, kind, leader| {
        let stock = "/usr/libexec/ctdb/ctdb_mutex_fcntl_helper";
        let helper = if kind == CtdbSetup::Tierce { "tierce-ctdb-lock" } else { stock };
        let output =
            samba.run_shell(leader, &format!("bash -c '{LOCK_LATENCY_SCRIPT}' {helper}"))?;
        let time = |(line, expected): (&str, &str)| {
            let micros = line.strip_prefix(expected);
            Ok(micros.with_context(|| format!("a wrong answer: {line}"))?.parse::<f64>()? / 1e3)
        };
        output.lines().zip(["0 ", "1 "].into_iter().cycle()).map(time).collect()
    })?;
    results.add_rows(table, ("lock.median", "ms", None), |times: &Vec<f64>| quantile(times, 0.5));
    results.add_rows(table, ("lock.p99", "ms", Some(50.0)), |times| quantile(times, 0.99));
    Ok(())
}

/// Opens and closes the root of the share through one node, for 45 seconds.
fn spawn_smbtorture(samba: &SambaCluster, node: usize) -> anyhow::Result<Child> {
    let mut command = Command::new("smbtorture");
    command
        .arg(format!("//{}/data", FileServers::fixed_address(node)))
        .current_dir(samba.file_servers().shared_dir());
    command.args(["-U%", "--configfile=/dev/null", "--maximum-runtime=120"]);
    command.args(["--option=torture:timelimit=45", "--option=torture:nprocs=1"]);
    command.arg("smb2.bench.path-contention-shared").stdout(Stdio::piped()).stderr(Stdio::piped());
    samba.file_servers().client_namespace().enter_on_spawn(&mut command)?;
    command.spawn().context("smbtorture (package samba-testsuite)")
}

/// Returns the number after each occurrence of `key`. smbtorture prints one report per second, and
/// a last one that sums up the run.
fn parse_numbers_after_key<'a>(output: &'a str, key: &'a str) -> impl Iterator<Item = f64> + 'a {
    output.split(key).skip(1).filter_map(|rest| rest.split([',', ']']).next()?.parse().ok())
}

pub(super) fn bench_smbtorture(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let results = options.measure_each_variant(|samba, _, leader| {
        let mut clients = (0..NODES_PER_SITE)
            .map(|n| spawn_smbtorture(samba, n))
            .collect::<Result<Vec<_>, _>>()?;
        std::thread::sleep(Duration::from_secs(5));
        samba.bmc(leader).power_off()?;
        let mut lost = clients.remove(leader);
        lost.kill().and_then(|()| lost.wait())?;
        let (mut rate, mut longest) = (0.0, 0.0);
        for client in clients {
            let out = client.wait_with_output()?;
            let output = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
            ensure!(out.status.success(), "smbtorture has failed: {output}{}", samba.log_tails());
            let rates: Vec<_> = parse_numbers_after_key(&output, "open[num/s=").collect();
            let [.., a, b, c, overall] = rates[..] else {
                bail!("smbtorture has no figures: {output}")
            };
            // smbtorture reports no latency for a request that never completes. Such a hang shows
            // only as a rate of zero in the last three seconds.
            ensure!(a + b + c > 0.0, "opens still hang at the end{}", samba.log_tails());
            rate += overall;
            // Take the maximum over both opens and closes, because the failover delays whichever
            // request is under way.
            longest = parse_numbers_after_key(&output, "maxlat=").fold(longest, f64::max);
        }
        Ok((rate, longest * 1e3))
    })?;
    results.add_rows(table, ("torture.opens", "1/s", None), |(rate, _)| Some(*rate));
    results.add_rows(table, ("torture.longest-open", "ms", None), |(_, longest)| Some(*longest));
    Ok(())
}
