//! Two sites and an arbitrator on loopback.

use std::fmt::Write as _;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::support::{Run, tierce, tierce_at};

pub(crate) const PATIENCE: Duration = Duration::from_mins(1);
const SITES: [&str; 2] = ["paris", "rome"];

/// A daemon that ends with the test.
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Sends it a signal, by name.
    pub(crate) fn signal(&self, signal: &str) {
        let kill = format!("kill -{signal} {}", self.0.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    fn start(args: &[&str], log: &Path) -> Self {
        let log = std::fs::File::create(log).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tierce"))
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self(child)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The cluster; its daemons end with it.
pub(crate) struct Cluster {
    /// Of paris, rome and zurich.
    pub(crate) ports: [u16; 3],
    /// Control sockets.
    pub(crate) paris: PathBuf,
    pub(crate) rome: PathBuf,
    /// Paris and rome.
    pub(crate) sites: [Option<Daemon>; 2],
    pub(crate) arbitrator: Option<Daemon>,
    /// The last to go.
    dir: TempDir,
}

impl Cluster {
    /// Forms it, with these lines on tickets in both files; `{site}` and `{dir}` are filled in.
    /// `prepare` puts into the directory what they need.
    pub(crate) fn form(tickets: &str, prepare: impl FnOnce(&Path)) -> Self {
        let cluster = Self::of(3, tickets, prepare);
        until("the cluster", || tierce_at(&cluster.paris, &["status", "--linear"]));
        // Two members are a majority, so paris may not have reached the third one yet.
        let begun = Instant::now();
        let is_reached = |m: &serde_json::Value| m["name"] == "paris" || m["connected"] == true;
        while !cluster.json(&["status"])["members"].as_array().unwrap().iter().all(is_reached) {
            assert!(begun.elapsed() < PATIENCE, "paris does not reach every member");
            std::thread::sleep(Duration::from_millis(100));
        }
        cluster
    }

    /// The same with the first `members` of paris, rome and zurich.
    pub(crate) fn of(members: usize, tickets: &str, prepare: impl FnOnce(&Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path());
        let at = |name: &str| dir.path().join(name);
        let ca = at("ca");
        tierce(&["pki", "init", "--tenant", "shop", "--dir", text(&ca)]).ok();
        for (role, name, to) in [
            ("site", "paris", "paris/pki"),
            ("site", "rome", "rome/pki"),
            ("arbitrator", "zurich", "zm"),
        ] {
            let to = at(to);
            let args = ["--role", role, "--name", name, "--dir", text(&to)];
            tierce(&[&["pki", "issue", "--ca", text(&ca)][..], &args].concat()).ok();
        }
        // Free at this moment, and too short a time for another to draw the same three.
        let held = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let ports = held.each_ref().map(|s| s.local_addr().unwrap().port());
        drop(held);
        let (z, zm) = (at("z"), at("zm"));
        let add = ["arbitrator", "tenant", "add", "shop", "--data", text(&z)];
        tierce(&[&add[..], &["--member-dir", text(&zm)]].concat()).ok();
        let (paris, rome) = (at("paris/control.sock"), at("rome/control.sock"));
        let mut cluster = Self { ports, paris, rome, sites: [None, None], arbitrator: None, dir };
        for (n, name) in SITES.into_iter().enumerate().take(members) {
            site(cluster.dir.path(), name, &ports[..members], tickets);
            cluster.start_site(n);
        }
        if members == 3 {
            cluster.start_arbitrator();
        }
        until("the ticket", || tierce_at(&cluster.paris, &["tickets", "show", "web"]));
        cluster
    }

    pub(crate) fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn start_site(&mut self, n: usize) {
        let [file, log] = ["toml", "log"].map(|end| self.at(&format!("{}.{end}", SITES[n])));
        self.sites[n] = Some(Daemon::start(&["agent", "run", "--config", text(&file)], &log));
    }

    pub(crate) fn start_arbitrator(&mut self) {
        let (z, log) = (self.at("z"), self.at("z.log"));
        let listen = format!("127.0.0.1:{}", self.ports[2]);
        let run = ["arbitrator", "run", "--data", text(&z), "--listen", &listen, "--user", "root"];
        let words = if is_root() { &run[..] } else { &run[..6] };
        self.arbitrator = Some(Daemon::start(words, &log));
    }

    /// What paris says.
    pub(crate) fn json(&self, args: &[&str]) -> serde_json::Value {
        tierce_at(&self.paris, &[&["-o", "json"], args].concat()).ok().json()
    }
}

/// A file for a site. There is no guard: the words are tested here.
fn site(dir: &Path, name: &str, ports: &[u16], tickets: &str) -> PathBuf {
    let port = if name == "paris" { ports[0] } else { ports[1] };
    let root = dir.display();
    let mut file = format!(
        "tenant = \"shop\"\nsite = \"{name}\"\ndata = \"{root}/{name}\"\nca = \"{root}/ca\"\n\
         listen = \"127.0.0.1:{port}\"\nprofile = \"metro-fast\"\nrecorder = \"{root}/rec\"\n\
         ocf-root = \"{root}/ocf\"\nguard = {{ last-resort = \"off\" }}\n"
    );
    for (port, member) in ports.iter().zip(["paris", "rome", "zurich"]) {
        let role = if member == "zurich" { "arbitrator" } else { "site" };
        let _ = write!(
            file,
            "[[member]]\nname = \"{member}\"\nrole = \"{role}\"\n\
             addresses = [\"127.0.0.1:{port}\"]\n"
        );
    }
    file += &tickets.replace("{site}", name).replace("{dir}", &root.to_string());
    let path = dir.join(format!("{name}.toml"));
    std::fs::write(&path, file).unwrap();
    path
}

/// Runs it until it ends with zero.
pub(crate) fn until(what: &str, mut run: impl FnMut() -> Run) -> Run {
    let begun = Instant::now();
    loop {
        let run = run();
        if run.code == 0 {
            return run;
        }
        assert!(begun.elapsed() < PATIENCE, "{what} did not come: {run:#?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|m| std::os::unix::fs::MetadataExt::uid(&m) == 0)
}
