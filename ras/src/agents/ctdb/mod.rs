//! `ocf:tierce:ctdb`: runs clustered Samba, and stops a hung or partitioned node from serving
//! clients.

mod client;
mod config;
mod instance;
mod keeper;
mod process_set;
mod watchdog;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tierce_gate::Gate;
use tierce_lock::wire::{CTDB_HELPER_NAME, LockName};
use tierce_sys::process::ProgramRunner;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::ResourceAgent;
use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::files;
use crate::limits::{
    CTDB_HEALTH_POLL_INTERVAL, CTDB_MAX_DEAD_TIME, CTDB_MIN_DEAD_TIME, CTDB_POLL_INTERVAL,
    CTDB_SHUTDOWN_TIMEOUT,
};
use crate::metadata::{AgentMetadata, ParameterSpec, action_spec, monitor_spec};
use crate::process::spawn_background_action;
use client::{CURRENT_NODE, ControlOpcode, CtdbClient, RUNSTATE_STARTUP};
use instance::{
    AssignedAddress, CtdbInstance, boottime_now, find_assigned_addresses, find_program_in_path,
};

const METADATA: AgentMetadata = AgentMetadata {
    name: "ctdb",
    short_description: "Runs clustered Samba, with its lock on the quorum of the site",
    long_description: "\
It runs ctdbd and smbd on the nodes of a Tierce site. CTDB's cluster lock needs no shared file, \
and a leader that hangs loses it. The agent sets \"cluster lock\" and \"leader timeout\" in \
ctdb.conf, and KeepaliveInterval, KeepaliveLimit and RerecoveryTimeout in ctdb.tunables. It leaves \
all other settings alone.

Use it as a clone, with an rsc_ticket constraint if another site can take over. Disable the \
services ctdb and smbd, and CTDB's event script 50.samba.

When the node freezes: the kernel shuts the public addresses before CTDB gives them to another \
node. It does the same when ctdbd hangs, when the node is cut off, and when the ticket ends.",
    parameters: &[
        ParameterSpec::new(
            "config_dir",
            "CTDB's configuration",
            "The directory in which ctdbd was built to find ctdb.conf and public_addresses.",
        )
        .with_default("/etc/ctdb"),
        ParameterSpec::new(
            "socket",
            "CTDB's socket",
            "The socket on which ctdbd was built to listen.",
        )
        .with_default("/run/ctdb/ctdbd.socket"),
        ParameterSpec::new("smb_conf", "Samba's configuration", "It must set clustering = yes.")
            .with_default("/etc/samba/smb.conf"),
        ParameterSpec::new(
            "dead_time",
            "Time after which CTDB declares a silent node dead",
            "Whole seconds, the same on all nodes. A node that stalls for three quarters of this \
             time restarts its Samba. The default and minimum is twice the ring's token timeout, \
             and at least 2s.",
        ),
    ],
    actions: &[
        action_spec("start", 90),
        action_spec("stop", 20),
        monitor_spec(5, 0, None),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

/// CTDB's node flags, with their names, under which a node remains a cluster member but is assigned
/// no public address.
const FLAGS_DENYING_PUBLIC_ADDRESS: [(u32, &str); 4] =
    [(0x20, "STOPPED"), (8, "BANNED"), (4, "DISABLED"), (FLAG_UNHEALTHY, "UNHEALTHY")];
const FLAG_UNHEALTHY: u32 = 2;
/// STOPPED and BANNED. A node with either flag takes no part in recoveries.
const INACTIVE_NODE_FLAGS: u32 = 0x28;

pub(crate) struct CtdbAgent(CtdbInstance);

impl ResourceAgent for CtdbAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        let path = |name| {
            let path = Some(call.required_param::<PathBuf>(name, "a path")?)
                .filter(|value| value.is_absolute());
            path.ok_or_else(|| {
                ActionError::not_configured(format!("{name} must begin with /; correct it"))
            })
        };
        let dead_time = call.duration_param("dead_time")?;
        let is_valid = |value: Duration| {
            value.subsec_nanos() == 0 && (CTDB_MIN_DEAD_TIME..=CTDB_MAX_DEAD_TIME).contains(&value)
        };
        if !dead_time.is_none_or(is_valid) {
            return Err(ActionError::not_configured(format!(
                "dead_time takes whole seconds from {CTDB_MIN_DEAD_TIME:?} to \
                 {CTDB_MAX_DEAD_TIME:?}"
            )));
        }
        Ok(Self(CtdbInstance {
            lock_name: LockName::try_from(call.resource_name.clone())
                .map_err(|e| ActionError::not_configured(e.to_string()))?,
            config_dir: path("config_dir")?,
            ctdbd_socket_path: path("socket")?,
            smb_conf: path("smb_conf")?,
            configured_dead_time: dead_time,
        }))
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        if !is_keeper_running(call)? {
            self.check_prerequisites(call).await?;
            self.stop(call).await?;
            if let Some(AssignedAddress { interface, address, .. }) =
                find_assigned_addresses(&self.0.read_public_addresses()?)?.first()
            {
                let reason = format!(
                    "{interface} has the public address {address} already; remove it \
                     there, or from public_addresses"
                );
                return Err(ActionError::new(OcfCode::NotInstalled, reason));
            }
            let mut keeper = spawn_background_action(call, "keep")?;
            while !is_keeper_running(call)? && keeper.try_wait()?.is_none() {
                sleep(CTDB_POLL_INTERVAL).await;
            }
        }
        // Wait for `Running` instead of accepting `Degraded` at once, because CTDB flags every new
        // node as unhealthy until its first check.
        self.wait_for_health(call, |health| *health == Health::Running)
            .await
            .map(|_| Health::Running)
    }

    async fn stop(&self, call: &AgentCall) -> Result<()> {
        // Remove the addresses listed in `public_addresses` only if ctdbd is running. Otherwise,
        // another program may have assigned them. Addresses recorded in the `pool` state file are
        // removed in either case.
        let public_addresses = if self.is_ctdbd_listening().await {
            self.0.read_public_addresses().ok()
        } else {
            None
        };
        self.shut_down_ctdbd(call).await;
        self.0
            .kill_daemons_and_remove_addresses(
                call,
                public_addresses.unwrap_or_default(),
                call.deadline,
            )
            .await?;
        if self.is_ctdbd_listening().await {
            return Err(ActionError::generic(
                "a ctdbd that this agent did not start still runs; stop it",
            ));
        }
        files::remove_if_exists(&call.state_file_path("log"))
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        if is_keeper_running(call)?
            || call.state_file_path("log").exists()
            || call.state_file_path("pool").exists()
        {
            return self.wait_for_health(call, |_| true).await;
        }
        if self.is_ctdbd_listening().await {
            let reason = "ctdbd runs without this agent; disable the service ctdb".to_owned();
            // A probe must report the resource as running, so that a site without the ticket stops
            // it.
            return match call.monitor_interval {
                None => Ok(Health::Degraded { promoted: false, reason }),
                Some(_) => Err(ActionError::generic(reason)),
            };
        }
        Ok(Health::Stopped)
    }

    async fn check_prerequisites(&self, _: &AgentCall) -> Result<()> {
        let refuse = |reason: String| Err(ActionError::new(OcfCode::NotInstalled, reason));
        self.0.effective_dead_time().await?;
        for name in ["ctdbd", "smbd", "smbcontrol", "testparm", CTDB_HELPER_NAME] {
            find_program_in_path(name)?;
        }
        let dir = &self.0.config_dir;
        if !self.0.smb_conf.is_file() {
            return refuse(format!("{} is missing; set smb_conf", self.0.smb_conf.display()));
        }
        // Check that clustering is on, because each smbd would otherwise grant locks on the shared
        // files without asking the others. Only an explicit "No" is an error: testparm may give no
        // answer if the configuration is in the clustered registry, which needs a running ctdbd.
        let mut testparm = Command::new("testparm");
        testparm.args(["-s", "-l", "--parameter-name=clustering"]).arg(&self.0.smb_conf);
        if ProgramRunner::foreground(Duration::MAX).output(&mut testparm).await?.stdout.trim_ascii()
            == b"No"
        {
            let file = self.0.smb_conf.display();
            return refuse(format!("{file} must set clustering = yes; check it with testparm"));
        }
        if self.0.read_public_addresses()?.is_empty() {
            let dir = dir.display();
            return refuse(format!("{dir}/public_addresses names no address to guard; add one"));
        }
        if config::read_address_file(&dir.join("nodes"))?.is_empty() {
            return refuse(format!("{}/nodes names no node; list them there", dir.display()));
        }
        if !dir.join("events/legacy/10.interface.script").exists() {
            let command = "ctdb event script enable legacy 10.interface";
            return refuse(format!("CTDB would assign no public address; run: {command}"));
        }
        if dir.join("events/legacy/50.samba.script").exists() {
            let command = "ctdb event script disable legacy 50.samba";
            return refuse(format!("CTDB would start a second smbd; run: {command}"));
        }
        Ok(Gate::read_status().map(drop)?)
    }

    async fn run_background_process(&self, call: &AgentCall, _: Action) -> Result<()> {
        keeper::run_keeper(&self.0, call).await
    }
}

fn is_keeper_running(call: &AgentCall) -> Result<bool> {
    files::is_locked(&call.state_file_path("pid"))
}

impl CtdbAgent {
    async fn is_ctdbd_listening(&self) -> bool {
        CtdbClient::connect(&self.0.ctdbd_socket_path).await.is_ok()
    }

    async fn ping_smbd(&self) -> Result<bool> {
        let mut ping = Command::new("smbcontrol");
        ping.arg("--configfile").arg(&self.0.smb_conf).args(["--timeout=2", "smbd", "ping"]);
        Ok(ProgramRunner::foreground(Duration::MAX).output(&mut ping).await?.status.success())
    }

    /// Requests a graceful shutdown, and waits for at most half of the ticket's or the action's
    /// remaining time.
    async fn shut_down_ctdbd(&self, call: &AgentCall) {
        let Ok(mut ctdb) = CtdbClient::connect(&self.0.ctdbd_socket_path).await else { return };
        let remaining = match timeout(CTDB_POLL_INTERVAL, self.0.query_lock_status()).await {
            // Without a `pool` state file, this agent did not start ctdbd and cannot kill it
            // afterwards. So the ticket's deadline must not cut the graceful shutdown short.
            _ if !call.state_file_path("pool").exists() => Duration::MAX,
            Ok(Ok(lock_status)) => {
                lock_status.ticket_deadline.unwrap_or(Duration::MAX).saturating_sub(boottime_now())
            }
            _ => return,
        };
        let grace_period =
            CTDB_SHUTDOWN_TIMEOUT.min(remaining.min(call.deadline - Instant::now()) / 2);
        let shutdown = async {
            let _ = ctdb.call_local_control(ControlOpcode::Shutdown).await;
            while self.is_ctdbd_listening().await {
                sleep(CTDB_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(grace_period, shutdown).await;
    }

    /// Polls until the health satisfies `predicate`, ignoring failed checks, which are normal
    /// during an election or recovery. Returns the last result at the action's deadline, and fails
    /// at once if the keeper has exited.
    async fn wait_for_health(
        &self,
        call: &AgentCall,
        predicate: impl Fn(&Health) -> bool,
    ) -> Result<Health> {
        let mut last = Err(ActionError::generic("ctdbd does not answer; see its log"));
        let wait = async {
            while is_keeper_running(call)? {
                last = self.check_health().await;
                if last.as_ref().is_ok_and(&predicate) {
                    return Ok(());
                }
                sleep(CTDB_HEALTH_POLL_INTERVAL).await;
            }
            let reason = std::fs::read_to_string(call.state_file_path("log"));
            let reason = reason.as_deref().unwrap_or("its keeper hung or was killed");
            Err(ActionError::generic(format!("Samba has ended on this node: {reason}")))
        };
        timeout_at(call.deadline, wait).await.unwrap_or(Ok(()))?;
        last
    }

    async fn check_health(&self) -> Result<Health> {
        let fail = |reason: &str| Err(ActionError::generic(format!("{reason}; see ctdb status")));
        let Ok(mut ctdb) = CtdbClient::connect(&self.0.ctdbd_socket_path).await else {
            return fail("ctdbd does not listen");
        };
        let local_pnn = ctdb.call_local_control(ControlOpcode::GetPnn).await?;
        let flags = ctdb.query_node_flags(CURRENT_NODE, local_pnn).await?;
        if flags & INACTIVE_NODE_FLAGS == 0 {
            let lock_status = self.0.query_lock_status().await?;
            if lock_status.holder.is_none() {
                return fail("CTDB has no leader, so it serves nobody");
            }
            if ctdb.call_local_control(ControlOpcode::GetRecoveryMode).await? != 0 {
                return fail("CTDB stays in recovery, so it serves nobody");
            }
            if ctdb.call_local_control(ControlOpcode::GetRunState).await? <= RUNSTATE_STARTUP {
                return fail("CTDB has not finished its start");
            }
            // If no node is healthy, fail so that another site can take over. A resource without a
            // ticket has no other site, so in that case let CTDB keep trying.
            if flags == FLAG_UNHEALTHY
                && lock_status.ticket_deadline.is_some()
                && ctdb.query_node_map(CURRENT_NODE).await?.values().all(|flags| *flags != 0)
            {
                return Err(ActionError::generic("no node of CTDB is healthy; see CTDB's log"));
            }
            if !self.ping_smbd().await? {
                return Err(ActionError::generic("smbd does not answer; see its log"));
            }
        }
        let degraded = |reason| Ok(Health::Degraded { promoted: false, reason });
        if let Some((_, flag_name)) =
            FLAGS_DENYING_PUBLIC_ADDRESS.iter().find(|(flag, _)| flags & flag != 0)
        {
            return degraded(format!(
                "this node is {flag_name} and gets no address; see ctdb status"
            ));
        }
        if !Gate::read_status()?.is_some_and(|gate| gate.rules_intact) {
            return Err(tierce_gate::GateError::TableMissing.into());
        }
        self.0
            .read_public_addresses()
            .map_or_else(|failure| degraded(failure.reason), |_| Ok(Health::Running))
    }
}
