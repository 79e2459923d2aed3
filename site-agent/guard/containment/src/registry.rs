//! The record of which resources belong to which tickets.
//!
//! ```text
//! /run/tierce/containment/OWNER/
//!     resources/RESOURCE         lines: flags, cgroup, id, and each ticket
//!     unverified/RESOURCE        exists while its daemon could have moved out of its cgroup
//!     TICKET/lease
//!     TICKET/guard               the registration that a restarted guard inherits
//!     TICKET/members/RESOURCE    a symlink to resources/RESOURCE
//! ```

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fmt, fs, io};

use tierce_sys::fs::{AtomicWrite, replace_symlink};

use crate::{
    Cgroup, Error, RUNTIME_DIRECTORY, TicketDirectory, cgroup_ids, create_private_directory,
    egress_rule, find_cgroup_root, ignore_not_found, lacks_bpf, stable_hash,
};

/// Keeps a repair from enrolling a resource again while another thread is withdrawing it. The lock
/// is per process, because a frozen agent that held a lock across processes would block the
/// emergency stop.
static ENROLLMENT_LOCK: Mutex<()> = Mutex::new(());

/// A resource that may run under tickets. This crate also calls it a *member* of those tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolledResource {
    pub resource_id: String,
    /// The resource must stop when the earliest of these leases expires.
    pub tickets: Vec<String>,
    pub cgroup: Option<Cgroup>,
    /// `false` for file system mounts. A network file system's sockets belong to the mounting
    /// cgroup, so the rule would block an unmount after the lease has expired.
    pub needs_egress_rule: bool,
    /// Killing the cgroup ends all effects of the resource (containment rule C2). The flag counts
    /// only if the egress rule could be attached, or if the machine has no BPF at all.
    pub is_contained: bool,
    /// Even the guard's last resort must not kill the cgroup, for example because it runs stop
    /// commands that must finish.
    pub is_kill_exempt: bool,
}

#[derive(Debug, Default)]
pub struct EnrollmentOutcome {
    /// The parts of an existing enrollment that had to be recreated. Always empty for a new or
    /// changed resource.
    pub repairs: Vec<RepairedItem>,
    /// Why the egress rule could not be attached. The resource may still run, but does not count as
    /// contained.
    pub egress_rule_error: Option<Error>,
}

/// A part of an existing enrollment that had disappeared and was recreated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairedItem {
    Cgroup,
    EgressRule,
    /// The symlink through which the guard finds the cgroup.
    MemberLink,
}

impl fmt::Display for RepairedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cgroup => "cgroup",
            Self::EgressRule => "egress rule",
            Self::MemberLink => "entry for the guard",
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
struct EnrollmentRecord {
    enrolled_resource: EnrolledResource,
    /// Whether the egress rule was attached. On a machine without BPF, this is true once the cgroup
    /// ids are recorded instead.
    has_egress_rule: bool,
}

/// The first two lines of an `EnrollmentRecord`, which the guard parses without allocating.
pub(crate) struct EnrollmentHeader<'a> {
    pub(crate) is_contained: bool,
    pub(crate) is_kill_exempt: bool,
    pub(crate) cgroup: Option<&'a Path>,
}

const ENROLLMENT_FLAG_NAMES: [&str; 4] = ["confined", "has-rule", "contained", "spared"];

fn parse_flags(line: &[u8]) -> [bool; 4] {
    ENROLLMENT_FLAG_NAMES
        .map(|flag| line.split(|byte| *byte == b' ').any(|word| word == flag.as_bytes()))
}

impl<'a> EnrollmentHeader<'a> {
    pub(crate) fn parse(record: &'a [u8]) -> Option<Self> {
        let mut lines = record.split(|byte| *byte == b'\n');
        // A third line proves that the read has not truncated the path.
        let (flags, path, _) = (lines.next()?, lines.next()?, lines.next()?);
        let cgroup = (!path.is_empty()).then(|| Path::new(OsStr::from_bytes(path)));
        let [_, has_rule, is_contained, is_kill_exempt] = parse_flags(flags);
        Some(Self { is_contained: has_rule && is_contained, is_kill_exempt, cgroup })
    }
}

impl EnrollmentRecord {
    fn read(path: &Path) -> Result<Option<Self>, Error> {
        let parse = |text: String| Self::parse(&text).ok_or(io::ErrorKind::InvalidData.into());
        ignore_not_found(fs::read_to_string(path).and_then(parse)).map_err(Error::with_path(path))
    }

    fn write(&self, path: &Path) -> Result<(), Error> {
        AtomicWrite::volatile().write(path, self.encode()).map_err(Error::with_path(path))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let [needs_egress_rule, has_rule, is_contained, is_kill_exempt] =
            parse_flags(lines.next()?.as_bytes());
        let cgroup = Some(lines.next()?).filter(|path| !path.is_empty()).map(Cgroup::new);
        let (resource, tickets) = (lines.next()?.to_owned(), lines.map(str::to_owned).collect());
        Some(Self {
            enrolled_resource: EnrolledResource {
                resource_id: resource,
                tickets,
                cgroup,
                needs_egress_rule,
                is_contained,
                is_kill_exempt,
            },
            has_egress_rule: has_rule,
        })
    }

    fn encode(&self) -> String {
        let EnrolledResource {
            resource_id: resource,
            tickets,
            cgroup,
            needs_egress_rule,
            is_contained,
            is_kill_exempt,
        } = &self.enrolled_resource;
        let flags = ENROLLMENT_FLAG_NAMES.into_iter().zip([
            *needs_egress_rule,
            self.has_egress_rule,
            *is_contained,
            *is_kill_exempt,
        ]);
        let flags: Vec<_> = flags.filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
        let path = cgroup.as_ref().map_or(Path::new(""), Cgroup::path).display();
        format!("{}\n{path}\n{resource}\n{}", flags.join(" "), tickets.join("\n"))
    }
}

/// The directory on tmpfs that holds the enrolled resources and the published leases of one agent
/// or node. It is unrelated to the ledger's registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registry {
    owner_hash: u64,
}

impl Registry {
    /// `owner` distinguishes the agents and nodes that share a machine. Performs no I/O.
    pub fn new(owner: &str) -> Self {
        Self { owner_hash: stable_hash(0, owner.as_bytes()) }
    }

    /// Only root may use a registry.
    pub fn is_available() -> bool {
        nix::unistd::geteuid().is_root()
    }

    pub fn ticket_dir(self, name: &str) -> TicketDirectory {
        TicketDirectory {
            owner_hash: self.owner_hash,
            ticket_hash: stable_hash(self.owner_hash, name.as_bytes()),
        }
    }

    /// The name of the resource's slice, such as `tierce-web_0123456789ab.slice`.
    pub fn slice_name(self, resource: &str) -> String {
        format!("tierce-{}.slice", self.resource_file_name(resource))
    }

    /// Returns the resource's parent cgroup on a machine without systemd. The cgroup is a child of
    /// the root, and exists only while the resource is enrolled.
    ///
    /// # Errors
    ///
    /// Fails without root or cgroup v2, or if the runtime directory cannot be created.
    pub fn resource_cgroup(self, resource: &str) -> Result<Cgroup, Error> {
        let (root, runtime) = (find_cgroup_root()?, Path::new(RUNTIME_DIRECTORY));
        create_private_directory(runtime)?;
        // Add the device number of `/run` to the name. Two containers may share the cgroup
        // hierarchy and the owner name, but each has its own `/run`.
        let device = fs::metadata(runtime).map_err(Error::with_path(runtime))?.dev();
        Ok(Cgroup::new(
            root.join(format!("tierce-{}-{device:x}", self.resource_file_name(resource))),
        ))
    }

    /// Creates the resource's cgroup, attaches its egress rules, and records the resource for the
    /// guard. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails without root, or if the cgroup or the record cannot be created. The guard may then be
    /// unaware of the resource. A failure to attach a rule is reported in the `EnrollmentOutcome`
    /// instead.
    pub fn enroll(self, member: &EnrolledResource) -> Result<EnrollmentOutcome, Error> {
        let _lock = ENROLLMENT_LOCK.lock();
        self.enroll_locked(member)
    }

    /// Unregisters a resource whose stop is proven, and removes its cgroup unless systemd manages
    /// it.
    ///
    /// # Errors
    ///
    /// Fails if the cgroup still has a process, or the resource's files cannot be read or removed.
    pub fn withdraw(self, resource: &str) -> Result<(), Error> {
        let _lock = ENROLLMENT_LOCK.lock();
        let Some(member) = self.load_enrolled_resource(resource)? else { return Ok(()) };
        if let Some(cgroup) = member.cgroup.clone().filter(is_managed_by_tierce) {
            cgroup.remove().map_err(Error::with_path(cgroup.path()))?;
        }
        self.remove_enrollment_files(&member)
    }

    /// Unlike `withdraw`, keeps the cgroup, because the resource's processes may continue to run.
    pub(crate) fn withdraw_and_detach(self, member: &EnrolledResource) -> Result<(), Error> {
        let _lock = ENROLLMENT_LOCK.lock();
        detach_egress_rules(member)?;
        self.remove_enrollment_files(member)?;
        // Detach again, because `repair_enrollments` in another process may have reattached the
        // rules before the record was removed.
        detach_egress_rules(member)
    }

    fn remove_enrollment_files(self, member: &EnrolledResource) -> Result<(), Error> {
        let resource = &member.resource_id;
        let links = member.tickets.iter().map(|ticket| self.ticket_symlink_path(ticket, resource));
        links
            .chain([self.enrollment_path(resource), self.unverified_marker_path(resource)])
            .try_for_each(|path| remove_file_if_exists(&path))
    }

    /// Kills all enrolled resources and deletes the registry, for an agent or node that is
    /// permanently gone.
    ///
    /// # Errors
    ///
    /// Fails if a cgroup cannot be emptied within 5 s, or a file cannot be read or removed.
    pub fn purge(self) -> Result<(), Error> {
        for member in self.load_enrolled_resources()? {
            if let Some(cgroup) = &member.cgroup {
                let result =
                    cgroup.kill().and_then(|()| cgroup.wait_until_empty(Duration::from_secs(5)));
                result.map_err(Error::with_path(cgroup.path()))?;
            }
            self.withdraw(&member.resource_id)?;
        }
        let directory = self.enrollments_dir().with_file_name("");
        ignore_not_found(fs::remove_dir_all(&directory))
            .map(drop)
            .map_err(Error::with_path(&directory))
    }

    /// Returns `None` if the resource is not enrolled, or without root.
    ///
    /// # Errors
    ///
    /// Fails if the record is unreadable or malformed.
    pub fn load_enrolled_resource(self, resource: &str) -> Result<Option<EnrolledResource>, Error> {
        if !Self::is_available() {
            return Ok(None);
        }
        Ok(EnrollmentRecord::read(&self.enrollment_path(resource))?
            .map(|record| record.enrolled_resource))
    }

    /// Returns an empty list without root.
    ///
    /// # Errors
    ///
    /// Fails if the directory or any record is unreadable or malformed.
    pub fn load_enrolled_resources(self) -> Result<Vec<EnrolledResource>, Error> {
        let paths = self.list_enrollment_paths()?;
        let records = paths.iter().filter_map(|path| EnrollmentRecord::read(path).transpose());
        records.map(|record| Ok(record?.enrolled_resource)).collect()
    }

    /// True if the resource was enrolled as contained and its egress rule was attached. A machine
    /// without BPF needs no rule for this.
    pub fn is_contained(self, resource: &str) -> bool {
        let record = fs::read(self.enrollment_path(resource)).unwrap_or_default();
        EnrollmentHeader::parse(&record).is_some_and(|summary| summary.is_contained)
    }

    /// Records whether the resource's daemon is known to be in its cgroup.
    ///
    /// A daemon that an init script controls can be restarted by hand outside its cgroup. So the
    /// empty cgroup of an *unverified* resource does not prove a stop. If a kill through
    /// `TicketDirectory` finds a process in the cgroup, it marks the resource as verified.
    ///
    /// # Errors
    ///
    /// Fails if the marker file cannot be written or removed.
    pub fn set_verified_in_cgroup(self, resource: &str, is_verified: bool) -> Result<(), Error> {
        let path = self.unverified_marker_path(resource);
        if is_verified {
            return remove_file_if_exists(&path);
        }
        create_private_directory(&path.with_file_name(""))?;
        AtomicWrite::volatile().write(&path, "").map_err(Error::with_path(&path))
    }

    /// Records that the resource's daemon runs outside its cgroup, so that only a probe can prove
    /// its stop. Killing the cgroup does not clear this mark, unlike that of
    /// `set_verified_in_cgroup`, because the kill would hit only helper processes.
    ///
    /// # Errors
    ///
    /// Fails if the marker file cannot be written.
    pub fn require_probe_for_stop_proof(self, resource: &str) -> Result<(), Error> {
        let path = self.unverified_marker_path(resource);
        create_private_directory(&path.with_file_name(""))?;
        AtomicWrite::volatile().write(&path, "probe").map_err(Error::with_path(&path))
    }

    /// True after `require_probe_for_stop_proof`, until `set_verified_in_cgroup` is called or the
    /// resource is withdrawn.
    pub fn needs_probe_for_stop_proof(self, resource: &str) -> bool {
        fs::metadata(self.unverified_marker_path(resource)).is_ok_and(|marker| marker.len() > 0)
    }

    /// True unless the resource's daemon may be running outside its cgroup; see
    /// `set_verified_in_cgroup`.
    pub fn is_verified_in_cgroup(self, resource: &str) -> bool {
        matches!(self.unverified_marker_path(resource).try_exists(), Ok(false))
    }

    /// Enrolls every recorded resource again. Returns the id and result of each resource that was
    /// repaired, lost its egress rule, or failed. An unreadable record is reported with an empty
    /// id.
    pub fn repair_enrollments(self) -> Vec<(String, Result<EnrollmentOutcome, Error>)> {
        let repair = |path: &PathBuf| {
            let _lock = ENROLLMENT_LOCK.lock();
            let EnrollmentRecord { enrolled_resource: member, has_egress_rule: has_rule } =
                match EnrollmentRecord::read(path) {
                    Ok(record) => record?,
                    Err(error) => return Some((String::new(), Err(error))),
                };
            match self.enroll_locked(&member) {
                // Another process withdrew the resource during the repair, so detach the rule that
                // the repair has just attached.
                Ok(enrollment)
                    if enrollment.repairs.contains(&RepairedItem::EgressRule) && !path.exists() =>
                {
                    detach_egress_rules(&member).err().map(|error| (member.resource_id, Err(error)))
                }
                Ok(enrollment)
                    if enrollment.repairs.is_empty()
                        && (!has_rule || enrollment.egress_rule_error.is_none()) =>
                {
                    None
                }
                // Do not report a recreated systemd slice. systemd removes empty cgroups at
                // shutdown, and nothing can have run unprotected in an empty one.
                Ok(EnrollmentOutcome { repairs, egress_rule_error: None })
                    if repairs.contains(&RepairedItem::Cgroup)
                        && !member.cgroup.iter().any(is_managed_by_tierce) =>
                {
                    None
                }
                result => Some((member.resource_id, result)),
            }
        };
        match self.list_enrollment_paths() {
            Ok(paths) => paths.iter().filter_map(repair).collect(),
            Err(error) => vec![(String::new(), Err(error))],
        }
    }

    fn enroll_locked(self, member: &EnrolledResource) -> Result<EnrollmentOutcome, Error> {
        if !Self::is_available() {
            return Err(Error::NotRoot);
        }
        let path = self.enrollment_path(&member.resource_id);
        let previous = EnrollmentRecord::read(&path).ok().flatten();
        // Fail before the rules change if the record is not writable, as on a full `/run`. The next
        // repair would otherwise undo the change, and report it as another program's.
        if let Some(old) = &previous
            && old.enrolled_resource != *member
            && old.enrolled_resource.cgroup == member.cgroup
        {
            old.write(&path)?;
        }
        let (mut enrollment, mut has_rule) = (EnrollmentOutcome::default(), false);
        if let Some(cgroup) = &member.cgroup {
            enrollment.repairs.extend(cgroup.create()?.then_some(RepairedItem::Cgroup));
            let tickets = if member.needs_egress_rule { &member.tickets[..] } else { &[] };
            match self.sync_egress_rules(cgroup, tickets) {
                Ok(has_changed) => {
                    has_rule = !tickets.is_empty();
                    enrollment.repairs.extend(has_changed.then_some(RepairedItem::EgressRule));
                }
                Err(error) => enrollment.egress_rule_error = Some(error),
            }
        }
        let record =
            EnrollmentRecord { enrolled_resource: member.clone(), has_egress_rule: has_rule };
        let is_unchanged = previous.as_ref() == Some(&record);
        if !is_unchanged {
            create_private_directory(&self.enrollments_dir())?;
            record.write(&path)?;
        }
        for ticket in &member.tickets {
            let link = self.ticket_symlink_path(ticket, &member.resource_id);
            if !link.exists() {
                create_private_directory(&self.ticket_dir(ticket).path().join("members"))?;
                replace_symlink(&path, &link).map_err(Error::with_path(&link))?;
                enrollment.repairs.push(RepairedItem::MemberLink);
            }
        }
        let previous_tickets = previous.iter().flat_map(|record| &record.enrolled_resource.tickets);
        for ticket in previous_tickets.filter(|ticket| !member.tickets.contains(ticket)) {
            remove_file_if_exists(&self.ticket_symlink_path(ticket, &member.resource_id))?;
        }
        if !is_unchanged {
            enrollment.repairs.clear();
        }
        Ok(enrollment)
    }

    fn sync_egress_rules(self, cgroup: &Cgroup, tickets: &[String]) -> Result<bool, Error> {
        if lacks_bpf() && !tickets.is_empty() {
            if let Some(name) =
                tickets.iter().find(|name| self.ticket_dir(name).read_lease().is_none())
            {
                return Err(Error::NoLease(name.clone()));
            }
            return cgroup_ids::record_current_ids(cgroup)
                .map(|()| false)
                .map_err(Error::with_path(cgroup.path()));
        }
        let open = |name: &String| {
            self.ticket_dir(name).open_lease_map()?.ok_or_else(|| Error::NoLease(name.clone()))
        };
        egress_rule::sync_cgroup_rules(
            cgroup,
            &tickets.iter().map(open).collect::<Result<Vec<_>, _>>()?,
        )
    }

    /// The result is safe in file names, unit names and command lines. Dashes are replaced because
    /// systemd treats them as slice nesting.
    fn resource_file_name(self, resource: &str) -> String {
        let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let prefix: String = resource.chars().take(64).map(sanitize).collect();
        format!(
            "{prefix}_{:012x}",
            stable_hash(self.owner_hash, resource.as_bytes()) & 0xffff_ffff_ffff
        )
    }

    fn enrollments_dir(self) -> PathBuf {
        format!("{RUNTIME_DIRECTORY}/{:016x}/resources", self.owner_hash).into()
    }

    fn enrollment_path(self, resource: &str) -> PathBuf {
        self.enrollments_dir().join(self.resource_file_name(resource))
    }

    fn unverified_marker_path(self, resource: &str) -> PathBuf {
        self.enrollments_dir().with_file_name("unverified").join(self.resource_file_name(resource))
    }

    fn list_enrollment_paths(self) -> Result<Vec<PathBuf>, Error> {
        if !Self::is_available() {
            return Ok(Vec::new());
        }
        let directory = self.enrollments_dir();
        let listing = fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries =
            ignore_not_found(listing).map_err(Error::with_path(&directory))?.unwrap_or_default();
        entries.retain(|entry| !entry.file_name().as_bytes().starts_with(b"."));
        Ok(entries.iter().map(fs::DirEntry::path).collect())
    }

    fn ticket_symlink_path(self, ticket: &str, resource: &str) -> PathBuf {
        self.ticket_dir(ticket).path().join("members").join(self.resource_file_name(resource))
    }
}

/// Cgroups managed by systemd carry a unit suffix such as `.slice`.
fn is_managed_by_tierce(cgroup: &Cgroup) -> bool {
    cgroup.path().extension().is_none()
}

fn detach_egress_rules(member: &EnrolledResource) -> Result<(), Error> {
    let cgroup = member.cgroup.as_ref().filter(|cgroup| cgroup.path().exists());
    match cgroup.map_or(Ok(false), |cgroup| egress_rule::sync_cgroup_rules(cgroup, &[])) {
        // Another process has already detached the rule.
        Err(Error::Bpf(nix::errno::Errno::ENOENT)) => Ok(()),
        result => result.map(drop),
    }
}

fn remove_file_if_exists(path: &Path) -> Result<(), Error> {
    ignore_not_found(fs::remove_file(path)).map(drop).map_err(Error::with_path(path))
}
