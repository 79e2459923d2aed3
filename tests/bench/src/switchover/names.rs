//! The name's part of a switch: how long until the primary has the new address.
//!
//! Ours compares and sets the fence in the same message, which reads it first; `nsupdate` deletes
//! and adds, whoever holds. Both go over a real cable to a real BIND.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_dns::{DnsTerm, FencedUpdate, Name, Nonce, SiteName};
use tierce_rig::Mono;
use tierce_rig::lab::{Lab, Topology};
use tokio::time::Instant;

use super::field::PATIENCE;
use crate::row::Table;

const LAB: &str = r#"name = "names"
[nodes.site]
kind = "linux"
[nodes.ns]
kind = "authority"
[[links]]
endpoints = ["site:eth0", "ns:eth0"]
"#;
const NAME: &str = "web.lab.test.";
const ZONE: &str = "lab.test.";

pub(super) fn run(runs: usize, peer: bool, table: &mut Table) -> anyhow::Result<()> {
    let lab = Lab::build(&Topology::parse(LAB, Path::new("names.toml"))?, &mut |_| {})?;
    let ours = lab.space("site")?.with(|| ours(&lab, runs))??;
    let theirs = if peer { nsupdate(&lab, runs)? } else { vec![] };
    table.spread("dns.update", &ours, &theirs, None);
    Ok(())
}

fn ours(lab: &Lab, runs: usize) -> anyhow::Result<Vec<f64>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = (lab.place("ns")?.ip(), 53).into();
    let mut all = Vec::new();
    for term in 1..=runs as u64 {
        let site = ["a", "b"][usize::from(term % 2 == 0)];
        let update = FencedUpdate {
            server,
            zone: Name::from_ascii(ZONE)?,
            name: Name::from_ascii(NAME)?,
            addrs: vec![address(term).into()],
            ttl: 1,
            term: DnsTerm(term),
            site: SiteName::new(site)?,
            nonce: Nonce::random()?,
            tsig: None,
        };
        let from = Mono::now();
        runtime.block_on(update.apply(Instant::now() + PATIENCE))?;
        all.push(Mono::now().ms_since(from));
        pause();
    }
    Ok(all)
}

fn nsupdate(lab: &Lab, runs: usize) -> anyhow::Result<Vec<f64>> {
    let (server, file) = (lab.place("ns")?.ip(), lab.path("update"));
    let mut all = Vec::new();
    for n in 1..=runs as u64 {
        let text = format!(
            "server {server}\nzone {ZONE}\nupdate delete {NAME} A\nupdate add {NAME} 1 A {}\n\
             send\n",
            address(n)
        );
        std::fs::write(&file, text)?;
        let mut command = Command::new("nsupdate");
        command.arg(&file);
        let from = Mono::now();
        lab.machine("site")?.run(command).context("nsupdate (package bind9-dnsutils)")?;
        all.push(Mono::now().ms_since(from));
        pause();
    }
    Ok(all)
}

fn address(n: u64) -> std::net::Ipv4Addr {
    std::net::Ipv4Addr::new(192, 0, 2, if n.is_multiple_of(2) { 1 } else { 2 })
}

fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}
