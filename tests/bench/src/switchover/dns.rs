//! Measures how long a BIND primary takes to accept a new address record.
//!
//! Tierce first reads the fence record, which holds the term of the last writer. It then checks and
//! replaces that record in the same message that updates the address. `nsupdate` replaces the
//! address unconditionally. Both reach a real BIND over a lab link.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_dns::{DnsTerm, FencedUpdate, Name, Nonce, SiteName};
use tierce_rig::MonoTime;
use tierce_rig::lab::{Lab, Topology};
use tokio::time::Instant;

use super::fixture::CONVERGENCE_TIMEOUT;
use crate::table::Table;

const TOPOLOGY: &str = r#"name = "names"
[nodes.site]
kind = "linux"
[nodes.ns]
kind = "authority"
[[links]]
endpoints = ["site:eth0", "ns:eth0"]
"#;
const RECORD_NAME: &str = "web.lab.test.";
const ZONE: &str = "lab.test.";

pub(super) fn run(runs: usize, with_peer: bool, table: &mut Table) -> anyhow::Result<()> {
    let lab = Lab::build(&Topology::parse(TOPOLOGY, Path::new("names.toml"))?, &mut |_| {})?;
    let ours = lab.namespace("site")?.run_inside(|| measure_fenced_update(&lab, runs))??;
    let theirs = if with_peer { measure_nsupdate(&lab, runs)? } else { vec![] };
    table.add_min_median_max_rows("dns.update", &ours, &theirs, None);
    Ok(())
}

fn measure_fenced_update(lab: &Lab, runs: usize) -> anyhow::Result<Vec<f64>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = (lab.node_plan("ns")?.primary_ip(), 53).into();
    let mut samples = Vec::new();
    for term in 1..=runs as u64 {
        let site = ["a", "b"][usize::from(term % 2 == 0)];
        let update = FencedUpdate {
            server,
            zone: Name::from_ascii(ZONE)?,
            name: Name::from_ascii(RECORD_NAME)?,
            addrs: vec![alternating_address(term).into()],
            ttl: 1,
            term: DnsTerm(term),
            site: SiteName::new(site)?,
            nonce: Nonce::random()?,
            tsig_key: None,
        };
        let from = MonoTime::now();
        runtime.block_on(update.apply(Instant::now() + CONVERGENCE_TIMEOUT))?;
        samples.push(MonoTime::now().ms_since(from));
        sleep_between_updates();
    }
    Ok(samples)
}

fn measure_nsupdate(lab: &Lab, runs: usize) -> anyhow::Result<Vec<f64>> {
    let (server, file) = (lab.node_plan("ns")?.primary_ip(), lab.file_path("update"));
    let mut samples = Vec::new();
    for n in 1..=runs as u64 {
        let text = format!(
            "server {server}\nzone {ZONE}\nupdate delete {RECORD_NAME} A\nupdate add {RECORD_NAME} \
             1 A {}\n\
             send\n",
            alternating_address(n)
        );
        std::fs::write(&file, text)?;
        let mut command = Command::new("nsupdate");
        command.arg(&file);
        let from = MonoTime::now();
        lab.machine("site")?.run(command).context("nsupdate (package bind9-dnsutils)")?;
        samples.push(MonoTime::now().ms_since(from));
        sleep_between_updates();
    }
    Ok(samples)
}

fn alternating_address(n: u64) -> std::net::Ipv4Addr {
    std::net::Ipv4Addr::new(192, 0, 2, if n.is_multiple_of(2) { 1 } else { 2 })
}

fn sleep_between_updates() {
    std::thread::sleep(Duration::from_millis(50));
}
