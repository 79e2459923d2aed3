//! Figures of Samba's own programs: smbtorture during a failover, and the lock helpers.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tierce_rig::samba::{Heads, Kind, NODES, Samba};

use super::Options;
use crate::row::{Table, quantile};

/// Asks twice for each of 150 locks. Prints each answer, and the microseconds since the fork.
const ASK: &str = r#"ask() {
    begun=${EPOCHREALTIME//[.,]}
    read -r -n 1 -t 5 answer < <(exec "$0" "$1" 2>/dev/null)
    echo "$answer $((${EPOCHREALTIME//[.,]} - begun))"
}
for n in {1..150}; do ask "bench$n"; holder=$!; ask "bench$n"; kill "$holder"; done"#;

pub(super) fn lock(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let all = options.each(|samba, kind, leader| {
        let stock = "/usr/libexec/ctdb/ctdb_mutex_fcntl_helper";
        let helper = if kind == Kind::Tierce { "tierce-ctdb-lock" } else { stock };
        let said = samba.shell(leader, &format!("bash -c '{ASK}' {helper}"))?;
        let time = |(line, expected): (&str, &str)| {
            let micros = line.strip_prefix(expected);
            Ok(micros.with_context(|| format!("a wrong answer: {line}"))?.parse::<f64>()? / 1e3)
        };
        said.lines().zip(["0 ", "1 "].into_iter().cycle()).map(time).collect()
    })?;
    all.rows(table, ("lock.median", "ms", None), |times: &Vec<f64>| quantile(times, 0.5));
    all.rows(table, ("lock.p99", "ms", Some(50.0)), |times| quantile(times, 0.99));
    Ok(())
}

/// Opens and closes the root of the share through one node, for 45 seconds.
fn smbtorture(samba: &Samba, n: usize) -> anyhow::Result<Child> {
    let mut command = Command::new("smbtorture");
    command.arg(format!("//{}/data", Heads::fixed(n))).current_dir(samba.heads().root());
    command.args(["-U%", "--configfile=/dev/null", "--maximum-runtime=120"]);
    command.args(["--option=torture:timelimit=45", "--option=torture:nprocs=1"]);
    command.arg("smb2.bench.path-contention-shared").stdout(Stdio::piped()).stderr(Stdio::piped());
    samba.heads().clients().place(&mut command)?;
    command.spawn().context("smbtorture (package samba-testsuite)")
}

/// The numbers after `key`. smbtorture reports each second, and then sums up the run.
fn figures<'a>(said: &'a str, key: &'a str) -> impl Iterator<Item = f64> + 'a {
    said.split(key).skip(1).filter_map(|rest| rest.split([',', ']']).next()?.parse().ok())
}

pub(super) fn torture(options: &Options, table: &mut Table) -> anyhow::Result<()> {
    let all = options.each(|samba, _, leader| {
        let mut clients =
            (0..NODES).map(|n| smbtorture(samba, n)).collect::<Result<Vec<_>, _>>()?;
        std::thread::sleep(Duration::from_secs(5));
        samba.node(leader).power_off()?;
        let mut lost = clients.remove(leader);
        lost.kill().and_then(|()| lost.wait())?;
        let (mut rate, mut longest) = (0.0, 0.0);
        for client in clients {
            let out = client.wait_with_output()?;
            let said = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
            ensure!(out.status.success(), "smbtorture has failed: {said}{}", samba.tails());
            let rates: Vec<_> = figures(&said, "open[num/s=").collect();
            let [.., a, b, c, whole] = rates[..] else {
                bail!("smbtorture has no figures: {said}")
            };
            // It reports no time for a request that never ends.
            ensure!(a + b + c > 0.0, "opens still hang at the end{}", samba.tails());
            rate += whole;
            // Closes count too, because the failover hits whichever request is under way.
            longest = figures(&said, "maxlat=").fold(longest, f64::max);
        }
        Ok((rate, longest * 1e3))
    })?;
    all.rows(table, ("torture.opens", "1/s", None), |(rate, _)| Some(*rate));
    all.rows(table, ("torture.longest-open", "ms", None), |(_, longest)| Some(*longest));
    Ok(())
}
