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

use std::fs::{self, File};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use tierce_sys::clock::boottime;

use crate::bpf::{self, Program, Variables};
use crate::bytecode::{assemble, assemble_blocklist};
use crate::{Cgroup, Error, if_present, sockets};

const PROGRAM_NAME: &str = "tierce_lease";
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
}

impl Rule {
    pub(crate) fn attached_to(cgroup: &Cgroup) -> Result<Vec<Self>, Error> {
        let directory = if_present(File::open(cgroup.path())).map_err(Error::at(cgroup.path()))?;
        let programs = match directory.map(|dir| Program::attached(&dir, PROGRAM_NAME)) {
            // Where BPF is missing or forbidden, we have attached nothing.
            None | Some(Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::ENOENT)) => {
                Vec::new()
            }
            Some(programs) => programs?,
        };
        let open = |(program, [lease_id, variables, stamps]): (Program, [u32; 3])| {
            let variables = Variables::new(bpf::open_map(variables)?, VARIABLES_NAME)?;
            let stamps = bpf::open_map(stamps)?;
            Ok(Self { cgroup: cgroup.clone(), program, lease_id, variables, stamps })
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
        load(lease)?.attach(&directory)?;
        has_changed = true;
    }
    for rule in rules.iter().filter(|rule| leases.iter().all(|l| l.id() != rule.lease_id)) {
        // The stamps go with the rule. A service that runs on keeps its live connections.
        let _ = sockets::destroy_orphans(rule.stamps());
        rule.program.detach(&directory)?;
        has_changed = true;
    }
    Ok(has_changed)
}

pub(crate) fn load(lease: &LeaseMap) -> Result<Program, Error> {
    let variables = Variables::<2>::create(VARIABLES_NAME)?;
    let stamps = bpf::create_socket_storage("tierce_stamps")?;
    Ok(Program::load(PROGRAM_NAME, &assemble(&lease.variables.fd, &variables.fd, &stamps))?)
}
