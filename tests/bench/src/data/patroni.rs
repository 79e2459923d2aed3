//! The peer: one Patroni cluster with a member at each site, and etcd at all three places.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tierce_rig::net::{Net, Rule};
use tierce_rig::tierce::{NAMES, THIRD, other};
use tierce_rig::{Machine, Proc, Programs, directory};

use super::times::Product;
use crate::ground::Ground;

/// `ttl`, `loop_wait` and `retry_timeout` in seconds.
pub(super) type Timing = [u32; 3];
pub(super) const DEFAULTS: Timing = [30, 10, 10];
/// The least values that its manual allows.
pub(super) const SMALLEST: Timing = [20, 1, 3];

/// See the module.
pub(super) struct Patroni {
    // Processes end before machines, machines before the network and the files.
    processes: Vec<Proc>,
    machines: Vec<Machine>,
    net: Net,
    folder: TempDir,
}

impl Patroni {
    pub(super) fn installed() -> bool {
        ["/usr/bin/patroni", "/usr/bin/etcd"].iter().all(|program| Path::new(program).exists())
    }

    pub(super) fn start(ground: &Ground, timing: Timing) -> anyhow::Result<Self> {
        let net = Net::new(3, &Rule::delayed(ground.facts.delay), ground.seed)?;
        let (tool, folder) = (Programs::folder()?.tool()?, directory("patroni-")?);
        fs::set_permissions(&folder, Permissions::from_mode(0o777))?;
        let machines = (0..3).map(|n| Machine::new(NAMES[n], &tool, net.space(n)));
        let machines = machines.collect::<Result<_, _>>()?;
        let mut peer = Self { processes: Vec::new(), machines, net, folder };
        for site in 0..THIRD {
            fs::write(peer.path(site, "yml"), peer.file(site, timing)?.to_string())?;
        }
        (0..3).try_for_each(|place| peer.power_on(place))?;
        Ok(peer)
    }

    fn path(&self, place: usize, extension: &str) -> PathBuf {
        self.folder.path().join(NAMES[place]).with_extension(extension)
    }

    fn file(&self, site: usize, timing: Timing) -> anyhow::Result<Value> {
        let [ttl, loop_wait, retry_timeout] = timing;
        let versions = fs::read_dir("/usr/lib/postgresql")?.flatten().map(|entry| entry.path());
        let programs = versions.max().context("PostgreSQL is not installed")?.join("bin");
        let address = Net::address(site);
        let hosts = [0, 1, 2].map(|place| format!("{}:2379", Net::address(place)));
        Ok(json!({
            "scope": "bench",
            "name": NAMES[site],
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
                "data_dir": self.path(site, "data"),
                "pgpass": self.path(site, "pgpass"),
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

    /// Asks the REST interface of a site.
    fn rest(&self, site: usize, path: &str, body: Option<&Value>) -> anyhow::Result<Vec<u8>> {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-m", "60", "--noproxy", "*", &format!("127.0.0.1:8008/{path}")]);
        curl.args(body.into_iter().flat_map(|body| ["-d".to_owned(), body.to_string()]));
        Ok(self.machines[site].run(curl)?.stdout)
    }
}

impl Product for Patroni {
    fn net(&self) -> &Net {
        &self.net
    }

    fn primary(&mut self) -> Option<usize> {
        let cluster: Value = serde_json::from_slice(&self.rest(0, "cluster", None).ok()?).ok()?;
        let members = cluster["members"].as_array()?;
        let runs = |m: &&Value| m["state"] == "running" || m["state"] == "streaming";
        let leader = members.iter().find(|member| member["role"] == "leader")?;
        let whole = members.iter().filter(runs).count() == 2;
        NAMES.iter().position(|name| whole && leader["name"] == *name)
    }

    fn power_off(&mut self, site: usize) {
        self.net.isolate(site);
        self.machines[site].power_off();
    }

    fn power_on(&mut self, place: usize) -> anyhow::Result<()> {
        self.machines[place].power_on()?;
        self.net.rejoin(place);
        let url = |place, port| format!("http://{}:{port}", Net::address(place));
        let all = [0, 1, 2].map(|n| format!("{}={}", NAMES[n], url(n, 2380))).join(",");
        let mut etcd = Command::new("etcd");
        etcd.env_clear().args(["--name", NAMES[place], "--initial-cluster", &all]);
        etcd.arg("--data-dir").arg(self.path(place, "etcd"));
        etcd.args(["--listen-peer-urls", &url(place, 2380)]);
        etcd.args(["--initial-advertise-peer-urls", &url(place, 2380)]);
        etcd.args(["--listen-client-urls", &url(place, 2379)]);
        etcd.args(["--advertise-client-urls", &url(place, 2379)]);
        let machine = &self.machines[place];
        self.processes.push(machine.start("etcd", etcd, &self.path(place, "etcd.log"))?);
        if place != THIRD {
            let mut patroni = Command::new("setpriv");
            patroni.env_clear().env("PATH", "/usr/bin:/bin");
            patroni.args(["--reuid", "postgres", "--regid", "postgres", "--init-groups"]);
            patroni.arg("patroni").arg(self.path(place, "yml"));
            self.processes.push(machine.start("patroni", patroni, &self.path(place, "log"))?);
        }
        Ok(())
    }

    fn move_to(&self, site: usize) -> anyhow::Result<()> {
        let body = json!({ "leader": NAMES[other(site)], "candidate": NAMES[site] });
        self.rest(other(site), "switchover", Some(&body)).map(drop)
    }

    fn story(&self) -> String {
        let mut tail = Command::new("tail");
        let out = tail.args(["-n", "30"]).args([0, 1].map(|site| self.path(site, "log"))).output();
        out.map(|out| String::from_utf8_lossy(&out.stdout).into_owned()).unwrap_or_default()
    }
}
