//! The process that starts ctdbd and smbd, renews the gate, and ends them when `watch` says so.

use std::cell::RefCell;
use std::convert::Infallible;
use std::fmt::Display;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use tierce_gate::fuse::Fuse;
use tierce_gate::{Deadline, Gate, GateError};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::{Control, Ctdb, DISCONNECTED, Node, STARTUP};
use super::config;
use super::instance::{Instance, now};
use super::watch::Watch;
use crate::call::{Call, Failure, Result};
use crate::files;
use crate::limits::{CTDB_REJOIN, CTDB_ROUND, ONE_QUESTION};
use crate::process::own_session;

fn failed<E: Display>(who: &str) -> impl Fn(E) -> Failure {
    move |error| Failure::error(format!("{who}: {error}"))
}

/// Runs the daemons until something fails. It notes the reason for the monitor.
pub(super) async fn keep(it: &Instance, call: &Call) -> Result<()> {
    own_session();
    let lock = files::lock(&call.file("pid"), call.within(ONE_QUESTION)).await?;
    let _lock = lock.ok_or_else(|| Failure::error("another keeper runs already"))?;
    let Err(why) = run(it, call).await;
    let _ = files::write(&call.file("log"), &why.why);
    it.end(call, Vec::new(), Instant::now() + ONE_QUESTION).await
}

async fn run(it: &Instance, call: &Call) -> Result<Infallible> {
    it.family()?.join()?;
    let dead = it.dead_time().await?;
    let mut pool = Vec::new();
    let mut gate = it.gate(call).await?;
    Instance::cover(call, &mut gate, &mut pool, it.pool()?)?;
    it.configure(dead)?;
    if it.standing().await?.holder.is_some() {
        sleep(CTDB_REJOIN).await;
    }
    let started = timeout_at(call.deadline, start_ctdbd(it)).await;
    let (ctdb, me, pid) = started.map_err(failed("ctdbd did not start; see its log"))??;
    let watch = RefCell::new(Watch::new(me, dead, now()));
    let keeper =
        Keeper { it, me, watch, listed: RefCell::default(), fuse: RefCell::new(Fuse::new()?) };
    keeper.fuse.borrow_mut().tie(pid)?;
    let mut node = it.node().await?;
    let ended = tokio::select! {
        ended = keeper.ask_node(&mut node) => ended,
        ended = keeper.ask_ctdbd(ctdb) => ended,
        ended = keeper.ask_leader() => ended,
        ended = keeper.run_smbd() => ended,
        ended = keeper.renew(call, &mut gate, &mut pool) => ended,
    };
    // The gate shuts before the fuse is dropped: the others take over as soon as ctdbd ends.
    let _ = pool.iter().try_for_each(|address| gate.shut(*address));
    ended
}

/// Returns a connection, the node's number in CTDB, and ctdbd's process group.
#[expect(clippy::disallowed_methods, reason = "starts a daemon")]
async fn start_ctdbd(it: &Instance) -> Result<(Ctdb, u32, u32)> {
    if let Some(folder) = it.socket.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let status = Command::new("ctdbd").stdout(Stdio::null()).status().await;
    if !status.map_err(failed("ctdbd"))?.success() {
        return Err(Failure::error("ctdbd refuses to start; `ctdbd -i` shows why"));
    }
    loop {
        if let Ok(mut ctdb) = Ctdb::connect(&it.socket).await
            && let Ok(me) = ctdb.ask(Control::Number).await
            && let Ok(pid) = ctdb.ask(Control::Pid).await
        {
            return Ok((ctdb, me, pid));
        }
        sleep(CTDB_ROUND).await;
        if it.family()?.members()?.is_empty() {
            return Err(Failure::error("ctdbd has ended during its start; see its log"));
        }
    }
}

struct Keeper<'a> {
    it: &'a Instance,
    me: u32,
    watch: RefCell<Watch>,
    /// The public addresses that ctdbd has last listed.
    listed: RefCell<Vec<IpAddr>>,
    /// Kills ctdbd and smbd if the keeper cannot.
    fuse: RefCell<Fuse>,
}

impl Keeper<'_> {
    fn judge(&self) -> Result<Duration> {
        self.watch.borrow().judge(now()).map_err(|end| Failure::error(end.to_string()))
    }

    fn note(&self, input: impl FnOnce(&mut Watch)) -> Result<()> {
        self.judge().map(|_| input(&mut self.watch.borrow_mut()))
    }

    async fn ask_node(&self, node: &mut Node) -> Result<Infallible> {
        loop {
            let asked = now();
            let standing = node.look(&self.it.name, Some(self.me)).await;
            let standing = standing.map_err(failed("the site's node"))?;
            self.note(|watch| watch.node_said(asked, standing))?;
            sleep(CTDB_ROUND).await;
        }
    }

    async fn ask_ctdbd(&self, mut ctdb: Ctdb) -> Result<Infallible> {
        ctdb.ask(Control::HearLeader).await.map_err(failed("ctdbd"))?;
        loop {
            let asked = now();
            self.listed.replace(ctdb.addresses().await.map_err(failed("ctdbd"))?);
            self.note(|watch| watch.ctdbd_said(asked, ctdb.announced.take()))?;
            if self.watch.borrow_mut().poll_election() {
                ctdb.call_election(self.me).await.map_err(failed("ctdbd"))?;
            }
            sleep(CTDB_ROUND).await;
        }
    }

    async fn ask_leader(&self) -> Result<Infallible> {
        let mut ctdb = Ctdb::connect(&self.it.socket).await.map_err(failed("ctdbd"))?;
        let holder = || self.watch.borrow().holder();
        loop {
            sleep(CTDB_ROUND).await;
            let Some((leader, at)) = holder().and_then(|it| Some((it, it.number?))) else {
                continue;
            };
            let asked = now();
            let replaced = async {
                while holder() == Some(leader) {
                    sleep(CTDB_ROUND).await;
                }
            };
            tokio::select! {
                flags = ctdb.flags(at, self.me) => {
                    let connected = flags.map_err(failed("ctdbd"))? & DISCONNECTED == 0;
                    self.note(|watch| watch.leader_said(asked, leader, connected))?;
                }
                () = replaced => {}
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "starts a daemon")]
    async fn run_smbd(&self) -> Result<Infallible> {
        let mut ctdb = Ctdb::connect(&self.it.socket).await.map_err(failed("ctdbd"))?;
        while ctdb.ask(Control::RunState).await.map_err(failed("ctdbd"))? < STARTUP {
            sleep(CTDB_ROUND).await;
        }
        let mut smbd = Command::new("smbd");
        smbd.args(["--foreground", "--no-process-group", "--configfile"]).arg(&self.it.smb_conf);
        let mut smbd =
            smbd.process_group(0).stdout(Stdio::null()).spawn().map_err(failed("smbd"))?;
        smbd.id().map_or(Ok(()), |group| self.fuse.borrow_mut().tie(group))?;
        Err(failed("smbd has ended")(smbd.wait().await?))
    }

    async fn renew(
        &self,
        call: &Call,
        gate: &mut Gate,
        pool: &mut Vec<IpAddr>,
    ) -> Result<Infallible> {
        let nodes = config::addresses(&self.it.config_dir.join("nodes"))?;
        let mut open = Duration::ZERO;
        loop {
            // This follows `ctdb reloadips` and `ctdb addip`.
            let mut listed = self.listed.take();
            listed.retain(|address| !nodes.contains(address));
            let _ = Instance::cover(call, gate, pool, listed);
            let until = self.judge()?;
            self.fuse.borrow_mut().renew(Deadline::after(self.watch.borrow().lease()))?;
            match gate.renew_many(pool, Deadline(until.as_nanos() as u64)) {
                Err(GateError::TooLate(_)) if until < open => {
                    pool.iter().try_for_each(|address| gate.shut(*address))?;
                }
                Ok(()) | Err(GateError::TooLate(_)) => {}
                Err(error) => return Err(error.into()),
            }
            open = until;
            sleep(CTDB_ROUND).await;
        }
    }
}
