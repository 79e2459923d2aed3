//! A server that needs its tickets only while it is the primary.
//!
//! It is a member from before its promotion until its demotion is confirmed, so nothing mutes or
//! kills a follower. It never counts as contained, because anybody can start such a server outside
//! its cgroup.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use tierce_sys::clock::boottime;

use crate::rule::{self, Rule};
use crate::{Cgroup, Enrollment, Error, Member, Registry, hierarchy, sockets};

/// A store, or an instance of a promotable clone.
#[derive(Clone, Debug)]
pub struct Replica {
    registry: Registry,
    id: String,
    /// The ticket of a store.
    ticket: Option<String>,
}

impl Replica {
    /// The resource with this id. It touches no file.
    pub fn new(registry: Registry, id: &str) -> Self {
        Self { registry, id: id.to_owned(), ticket: None }
    }

    /// The store of a ticket's data driver.
    pub fn of_ticket(registry: Registry, ticket: &str) -> Self {
        Self { registry, id: format!("data/{ticket}"), ticket: Some(ticket.to_owned()) }
    }

    /// The id after which its cgroup is named.
    pub fn id(&self) -> &str {
        &self.id
    }

    fn member_id(&self) -> String {
        format!("{}:promoted", self.id)
    }

    /// Its entry, while it may be the primary.
    pub fn member(&self) -> Option<Member> {
        self.registry.member(&self.member_id()).ok().flatten()
    }

    /// Names the cgroup in which Tierce starts it. That is its slice, if systemd has made one.
    pub fn cgroup(&self) -> Result<Cgroup, Error> {
        let slice = hierarchy()?.join("tierce.slice").join(self.registry.slice_name(&self.id));
        if slice.is_dir() { Ok(Cgroup::at(slice)) } else { self.registry.cgroup(&self.id) }
    }

    /// Creates [`Self::cgroup`] for a start.
    pub fn create_cgroup(&self) -> Result<Cgroup, Error> {
        let cgroup = self.cgroup()?;
        cgroup.create()?;
        // A container's cgroups and their rules can outlive its /run.
        if self.registry.member(&self.member_id())?.is_none() {
            rule::apply(&cgroup, &[])?;
        }
        Ok(cgroup)
    }

    /// Names the cgroup of the programs that change its role.
    pub fn control_cgroup(&self) -> Result<Cgroup, Error> {
        self.registry.cgroup(&format!("{}:control", self.id))
    }

    /// Creates [`Self::control_cgroup`]. The server can answer its TCP sockets even after the
    /// lease, so that a late demotion need not kill a store that has its data in memory.
    pub fn open_control_cgroup(&self) -> Result<Cgroup, Error> {
        let control = self.control_cgroup()?;
        control.create()?;
        if self.is_muted() {
            let id = fs::metadata(control.path()).map_err(Error::at(control.path()))?.ino();
            self.rules()?.iter().try_for_each(|rule| rule.exempt_peers_in(id))?;
        }
        Ok(control)
    }

    /// Finds the cgroup of the server with these processes: its own, or a service that runs only
    /// this server and its supervisor. With no `pids`, its own cgroup counts if that is populated.
    pub fn locate(&self, pids: &[i32]) -> Option<Cgroup> {
        let (root, own) = (hierarchy().ok()?, self.cgroup().ok()?);
        let cgroup_of = |pid: &i32| {
            let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
            Some(root.join(text.lines().find_map(|line| line.strip_prefix("0::/"))?))
        };
        let mut paths: BTreeSet<_> = pids.iter().filter_map(cgroup_of).collect();
        if paths.iter().all(|path| path.starts_with(own.path())) {
            return own.is_populated().ok()?.then_some(own);
        }
        let service = Cgroup::at(paths.pop_first().filter(|_| paths.is_empty())?);
        let server = pids.iter().find_map(|pid| Identity::of(*pid))?;
        (service.path().extension()? == "service").then_some(())?;
        let mut processes = service.processes().ok()?.into_iter().filter_map(Identity::of);
        processes.all(|process| process.belongs_to(server)).then_some(service)
    }

    /// Puts the server under `tickets`, before its promotion. `cgroup` gets the egress rule, and
    /// the guard's last resort kills it, unless it is a service, which may have a supervisor.
    pub fn arm(&self, tickets: &[String], cgroup: Option<Cgroup>) -> Result<Enrollment, Error> {
        if self.member().is_some_and(|old| old.cgroup.is_some() && old.cgroup != cgroup) {
            self.disarm()?;
        }
        self.registry.enroll(&Member {
            resource: self.member_id(),
            tickets: tickets.to_vec(),
            confined: cgroup.is_some(),
            spared: cgroup.is_some() && cgroup != self.cgroup().ok(),
            cgroup,
            contained: false,
        })
    }

    /// Puts the sockets of these processes under the lease, with all connections that they accept
    /// later. This is for an armed store without a cgroup. It needs `bpf` and `pidfd_getfd`.
    /// Returns whether a socket was new. Empty `pids` mean that the processes are unknown.
    pub fn arm_sockets(&self, pids: &[i32]) -> Result<bool, Error> {
        let result = self.ticket.as_ref().filter(|_| !pids.is_empty()).map(|ticket| {
            let lease = self.registry.ticket(ticket).lease_map()?;
            rule::apply_to_sockets(pids, &lease.ok_or_else(|| Error::NoLease(ticket.clone()))?)
        });
        // Another process may have demoted it meanwhile.
        if self.member().is_none() {
            return self.disarm().map(|()| false);
        }
        self.registry.set_verified(&self.member_id(), matches!(result, Some(Ok(_))))?;
        result.unwrap_or(Ok(false))
    }

    /// Whether the last [`Self::arm_sockets`] has reached all sockets, and is in force.
    pub fn has_socket_rule(&self) -> bool {
        self.registry.is_verified(&self.member_id())
            && self.socket_rules().is_ok_and(|rules| !rules.is_empty())
    }

    /// Whether it is armed, and one of its leases has ended.
    pub fn is_muted(&self) -> bool {
        let tickets = self.member().map(|member| member.tickets).unwrap_or_default();
        let mut leases = tickets.iter().filter_map(|name| self.registry.ticket(name).lease());
        leases.any(|lease| lease.cut_at <= boottime())
    }

    /// Blocks for at most `timeout`, while peers acknowledge what closed connections have queued.
    pub fn drain(&self, timeout: Duration) {
        if let Some(rule) = self.rules().unwrap_or_default().first() {
            let _ = sockets::drain_orphans(rule.stamps(), timeout); // this only serves the peers
        }
    }

    /// Lifts the rule after a confirmed demotion or stop. Within the lease, open connections stay,
    /// because they carry the rest of the log. After it they are ended first, because they may hold
    /// acknowledgements of late writes. After an error, the server is still armed.
    pub fn disarm(&self) -> Result<(), Error> {
        let detach = || self.socket_rules()?.iter().try_for_each(Rule::detach);
        let Some(member) = self.registry.member(&self.member_id())? else { return detach() };
        if self.is_muted() {
            self.rules()?.iter().try_for_each(Rule::end_connections)?;
        }
        detach()?;
        self.registry.release(&member)?;
        // A monitor in another process may have attached the rule again.
        detach()
    }

    /// Removes those of its cgroups that are empty and that systemd does not manage.
    pub fn remove_cgroups(&self) {
        for cgroup in [self.registry.cgroup(&self.id), self.control_cgroup()].iter().flatten() {
            let _ = cgroup.remove(); // it fails while the cgroup has a process
        }
    }

    fn rules(&self) -> Result<Vec<Rule>, Error> {
        let cgroup = self.member().and_then(|member| member.cgroup);
        let mut rules = cgroup.as_ref().map_or(Ok(Vec::new()), Rule::attached_to)?;
        rules.extend(self.socket_rules()?);
        Ok(rules)
    }

    fn socket_rules(&self) -> Result<Vec<Rule>, Error> {
        let lease = self.ticket.as_ref().and_then(|name| self.registry.ticket(name).lease_file());
        lease.map_or(Ok(Vec::new()), |lease| Rule::for_sockets(lease.map_id))
    }
}

/// What tells the processes of one server from others. A file is its device and inode.
#[derive(Clone, Copy)]
struct Identity {
    uid: u32,
    program: (u64, u64),
    directory: (u64, u64),
}

impl Identity {
    /// `None` if the process has ended.
    fn of(pid: i32) -> Option<Self> {
        let metadata = |name| fs::metadata(format!("/proc/{pid}/{name}")).ok();
        let file = |name| metadata(name).map(|file| (file.dev(), file.ino()));
        Some(Self { uid: metadata("")?.uid(), program: file("exe")?, directory: file("cwd")? })
    }

    fn belongs_to(self, server: Self) -> bool {
        if self.program == server.program {
            return self.directory == server.directory;
        }
        // Root's other programs, such as cron or sshd, have nothing to do with the store.
        self.uid == server.uid && self.uid != 0
    }
}
