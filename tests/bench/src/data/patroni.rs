//! A peer: one Patroni cluster with a member at each site, and etcd at all three locations.

use std::process::Command;

use serde_json::{Value, json};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, other_site};

use super::downtime::DatabaseCluster as _;
use super::peer::{PeerCluster, PeerProduct};
use super::store::packaged_postgres_programs;
use super::workload::Settings;

/// `ttl`, `loop_wait` and `retry_timeout` in seconds.
pub(super) type PatroniTiming = [u32; 3];
pub(super) const DEFAULT_TIMING: PatroniTiming = [30, 10, 10];
/// The lowest values that Patroni's manual allows.
pub(super) const MIN_TIMING: PatroniTiming = [20, 1, 3];

pub(super) struct Patroni {
    pub(super) timing: PatroniTiming,
    pub(super) settings: Settings,
}

impl Patroni {
    fn build_config(&self, cluster: &PeerCluster, site: usize) -> anyhow::Result<Value> {
        let [ttl, loop_wait, retry_timeout] = self.timing;
        let programs = packaged_postgres_programs()?;
        let mut shared =
            json!({ "use_pg_rewind": true, "parameters": { "shared_buffers": "16MB" } });
        for (name, value) in &self.settings {
            let section = if *name == "restore_command" { "recovery_conf" } else { "parameters" };
            shared[section][*name] = json!(value);
        }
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
                    "postgresql": shared,
                },
                "initdb": ["no-sync"],
            },
            "postgresql": {
                "listen": "0.0.0.0:5432",
                "connect_address": format!("{address}:5432"),
                "data_dir": cluster.data_dir(site),
                "pgpass": cluster.member_file_path(site, "pgpass"),
                "bin_dir": programs,
                "authentication": {
                    "superuser": { "username": "postgres", "password": "sesame" },
                    "replication": { "username": "copier", "password": "sesame" },
                },
                "pg_hba": ["local all all trust", "host all,replication all all scram-sha-256"],
                "parameters": { "unix_socket_directories": "@pg" },
            },
        }))
    }

    /// Sends a POST if `body` is given, and a GET otherwise.
    fn call_rest_api(
        cluster: &PeerCluster,
        site: usize,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-m", "60", "--noproxy", "*", &format!("127.0.0.1:8008/{path}")]);
        curl.args(body.into_iter().flat_map(|body| ["-d".to_owned(), body.to_string()]));
        Ok(cluster.machine(site).run(curl)?.stdout)
    }
}

impl PeerProduct for Patroni {
    fn healthy_primary(&self, cluster: &PeerCluster) -> Option<usize> {
        let cluster: Value =
            serde_json::from_slice(&Self::call_rest_api(cluster, 0, "cluster", None).ok()?).ok()?;
        let members = cluster["members"].as_array()?;
        let is_running = |m: &&Value| m["state"] == "running" || m["state"] == "streaming";
        let leader = members.iter().find(|member| member["role"] == "leader")?;
        let both_running = members.iter().filter(is_running).count() == 2;
        MEMBER_NAMES.iter().position(|name| both_running && leader["name"] == *name)
    }

    fn daemons(
        &self,
        cluster: &PeerCluster,
        member: usize,
    ) -> anyhow::Result<Vec<(&'static str, Command)>> {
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
        etcd.arg("--data-dir").arg(cluster.member_file_path(member, "etcd"));
        etcd.args(["--listen-peer-urls", &url(member, 2380)]);
        etcd.args(["--initial-advertise-peer-urls", &url(member, 2380)]);
        etcd.args(["--listen-client-urls", &url(member, 2379)]);
        etcd.args(["--advertise-client-urls", &url(member, 2379)]);
        let mut daemons = vec![("etcd.log", etcd)];
        if member != ARBITRATOR {
            let mut patroni = Command::new("setpriv");
            patroni.env_clear().env("PATH", "/usr/bin:/bin");
            patroni.args(["--reuid", "postgres", "--regid", "postgres", "--init-groups"]);
            let config = cluster.member_file_path(member, "yml");
            std::fs::write(&config, self.build_config(cluster, member)?.to_string())?;
            patroni.arg("patroni").arg(config);
            daemons.push(("log", patroni));
        }
        Ok(daemons)
    }

    fn switch_over_to(&self, cluster: &PeerCluster, site: usize) -> anyhow::Result<()> {
        let body =
            json!({ "leader": MEMBER_NAMES[other_site(site)], "candidate": MEMBER_NAMES[site] });
        Self::call_rest_api(cluster, other_site(site), "switchover", Some(&body)).map(drop)
    }
}
