//! The egress rule (containment rule C7): a BPF program that drops a cgroup's outgoing packets once
//! a ticket's lease has expired. A cgroup has one rule for each of its tickets.
//!
//! A *generation* here is a counter that is raised to mute all existing connections.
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
//! A killed process leaves queued writes in the kernel, which would send them under the next lease.
//! Such a socket cannot be destroyed if its network namespace has no processes, but the stamp still
//! mutes it.
//!
//! A server that shares its cgroup gets a *socket rule* instead. That rule is on the root cgroup,
//! and applies only to selected sockets and to the connections that they accept.

use std::fs::{self, File};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use tierce_sys::clock::boottime;

use crate::bpf::{self, BpfVariables, EgressProgram};
use crate::bytecode::{assemble_blocklist_program, assemble_egress_rule};
use crate::{Cgroup, Error, find_cgroup_root, ignore_not_found, process_sockets, sock_diag};

const CGROUP_RULE_NAME: &str = "tierce_lease";
const SOCKET_RULE_NAME: &str = "tierce_sockets";
const VARIABLES_MAP_NAME: &str = "tierce_cgroup";
const BLOCKLIST_PROGRAM_NAME: &str = "tierce_blocked";
/// A blocklist program keeps old connections muted after their egress rule is detached. This limit
/// leaves room below the kernel's 64 programs per cgroup. Beyond it, the oldest blocklist is
/// removed, on the assumption that its connections have stopped retransmitting.
const MAX_BLOCKLIST_PROGRAMS: usize = 32;

/// The BPF map from which egress rules read a ticket's deadline and connection generation. It also
/// stores the term.
#[derive(Debug)]
pub(crate) struct LeaseMap {
    variables: BpfVariables<3>,
    /// How far `CLOCK_BOOTTIME` in this process's time namespace is ahead of the clock that BPF
    /// programs read.
    clock_offset_nanos: i64,
}

impl LeaseMap {
    /// The new map starts with an expired deadline.
    pub(crate) fn create(ticket_hash: u64) -> Result<Self, Error> {
        Self::new(BpfVariables::create(&Self::map_name(ticket_hash))?)
    }

    /// Returns `None` if the kernel has freed the map because its last user is gone.
    pub(crate) fn open(id: u32, ticket_hash: u64) -> Result<Option<Self>, Error> {
        match bpf::open_map(id)
            .and_then(|fd| BpfVariables::from_fd(fd, &Self::map_name(ticket_hash)))
        {
            Err(Errno::ENOENT) => Ok(None),
            variables => Self::new(variables?).map(Some),
        }
    }

    fn new(variables: BpfVariables<3>) -> Result<Self, Error> {
        let path = "/proc/self/timens_offsets";
        let offsets =
            ignore_not_found(fs::read_to_string(path)).map_err(Error::with_path(path.as_ref()))?;
        Ok(Self {
            variables,
            clock_offset_nanos: parse_boottime_offset_nanos(&offsets.unwrap_or_default()),
        })
    }

    fn map_name(ticket_hash: u64) -> String {
        format!("tierce_{:08x}", ticket_hash as u32)
    }

    pub(crate) fn id(&self) -> u32 {
        self.variables.map_id
    }

    pub(crate) fn set_lease(&self, term: u64, deadline: Duration) -> Result<(), Error> {
        let [old_deadline, mut generation, old_term] = self.variables.get()?;
        // A new term after an expiry means that another site may have held the ticket meanwhile, so
        // old connections must stay muted. Raise the generation first, in a separate write, so that
        // no old packet passes under the new deadline.
        if term != old_term && old_deadline <= self.to_kernel_nanos(boottime()) {
            generation += 1;
            self.variables.set([old_deadline, generation, term])?;
        }
        Ok(self.variables.set([self.to_kernel_nanos(deadline), generation, term])?)
    }

    fn to_kernel_nanos(&self, instant: Duration) -> u64 {
        crate::lease::saturating_nanos(instant).saturating_sub_signed(self.clock_offset_nanos)
    }
}

fn parse_boottime_offset_nanos(offsets: &str) -> i64 {
    let line = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let numbers = line.split_whitespace().flat_map(str::parse::<i64>);
    numbers.zip([1_000_000_000, 1]).map(|(number, unit)| number * unit).sum()
}

pub(crate) struct EgressRule {
    cgroup: Cgroup,
    program: EgressProgram,
    lease_map_id: u32,
    /// Two values: the counter that `mute_connections` raises, and the id of the cgroup that stays
    /// reachable after expiry (zero for none).
    variables: BpfVariables<2>,
    socket_generation_map: OwnedFd,
    /// The map that lists the sockets of a socket rule. Zero for a cgroup rule.
    selected_sockets_map_id: u32,
}

impl EgressRule {
    pub(crate) fn attached_to(cgroup: &Cgroup) -> Result<Vec<Self>, Error> {
        Self::list_by_name(cgroup, CGROUP_RULE_NAME)
    }

    pub(crate) fn list_socket_rules(lease_map_id: u32) -> Result<Vec<Self>, Error> {
        let Ok(root) = find_cgroup_root() else { return Ok(Vec::new()) };
        let mut rules = Self::list_by_name(&Cgroup::new(root), SOCKET_RULE_NAME)?;
        rules.retain(|rule| rule.lease_map_id == lease_map_id);
        Ok(rules)
    }

    fn list_by_name(cgroup: &Cgroup, name: &str) -> Result<Vec<Self>, Error> {
        let directory =
            ignore_not_found(File::open(cgroup.path())).map_err(Error::with_path(cgroup.path()))?;
        let programs = match directory.map(|dir| EgressProgram::list_attached(&dir, name)) {
            // If the cgroup is gone, or BPF is missing or forbidden, no rule can be attached.
            None | Some(Err(Errno::ENOSYS | Errno::EPERM | Errno::EINVAL | Errno::ENOENT)) => {
                Vec::new()
            }
            Some(programs) => programs?,
        };
        let open = |(program, [lease_map_id, variables, stamps, selection_map_id]): (
            EgressProgram,
            [u32; 4],
        )| {
            let variables = BpfVariables::from_fd(bpf::open_map(variables)?, VARIABLES_MAP_NAME)?;
            let stamps = bpf::open_map(stamps)?;
            Ok(Self {
                cgroup: cgroup.clone(),
                program,
                lease_map_id,
                variables,
                socket_generation_map: stamps,
                selected_sockets_map_id: selection_map_id,
            })
        };
        programs.into_iter().map(open).collect()
    }

    pub(crate) fn socket_generation_map(&self) -> BorrowedFd<'_> {
        self.socket_generation_map.as_fd()
    }

    /// Raises the rule's generation counter. Each connection that has sent before is stamped with
    /// an older value, so the rule drops all of its further packets.
    pub(crate) fn mute_connections(&self) -> Result<(), Error> {
        let [generation, exempt] = self.variables.get()?;
        Ok(self.variables.set([generation + 1, exempt])?)
    }

    pub(crate) fn detach(&self) -> Result<(), Error> {
        // Detaching would let muted connections send again. So first destroy the orphans, which no
        // process has open. A running service keeps its open connections.
        let _ = sock_diag::destroy_orphans(self.socket_generation_map());
        match self.program.detach(&open_directory(&self.cgroup)?) {
            Err(Errno::ENOENT) => Ok(()), // already detached by another process
            result => Ok(result?),
        }
    }

    /// Resets every connection that has sent under this rule. If the kernel cannot do that,
    /// attaches a blocklist program that keeps them muted after this rule is detached.
    pub(crate) fn reset_or_block_connections(&self) -> Result<(), Error> {
        if sock_diag::close_connections_in_map(self.socket_generation_map(), Duration::ZERO).is_ok()
        {
            return Ok(());
        }
        let directory = open_directory(&self.cgroup)?;
        let blocklists = EgressProgram::list_attached::<1>(&directory, BLOCKLIST_PROGRAM_NAME)?;
        for (program, _) in blocklists.iter().rev().skip(MAX_BLOCKLIST_PROGRAMS - 1) {
            let _ = program.detach(&directory); // may race with another process
        }
        let code = assemble_blocklist_program(&self.socket_generation_map);
        Ok(EgressProgram::load(BLOCKLIST_PROGRAM_NAME, &code)?.attach(&directory)?)
    }

    /// Lets packets reach the local TCP sockets of the cgroup with this id, even after the lease
    /// has expired.
    pub(crate) fn exempt_peers_in_cgroup(&self, cgroup_id: u64) -> Result<(), Error> {
        let [generation, _] = self.variables.get()?;
        Ok(self.variables.set([generation, cgroup_id])?)
    }
}

fn open_directory(cgroup: &Cgroup) -> Result<File, Error> {
    File::open(cgroup.path()).map_err(Error::with_path(cgroup.path()))
}

/// Attaches one rule per lease and detaches all others. Returns whether anything changed.
pub(crate) fn sync_cgroup_rules(cgroup: &Cgroup, leases: &[LeaseMap]) -> Result<bool, Error> {
    let directory = open_directory(cgroup)?;
    let rules = EgressRule::attached_to(cgroup)?;
    let mut has_changed = false;
    for lease in leases.iter().filter(|lease| rules.iter().all(|r| r.lease_map_id != lease.id())) {
        load_egress_program(lease, None)?.attach(&directory)?;
        has_changed = true;
    }
    for rule in rules.iter().filter(|rule| leases.iter().all(|l| l.id() != rule.lease_map_id)) {
        rule.detach()?;
        has_changed = true;
    }
    Ok(has_changed)
}

/// Adds the sockets of `pids` to the socket rule of `lease`, and attaches that rule if it does not
/// exist yet. Returns whether any socket was new. On error, no new rule is attached.
pub(crate) fn add_to_socket_rule(pids: &[i32], lease: &LeaseMap) -> Result<bool, Error> {
    let rule = EgressRule::list_socket_rules(lease.id())?.pop();
    let selection = match &rule {
        Some(rule) => bpf::open_map(rule.selected_sockets_map_id)?,
        None => bpf::create_socket_storage_map("tierce_selected", bpf::F_CLONE)?,
    };
    let mut has_new = false;
    let mut select = |socket: &OwnedFd| {
        // SAFETY: `selection` comes from `create_socket_storage_map`, either above or in the call
        // that attached the existing rule.
        has_new |= unsafe { bpf::insert_socket(&selection, socket) }?;
        Ok(())
    };
    pids.iter().try_for_each(|pid| process_sockets::for_each_socket(*pid, &mut select))?;
    if rule.is_none() {
        load_egress_program(lease, Some(&selection))?
            .attach(&open_directory(&Cgroup::new(find_cgroup_root()?))?)?;
    }
    Ok(has_new)
}

pub(crate) fn load_egress_program(
    lease: &LeaseMap,
    selection: Option<&OwnedFd>,
) -> Result<EgressProgram, Error> {
    let variables = BpfVariables::<2>::create(VARIABLES_MAP_NAME)?;
    let stamps = bpf::create_socket_storage_map("tierce_stamps", 0)?;
    let name = if selection.is_some() { SOCKET_RULE_NAME } else { CGROUP_RULE_NAME };
    Ok(EgressProgram::load(
        name,
        &assemble_egress_rule(&lease.variables.fd, &variables.fd, &stamps, selection),
    )?)
}
