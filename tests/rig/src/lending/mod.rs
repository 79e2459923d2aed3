//! Two sites that lend the ticket `billing`, and unprivileged borrowers that run a witness.

mod fault;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tierce_api::control::{CommandSuccess, ControlOp, ErrorView, TicketView};
use tierce_api::query::{ControlCall, GetTicket, IssueCredential};

pub use self::fault::BorrowerFault;
use crate::error::{Result, RigError};
use crate::files::{create_temp_dir, log_tail};
use crate::limits::CLUSTER_FORMATION_TIMEOUT;
use crate::sites::{MultiNodeOptions, MultiNodeRig};
use crate::tierce::{ARBITRATOR, LeasePreset, MEMBER_NAMES, TwoSiteOptions, TwoSiteRig};
use crate::{ChildProcess, Machine, MonoTime, Programs, Witness, WitnessRun, poll_until};

pub const TICKET: &str = "billing";
pub const API_PORT: u16 = 9935;
/// etcd raises a shorter one to this.
const ETCD_LEASE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum Cluster {
    /// Each borrower runs on the machine of its site.
    Machines(Box<TwoSiteRig>),
    /// The borrowers run on the arbitrator's machine, which no site can fence.
    Nodes(Box<MultiNodeRig>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Ends on SIGTERM.
    Plain,
    /// Forks twice, leaves its session, and ignores SIGTERM.
    Daemon,
    /// The same, below a wrapper that is the first process of a container and has no namespace.
    DaemonInContainer { is_group_only: bool },
}

#[derive(Debug)]
pub struct Borrower {
    pub site: usize,
    pub witness: Witness,
    workload: Workload,
    process: ChildProcess,
}

impl Borrower {
    /// Returns the wrapper and its descendants, parents first.
    pub fn processes(&self) -> Vec<Pid> {
        let (mut found, mut next) = (vec![self.process.pid()], 0);
        while let Some(pid) = found.get(next) {
            for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
                let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
                found.extend(children.split_whitespace().flat_map(str::parse).map(Pid::from_raw));
            }
            next += 1;
        }
        found
    }
}

fn signal_all(processes: &[Pid], signal: Signal) {
    for pid in processes {
        let _ = kill(*pid, signal); // it may have ended
    }
}

#[derive(Debug)]
pub struct LendingRig {
    pub borrowers: Vec<Borrower>,
    /// If it runs, `etcdctl lock` takes the place of `tierce run`.
    etcd: Option<ChildProcess>,
    pub cluster: Cluster,
    /// How long a lock may outlast its owner.
    pub lease_duration: Duration,
    dir: TempDir,
}

/// `lend` is the inline table of that key.
fn ticket_toml(lend: &str) -> String {
    format!("\n[[ticket]]\nname = '{TICKET}'\nmode = 'auto'\none-move-per = '0s'\nlend = {lend}\n")
}

impl LendingRig {
    /// `resources` are further tables of the ticket. The ticket is not granted yet.
    pub fn with_machines(lease: LeasePreset, lend: &str, resources: &str) -> Result<Self> {
        let promise = lease.promise;
        let rig = TwoSiteRig::start(TwoSiteOptions {
            lease,
            witnessed_tickets: Vec::new(),
            extra_toml: ticket_toml(lend) + resources,
            api_port: Some(API_PORT),
            ..TwoSiteOptions::one_ticket(TICKET, 1)
        })?;
        Self::new(Cluster::Machines(Box::new(rig)), promise)
    }

    /// Has sites of three nodes, with the profile `lan`.
    pub fn with_nodes(lend: &str) -> Result<Self> {
        let rig = MultiNodeRig::start(&MultiNodeOptions {
            timing_profile: "lan".into(),
            uses_profile_token: true,
            extra_toml: ticket_toml(lend),
            api_port: Some(API_PORT),
            ..MultiNodeOptions::default()
        })?;
        for site in 0..2 {
            rig.configure_cib(site, "", "")?;
        }
        Self::new(Cluster::Nodes(Box::new(rig)), LeasePreset::LAN.promise)
    }

    fn new(cluster: Cluster, lease_duration: Duration) -> Result<Self> {
        let (programs, dir) = (Programs::locate()?, create_temp_dir("lending-")?);
        let io_error = || RigError::io("preparing the borrowers' folder");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).map_err(io_error())?;
        // Other users may have no access to the build's folder.
        for (program, name) in [("tierce-run", "tierce-run"), ("tierce-rig-tool", "witness")] {
            fs::copy(programs.path(program)?, dir.path().join(name)).map_err(io_error())?;
        }
        let rig = Self { borrowers: Vec::new(), etcd: None, cluster, lease_duration, dir };
        let request = IssueCredential { name: TICKET.into(), credential: None };
        for site in 0..2 {
            let credential = rig.wait("a credential", |rig| rig.call(site, &request)?.ok())?;
            let text = serde_json::to_vec(&credential).unwrap_or_default();
            fs::write(rig.credential_path(site), text).map_err(io_error())?;
        }
        Ok(rig)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn credential_path(&self, site: usize) -> PathBuf {
        self.path(&format!("{}.credential", MEMBER_NAMES[site]))
    }

    /// The machine on which the borrowers of `site` run.
    pub fn machine(&self, site: usize) -> &Machine {
        match &self.cluster {
            Cluster::Machines(rig) => rig.machine(site),
            Cluster::Nodes(rig) => rig.arbitrator().1,
        }
    }

    /// Returns `None` if no agent of the site answers.
    pub fn call<C: ControlCall + Clone>(
        &self,
        site: usize,
        request: &C,
    ) -> Option<std::result::Result<C::Response, ErrorView>> {
        match &self.cluster {
            Cluster::Machines(rig) => rig.call_agent(site, request).ok(),
            Cluster::Nodes(rig) => rig.call_agent(rig.find_active_agent(site)?.0, request),
        }
    }

    pub fn ticket(&self, site: usize) -> Option<TicketView> {
        self.call(site, &GetTicket { name: TICKET.into() })?.ok()
    }

    /// Repeats the request until the site is fit for it. A refusal changes nothing.
    pub fn grant(&self, site: usize) -> Result<()> {
        let (name, to) = (TICKET.to_owned(), MEMBER_NAMES[site].to_owned());
        let request = ControlOp::Grant { name, to: to.clone(), wait_ms: 20_000 };
        let is_granted = |rig: &Self| rig.ticket(site).is_some_and(|t| t.site == Some(to.clone()));
        self.wait("the grant", |rig| {
            (is_granted(rig) || rig.call(site, &request)?.is_ok()).then_some(())
        })
    }

    /// Sends the request to `site`, and waits until the service runs there, for at most `wait`.
    pub fn move_to(
        &self,
        site: usize,
        wait: Duration,
    ) -> Option<std::result::Result<CommandSuccess, ErrorView>> {
        let (name, to) = (TICKET.to_owned(), MEMBER_NAMES[site].to_owned());
        let wait_ms = wait.as_millis() as u64;
        self.call(site, &ControlOp::Move { name, to, note: String::new(), wait_ms })
    }

    /// Returns `tierce-run` with the site's credential, as the user nobody. Add `--` and a command.
    pub fn run_command(&self, site: usize) -> Command {
        let mut command = unprivileged(&self.path("tierce-run"));
        command.arg(TICKET).arg("--credential").arg(self.credential_path(site));
        command
    }

    pub fn add_borrower(&mut self, site: usize, workload: Workload) -> Result<()> {
        let witness = Witness::new(self.path(&format!("{}.witness", self.borrowers.len())));
        let process = self.spawn_borrower(site, workload, &witness)?;
        self.borrowers.push(Borrower { site, witness, workload, process });
        Ok(())
    }

    fn spawn_borrower(
        &self,
        site: usize,
        workload: Workload,
        witness: &Witness,
    ) -> Result<ChildProcess> {
        let mut command = self.run_command(site);
        if self.etcd.is_some() {
            command = unprivileged(Path::new("etcdctl"));
            let ttl = format!("--ttl={}", ETCD_LEASE.as_secs());
            command.args(["--endpoints", &etcd_url(), "lock", &ttl, TICKET]);
        }
        if let Workload::DaemonInContainer { is_group_only } = workload {
            command.args(is_group_only.then_some("--group-only"));
            let wrapper = std::mem::replace(&mut command, Command::new("unshare"));
            command.args(["--pid", "--fork", "--mount-proc"]).arg(wrapper.get_program());
            // A capability keeps the wrapper from making a user namespace.
            command.args(["--inh-caps=+net_bind_service", "--ambient-caps=+net_bind_service"]);
            command.args(wrapper.get_args());
        }
        command.env("OCF_RESKEY_log", witness.log_path()).arg("--");
        match workload {
            Workload::Plain => command.arg(self.path("witness")).arg("serve"),
            Workload::Daemon | Workload::DaemonInContainer { .. } => command
                .args(["sh", "-c", "trap '' TERM; (setsid \"$0\" serve &); exec sleep infinity"])
                .arg(self.path("witness")),
        };
        self.machine(site).start_process("borrower", command, &self.path("borrowers.log"))
    }

    /// Starts each wrapper that has ended again, as a service manager would.
    pub fn restart_ended_borrowers(&mut self) -> Result<()> {
        for index in 0..self.borrowers.len() {
            if self.borrowers[index].process.exit_status().is_some() {
                let Borrower { site, workload, witness, .. } = &self.borrowers[index];
                self.borrowers[index].process = self.spawn_borrower(*site, *workload, witness)?;
            }
        }
        Ok(())
    }

    /// Lets all later borrowers use `etcdctl lock`, with a server on the arbitrator's machine.
    pub fn start_etcd(&mut self) -> Result<()> {
        let mut etcd = Command::new("etcd");
        etcd.args(["--listen-client-urls", &etcd_url(), "--advertise-client-urls", &etcd_url()]);
        etcd.arg("--data-dir").arg(self.path("etcd"));
        let log = self.path("etcd.log");
        self.etcd = Some(self.machine(ARBITRATOR).start_process("etcd", etcd, &log)?);
        self.lease_duration = ETCD_LEASE;
        Ok(())
    }

    /// Returns the index of a borrower whose command runs.
    pub fn running_borrower(&self) -> Option<usize> {
        self.borrowers.iter().position(|borrower| borrower.witness.is_running())
    }

    /// The runs of all borrowers, oldest first.
    pub fn runs(&self) -> Vec<WitnessRun> {
        let mut runs: Vec<_> =
            self.borrowers.iter().flat_map(|b| b.witness.run_history()).collect();
        runs.sort_by_key(|run| run.started_at);
        runs
    }

    /// The time after `from` in which two commands ran at once, at any sites.
    pub fn overlap_since(&self, from: MonoTime) -> Duration {
        let (mut covered_until, mut overlap) = (from, Duration::ZERO);
        for run in self.runs() {
            overlap += run.ended_at.min(covered_until).duration_since(run.started_at.max(from));
            covered_until = covered_until.max(run.ended_at);
        }
        overlap
    }

    /// The error has the logs.
    pub fn wait<T>(&self, condition: &str, mut poll: impl FnMut(&Self) -> Option<T>) -> Result<T> {
        poll_until(CLUSTER_FORMATION_TIMEOUT, || poll(self)).ok_or_else(|| RigError::TimedOut {
            condition: condition.to_owned(),
            timeout: CLUSTER_FORMATION_TIMEOUT,
            log_tails: self.log_tails(),
        })
    }

    pub fn log_tails(&self) -> String {
        let members = match &self.cluster {
            Cluster::Machines(rig) => rig.log_tails(),
            Cluster::Nodes(rig) => rig.log_tails(),
        };
        members + &log_tail(&self.path("borrowers.log"))
    }

    /// Disables the cleanup, and returns the folders of the borrowers and of the cluster.
    pub fn keep_files(&mut self) -> [PathBuf; 2] {
        self.dir.disable_cleanup(true);
        let cluster = match &mut self.cluster {
            Cluster::Machines(rig) => rig.keep_files(),
            Cluster::Nodes(rig) => rig.keep_files(),
        };
        [self.path(""), cluster]
    }
}

fn unprivileged(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(program);
    command
}

fn etcd_url() -> String {
    format!("http://{}:2379", crate::net::VirtualNetwork::address(ARBITRATOR))
}
