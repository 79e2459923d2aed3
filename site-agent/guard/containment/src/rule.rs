//! The egress rule (C7). A cgroup has one for each of its tickets.
//!
//! ```text
//! pass if the receiver is a local TCP socket in cgroup.exempt
//! generation = ticket.generation + cgroup.generation
//! if the packet belongs to a connection:
//!     its first packet stamps the socket with the generation
//!     drop if the stamp differs from the generation
//! drop if now >= ticket.deadline
//! ```
//!
//! A killed process leaves its queued writes in the kernel, which would send them under the next
//! lease. Nobody can destroy such a socket in a network namespace without processes. The stamp
//! mutes it all the same.
//!
//! A server that shares its cgroup gets a *socket rule* instead. That rule is on the root cgroup,
//! and applies only to selected sockets and to the connections that they accept.

use std::fs::{self, File};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use tierce_sys::clock::boottime;

use crate::bpf::{self, Program, Variables};
use crate::bytecode::{assemble, assemble_blocklist};
use crate::{Cgroup, Error, descriptors, hierarchy, if_present, sockets};

const PROGRAM_NAME: &str = "tierce_lease";
const SOCKET_RULE_NAME: &str = "tierce_sockets";
const VARIABLES_NAME: &str = "tierce_cgroup";
const BLOCKLIST_NAME: &str = "tierce_blocked";
/// A cgroup takes 64 programs. TCP has given up on the data of the lapses before these.
const MAX_BLOCKLISTS: usize = 32;

/// A ticket's deadline and generation in the kernel.
#[derive(Debug)]
pub(crate) struct LeaseMap {
    variables: Variables<3>,
    /// Our time namespace is this many nanoseconds ahead of the clock that programs read.
    clock_offset: i64,
}

impl LeaseMap {
    /// Its deadline is in the past. `key` identifies the ticket.
    pub(crate) fn create(key: u64) -> Result<Self, Error> {
        Self::new(Variables::create(&Self::name(key))?)
    }

    /// `None`: the map has ended with its last user.
    pub(crate) fn open(id: u32, key: u64) -> Result<Option<Self>, Error> {
        match bpf::open_map(id).and_then(|fd| Variables::new(fd, &Self::name(key))) {
            Err(Errno::ENOENT) => Ok(None),
            variables => Self::new(variables?).map(Some),
        }
    }

    fn new(variables: Variables<3>) -> Result<Self, Error> {
        let path = "/proc/self/timens_offsets";
        let offsets = if_present(fs::read_to_string(path)).map_err(Error::at(path.as_ref()))?;
        Ok(Self { variables, clock_offset: parse_clock_offset(&offsets.unwrap_or_default()) })
    }

    fn name(key: u64) -> String {
        format!("tierce_{:08x}", key as u32)
    }

    pub(crate) fn id(&self) -> u32 {
        self.variables.id
    }

    pub(crate) fn set(&self, term: u64, deadline: Duration) -> Result<(), Error> {
        let [old_deadline, mut generation, old_term] = self.variables.get()?;
        // Another site may have served in between. The generation must change before the deadline.
        if term != old_term && old_deadline <= self.kernel_time(boottime()) {
            generation += 1;
            self.variables.set([old_deadline, generation, term])?;
        }
        Ok(self.variables.set([self.kernel_time(deadline), generation, term])?)
    }

    fn kernel_time(&self, instant: Duration) -> u64 {
        crate::lease::nanoseconds(instant).saturating_sub_signed(self.clock_offset)
    }
}

fn parse_clock_offset(offsets: &str) -> i64 {
    let line = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let numbers = line.split_whitespace().flat_map(str::parse::<i64>);
    numbers.zip([1_000_000_000, 1]).map(|(number, unit)| number * unit).sum()
}

/// A rule that is attached to a cgroup.
pub(crate) struct Rule {
    cgroup: Cgroup,
    program: Program,
    lease_id: u32,
    /// The generation, and the id of the exempt cgroup or zero.
    variables: Variables<2>,
    stamps: OwnedFd,
    /// The map with the sockets of a socket rule, or zero.
    selection_id: u32,
}

impl Rule {
    pub(crate) fn attached_to(cgroup: &Cgroup) -> Result<Vec<Self>, Error> {
        Self::list(cgroup, PROGRAM_NAME)
    }

    /// The socket rules of the [`LeaseMap`] with this id.
    pub(crate) fn for_sockets(lease_id: u32) -> Result<Vec<Self>, Error> {
        let Ok(root) = hierarchy() else { return Ok(Vec::new()) };
        let mut rules = Self::list(&Cgroup::at(root), SOCKET_RULE_NAME)?;
        rules.retain(|rule| rule.lease_id == lease_id);
        Ok(rules)
    }

    fn list(cgroup: &Cgroup, name: &str) -> Result<Vec<Self>, Error> {
        let directory = if_present(File::open(cgroup.path())).map_err(Error::at(cgroup.path()))?;
        let programs = match directory.map(|dir| Program::attached(&dir, name)) {
            // Where BPF is missing or forbidden, we have attached nothing.
            None | Some(Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::ENOENT)) => {
                Vec::new()
            }
            Some(programs) => programs?,
        };
        let open = |(program, [lease_id, variables, stamps, selection_id]): (Program, [u32; 4])| {
            let variables = Variables::new(bpf::open_map(variables)?, VARIABLES_NAME)?;
            let stamps = bpf::open_map(stamps)?;
            Ok(Self { cgroup: cgroup.clone(), program, lease_id, variables, stamps, selection_id })
        };
        programs.into_iter().map(open).collect()
    }

    pub(crate) fn stamps(&self) -> BorrowedFd<'_> {
        self.stamps.as_fd()
    }

    /// The connections that have sent so far never send again.
    pub(crate) fn mute_connections(&self) -> Result<(), Error> {
        let [generation, exempt] = self.variables.get()?;
        Ok(self.variables.set([generation + 1, exempt])?)
    }

    pub(crate) fn detach(&self) -> Result<(), Error> {
        // The stamps go with the rule. A service that runs on keeps its live connections.
        let _ = sockets::destroy_orphans(self.stamps());
        match self.program.detach(&open_directory(&self.cgroup)?) {
            Err(Errno::ENOENT) => Ok(()), // another process was faster
            result => Ok(result?),
        }
    }

    /// Resets the stamped connections. If the kernel cannot, they stay muted without this rule.
    pub(crate) fn end_connections(&self) -> Result<(), Error> {
        if sockets::close(self.stamps(), Duration::ZERO).is_ok() {
            return Ok(());
        }
        let directory = open_directory(&self.cgroup)?;
        let earlier = Program::attached::<1>(&directory, BLOCKLIST_NAME)?;
        for (program, _) in earlier.iter().rev().skip(MAX_BLOCKLISTS - 1) {
            let _ = program.detach(&directory); // another process may have been faster
        }
        let code = assemble_blocklist(&self.stamps);
        Ok(Program::load(BLOCKLIST_NAME, &code)?.attach(&directory)?)
    }

    /// Lets packets reach the local TCP sockets of the cgroup with this id, also after the lease.
    pub(crate) fn exempt_peers_in(&self, cgroup_id: u64) -> Result<(), Error> {
        let [generation, _] = self.variables.get()?;
        Ok(self.variables.set([generation, cgroup_id])?)
    }
}

fn open_directory(cgroup: &Cgroup) -> Result<File, Error> {
    File::open(cgroup.path()).map_err(Error::at(cgroup.path()))
}

/// Gives `cgroup` the rules of exactly these leases. Returns whether that has changed anything.
pub(crate) fn apply(cgroup: &Cgroup, leases: &[LeaseMap]) -> Result<bool, Error> {
    let directory = open_directory(cgroup)?;
    let rules = Rule::attached_to(cgroup)?;
    let mut has_changed = false;
    for lease in leases.iter().filter(|lease| rules.iter().all(|r| r.lease_id != lease.id())) {
        load(lease, None)?.attach(&directory)?;
        has_changed = true;
    }
    for rule in rules.iter().filter(|rule| leases.iter().all(|l| l.id() != rule.lease_id)) {
        rule.detach()?;
        has_changed = true;
    }
    Ok(has_changed)
}

/// Puts the sockets of these processes under the socket rule of `lease`. An error adds no rule.
/// Returns whether a socket was new.
pub(crate) fn apply_to_sockets(pids: &[i32], lease: &LeaseMap) -> Result<bool, Error> {
    let rule = Rule::for_sockets(lease.id())?.pop();
    let selection = match &rule {
        Some(rule) => bpf::open_map(rule.selection_id)?,
        None => bpf::create_socket_storage("tierce_selected", bpf::F_CLONE)?,
    };
    let mut has_new = false;
    let mut select = |socket: &OwnedFd| {
        // SAFETY: this function has created the map, now or for the existing rule.
        has_new |= unsafe { bpf::insert_socket(&selection, socket) }?;
        Ok(())
    };
    pids.iter().try_for_each(|pid| descriptors::for_each_socket(*pid, &mut select))?;
    if rule.is_none() {
        load(lease, Some(&selection))?.attach(&open_directory(&Cgroup::at(hierarchy()?))?)?;
    }
    Ok(has_new)
}

pub(crate) fn load(lease: &LeaseMap, selection: Option<&OwnedFd>) -> Result<Program, Error> {
    let variables = Variables::<2>::create(VARIABLES_NAME)?;
    let stamps = bpf::create_socket_storage("tierce_stamps", 0)?;
    let name = if selection.is_some() { SOCKET_RULE_NAME } else { PROGRAM_NAME };
    Ok(Program::load(name, &assemble(&lease.variables.fd, &variables.fd, &stamps, selection))?)
}
