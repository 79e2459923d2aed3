//! The baseline: one Patroni cluster with a member at each site, and etcd at all three locations.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tierce_rig::net::{LinkRule, VirtualNetwork};
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, other_site};
use tierce_rig::{ChildProcess, Machine, Programs, create_temp_dir};

use super::downtime::PostgresCluster;
use crate::testbed::Testbed;

/// `ttl`, `loop_wait` and `retry_timeout` in seconds.
pub(super) type PatroniTiming = [u32; 3];
pub(super) const DEFAULT_TIMING: PatroniTiming = [30, 10, 10];
/// The lowest values that Patroni's manual allows.
pub(super) const MIN_TIMING: PatroniTiming = [20, 1, 3];

pub(super) struct PatroniCluster {
    // Field order is drop order: processes, then machines, then the network and the files.
    processes: Vec<ChildProcess>,
    machines: Vec<Machine>,
    net: VirtualNetwork,
    dir: TempDir,
}

impl PatroniCluster {
    pub(super) fn is_installed() -> bool {
        ["/usr/bin/patroni", "/usr/bin/etcd"].iter().all(|program| Path::new(program).exists())
    }

    pub(super) fn start(testbed: &Testbed, timing: PatroniTiming) -> anyhow::Result<Self> {
        let net = VirtualNetwork::new(
            3,
            &LinkRule::with_delay(testbed.host_info.link_delay),
            testbed.seed,
        )?;
        let (tool, dir) = (Programs::locate()?.rig_tool_path()?, create_temp_dir("patroni-")?);
        fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
        let machines = (0..3).map(|n| Machine::new(MEMBER_NAMES[n], &tool, net.namespace(n)));
        let machines = machines.collect::<Result<_, _>>()?;
        let mut peer = Self { processes: Vec::new(), machines, net, dir };
        for site in 0..ARBITRATOR {
            fs::write(
                peer.member_file_path(site, "yml"),
                peer.build_config(site, timing)?.to_string(),
            )?;
        }
        (0..3).try_for_each(|member| peer.power_on(member))?;
        Ok(peer)
    }

    fn member_file_path(&self, member: usize, extension: &str) -> PathBuf {
        self.dir.path().join(MEMBER_NAMES[member]).with_extension(extension)
    }

    fn build_config(&self, site: usize, timing: PatroniTiming) -> anyhow::Result<Value> {
        let [ttl, loop_wait, retry_timeout] = timing;
        let versions = fs::read_dir("/usr/lib/postgresql")?.flatten().map(|entry| entry.path());
        let programs = versions.max().context("PostgreSQL is not installed")?.join("bin");
        let address = VirtualNetwork::address(site);
        let hosts = [0, 1, 2].map(|member| format!("{}:2379", VirtualNetwork::address(member)));
        Ok(json!({
            "scope": "bench",
            "name": MEMBER_NAMES[site],
            "restapi": { "listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008") },
            "etcd3": { "hosts": hosts },
            "bootstrap": {
                "dcs": {
                    "ttl": ttl, "loop_wait": loop_wait, "retry_timeout": retry_timeout,
                    "postgresql": { "use_pg_rewind": true },
                },
                "initdb": ["no-sync"],
            },
            "postgresql": {
                "listen": "0.0.0.0:5432",
                "connect_address": format!("{address}:5432"),
                "data_dir": self.member_file_path(site, "data"),
                "pgpass": self.member_file_path(site, "pgpass"),
                "bin_dir": programs,
                "authentication": {
                    "superuser": { "username": "postgres", "password": "sesame" },
                    "replication": { "username": "copier", "password": "sesame" },
                },
                "pg_hba": ["local all all trust", "host all,replication all all scram-sha-256"],
                "parameters": { "unix_socket_directories": "@pg", "shared_buffers": "16MB" },
            },
        }))
    }

    /// Sends a POST if `body` is given, and a GET otherwise.
    fn call_rest_api(
        &self,
        site: usize,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-m", "60", "--noproxy", "*", &format!("127.0.0.1:8008/{path}")]);
        curl.args(body.into_iter().flat_map(|body| ["-d".to_owned(), body.to_string()]));
        Ok(self.machines[site].run(curl)?.stdout)
    }
}

impl PostgresCluster for PatroniCluster {
    fn net(&self) -> &VirtualNetwork {
        &self.net
    }

    fn healthy_primary(&mut self) -> Option<usize> {
        let cluster: Value =
            serde_json::from_slice(&self.call_rest_api(0, "cluster", None).ok()?).ok()?;
        let members = cluster["members"].as_array()?;
        let is_running = |m: &&Value| m["state"] == "running" || m["state"] == "streaming";
        let leader = members.iter().find(|member| member["role"] == "leader")?;
        let both_running = members.iter().filter(is_running).count() == 2;
        MEMBER_NAMES.iter().position(|name| both_running && leader["name"] == *name)
    }

    fn power_off(&mut self, site: usize) {
        self.net.isolate(site);
        self.machines[site].power_off();
    }

    fn power_on(&mut self, member: usize) -> anyhow::Result<()> {
        self.machines[member].power_on()?;
        self.net.end_isolation(member);
        let url = |member, port| format!("http://{}:{port}", VirtualNetwork::address(member));
        let initial_cluster =
            [0, 1, 2].map(|n| format!("{}={}", MEMBER_NAMES[n], url(n, 2380))).join(",");
        let mut etcd = Command::new("etcd");
        etcd.env_clear().args([
            "--name",
            MEMBER_NAMES[member],
            "--initial-cluster",
            &initial_cluster,
        ]);
        etcd.arg("--data-dir").arg(self.member_file_path(member, "etcd"));
        etcd.args(["--listen-peer-urls", &url(member, 2380)]);
        etcd.args(["--initial-advertise-peer-urls", &url(member, 2380)]);
        etcd.args(["--listen-client-urls", &url(member, 2379)]);
        etcd.args(["--advertise-client-urls", &url(member, 2379)]);
        let machine = &self.machines[member];
        self.processes.push(machine.start_process(
            "etcd",
            etcd,
            &self.member_file_path(member, "etcd.log"),
        )?);
        if member != ARBITRATOR {
            let mut patroni = Command::new("setpriv");
            patroni.env_clear().env("PATH", "/usr/bin:/bin");
            patroni.args(["--reuid", "postgres", "--regid", "postgres", "--init-groups"]);
            patroni.arg("patroni").arg(self.member_file_path(member, "yml"));
            self.processes.push(machine.start_process(
                "patroni",
                patroni,
                &self.member_file_path(member, "log"),
            )?);
        }
        Ok(())
    }

    fn switch_over_to(&self, site: usize) -> anyhow::Result<()> {
        let body =
            json!({ "leader": MEMBER_NAMES[other_site(site)], "candidate": MEMBER_NAMES[site] });
        self.call_rest_api(other_site(site), "switchover", Some(&body)).map(drop)
    }

    fn diagnostics(&self) -> String {
        let mut tail = Command::new("tail");
        let out = tail
            .args(["-n", "30"])
            .args([0, 1].map(|site| self.member_file_path(site, "log")))
            .output();
        out.map(|out| String::from_utf8_lossy(&out.stdout).into_owned()).unwrap_or_default()
    }
}
