//! Starts today's daemons on the folders that a release's daemons have left.
//!
//! Paris is a site with one node, rome is a single machine, and zurich is the arbitrator.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Pid, geteuid};
use serde_json::Value;
use tempfile::TempDir;
use tierce_api::control::{StatusView, TicketView};
use tierce_cluster::settings::NodeSettings;
use tierce_link::join::Invitation;
use tierce_rig::ChildProcess;
use tierce_tests::golden::{self, ADVICE};
use tierce_tests::wait::{Observation, Wait, ok_if};

use super::{REPOSITORY, assert_contains, assert_json_survives};
use crate::loopback::{WAIT_TIMEOUT, path_str};
use crate::support::{CommandOutput, run_program, workspace_program_path};

struct ReleasedCluster {
    daemons: Vec<ChildProcess>,
    dir: TempDir,
}

impl ReleasedCluster {
    fn unpack(archive: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        assert!(tar.arg("-xmzf").arg(archive).current_dir(&dir).status().unwrap().success());
        Self { daemons: Vec::new(), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    fn released_json(&self, name: &str) -> Value {
        serde_json::from_str(&self.read(&format!("output/{name}"))).unwrap()
    }

    fn start(&mut self) {
        let mut arbitrator = Command::new(workspace_program_path("tierce-arbitrator"));
        arbitrator.args(["run", "--listen", "127.57.0.3:19930", "--data"]).arg(self.path("zurich"));
        arbitrator.args(geteuid().is_root().then_some("--user=root"));
        self.daemons.push(ChildProcess::spawn(&mut arbitrator, &self.path("zurich.log")).unwrap());
        for site in ["paris", "rome"] {
            let (config, log) = (self.path(site).join("agent.toml"), format!("{site}.log"));
            // An old agent runs this command of the new program before it restarts.
            run_program("tierce-agent", &["check-start", "--config", path_str(&config)])
                .assert_success();
            let mut agent = Command::new(workspace_program_path("tierce-agent"));
            agent.args(["run", "--config"]).arg(config);
            self.daemons.push(ChildProcess::spawn(&mut agent, &self.path(&log)).unwrap());
        }
    }

    fn run(&self, site: &str, line: &str) -> CommandOutput {
        let mut tierce = Command::new(env!("CARGO_BIN_EXE_tierce"));
        tierce.env("TIERCE_CONFIG", self.path(site).join("agent.toml")).args(line.split(' '));
        CommandOutput::from_output(&tierce.output().unwrap(), &[line])
    }

    fn wait_for<O: Observation>(&self, goal: &str, poll: impl FnMut() -> O) -> O::Value {
        let logs = || ["paris.log", "rome.log", "zurich.log"].map(|log| self.read(log)).join("\n");
        Wait::new(goal, WAIT_TIMEOUT)
            .with_interval(Duration::from_millis(300))
            .with_diagnostics(logs)
            .until(poll)
    }

    fn run_until_success(&self, site: &str, line: &str) -> CommandOutput {
        self.wait_for(line, || {
            ok_if(self.run(site, line), |o| o.exit_code == 0).map_err(|o| o.stderr)
        })
    }
}

impl Drop for ReleasedCluster {
    fn drop(&mut self) {
        self.daemons.clear();
        // The node outlives its agent by design.
        let socket = UnixStream::connect(self.path("paris/data/site.sock"));
        if let Ok(Ok(node)) = socket.map(|socket| getsockopt(&socket, PeerCredentials)) {
            let _ = kill(Pid::from_raw(node.pid()), Signal::SIGKILL);
        }
    }
}

fn record_cluster(archive: &Path) {
    let mut script = Command::new(format!("{REPOSITORY}/tests/golden/record-cluster.sh"));
    assert!(script.arg(workspace_program_path("")).arg(archive).status().unwrap().success());
}

#[test]
fn daemons_continue_with_the_folders_of_a_release() {
    for archive in golden::paths("cluster.tar.gz", record_cluster) {
        let mut cluster = ReleasedCluster::unpack(&archive);
        let invitation: Invitation = cluster.read("output/invitation").parse().expect(ADVICE);
        assert_eq!(invitation.0.addresses, ["127.57.0.1:19930"]);
        let [status, mut ticket, mut history] =
            ["status.json", "ticket.json", "history.json"].map(|name| cluster.released_json(name));
        assert_json_survives::<StatusView>(&status.to_string(), "status");
        // The command adds this key to the view.
        ticket.as_object_mut().unwrap().remove("apiVersion");
        assert_json_survives::<TicketView>(&ticket.to_string(), "tickets show");
        toml::from_str::<NodeSettings>(&cluster.read("paris/data/node.toml")).expect(ADVICE);

        cluster.start();
        for site in ["paris", "rome"] {
            cluster.wait_for("the site has the old ledger, and all members vote", || {
                let output = cluster.run(site, "-o json status --linear").stdout;
                let current: Value = serde_json::from_str(&output).unwrap_or_default();
                let members = current["members"].as_array().into_iter().flatten();
                let voters = members.filter(|member| member["promise_left_ms"].as_u64() > Some(0));
                ok_if(output, |_| {
                    voters.clone().count() == 3 && current["cluster"] == status["cluster"]
                })
            });
        }
        let nodes = cluster.run_until_success("paris", "cib show --section nodes").stdout;
        assert_eq!(nodes, cluster.read("output/nodes.xml"), "{ADVICE}");

        // Sentences may change.
        for row in history["decisions"].as_array_mut().unwrap() {
            row.as_object_mut().unwrap().remove("what");
        }
        let current = cluster.run_until_success("paris", "-o json tickets history web");
        assert_contains(&current.parse_json(), &history, "history");
        // The agent would set an unreadable history aside, and rebuild it from the journal.
        for entry in fs::read_dir(cluster.path("paris/data/index")).unwrap() {
            assert!(!entry.unwrap().file_name().to_string_lossy().contains("damaged"), "{ADVICE}");
        }

        cluster.run_until_success("paris", "--yes tickets grant web --to rome");
        let granted = cluster.run_until_success("paris", "-o json tickets show web").parse_json();
        assert!(granted["term"].as_u64().unwrap() > ticket["term"].as_u64().unwrap(), "{granted}");
    }
}
