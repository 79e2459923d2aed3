//! The record of which resources belong to which tickets.
//!
//! ```text
//! /run/tierce/containment/OWNER/
//!     resources/RESOURCE         lines: flags, cgroup, id, and each ticket
//!     unverified/RESOURCE        exists while its daemon could have moved out of its cgroup
//!     TICKET/lease
//!     TICKET/guard               what a new guard must know
//!     TICKET/members/RESOURCE    a link to the first file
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
    Cgroup, Error, RUNTIME_DIRECTORY, TicketDirectory, create_private_directory, descendants, hash,
    hierarchy, if_present, lacks_bpf, rule,
};

/// A repair must not bring back a member that another thread withdraws. Processes share no lock,
/// because a frozen agent would block the emergency stop with it.
static CHANGES: Mutex<()> = Mutex::new(());

/// A resource that may run under tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The resource's id.
    pub resource: String,
    /// Its tickets. It ends with the earliest lease.
    pub tickets: Vec<String>,
    /// Its parent cgroup, if it has one.
    pub cgroup: Option<Cgroup>,
    /// The cgroup gets the egress rule. A mount's sockets inherit the cgroup, so the rule would
    /// block a late unmount.
    pub confined: bool,
    /// Ending the cgroup ends all its effects (C2). This counts only while it has the rule.
    pub contained: bool,
    /// The cgroup runs stop commands that must finish, so even the last resort does not kill it.
    pub spared: bool,
}

/// The result of [`Registry::enroll`].
#[derive(Debug, Default)]
pub struct Enrollment {
    /// What was missing, although the same member was enrolled already.
    pub repairs: Vec<Repair>,
    /// The reason why a confined member lacks the egress rule. It may run, but is uncontained.
    pub unconfined: Option<Error>,
}

/// Something that had disappeared, and is in place again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The parent cgroup.
    Cgroup,
    /// The egress rule.
    Rule,
    /// The entry through which the guard finds the cgroup.
    Membership,
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cgroup => "cgroup",
            Self::Rule => "egress rule",
            Self::Membership => "entry for the guard",
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Record {
    member: Member,
    /// Without BPF, the record of its descendants stands in for the rule.
    has_rule: bool,
}

/// The beginning of a [`Record`], which the guard reads without allocating.
pub(crate) struct Summary<'a> {
    pub(crate) is_contained: bool,
    pub(crate) is_spared: bool,
    pub(crate) cgroup: Option<&'a Path>,
}

const FLAGS: [&str; 4] = ["confined", "has-rule", "contained", "spared"];

fn parse_flags(line: &[u8]) -> [bool; 4] {
    FLAGS.map(|flag| line.split(|byte| *byte == b' ').any(|word| word == flag.as_bytes()))
}

impl<'a> Summary<'a> {
    pub(crate) fn parse(record: &'a [u8]) -> Option<Self> {
        let mut lines = record.split(|byte| *byte == b'\n');
        // The third line shows that the path is complete.
        let (flags, path, _) = (lines.next()?, lines.next()?, lines.next()?);
        let cgroup = (!path.is_empty()).then(|| Path::new(OsStr::from_bytes(path)));
        let [_, has_rule, contained, is_spared] = parse_flags(flags);
        Some(Self { is_contained: has_rule && contained, is_spared, cgroup })
    }
}

impl Record {
    fn read(path: &Path) -> Result<Option<Self>, Error> {
        let parse = |text: String| Self::parse(&text).ok_or(io::ErrorKind::InvalidData.into());
        if_present(fs::read_to_string(path).and_then(parse)).map_err(Error::at(path))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let [confined, has_rule, contained, spared] = parse_flags(lines.next()?.as_bytes());
        let cgroup = Some(lines.next()?).filter(|path| !path.is_empty()).map(Cgroup::at);
        let (resource, tickets) = (lines.next()?.to_owned(), lines.map(str::to_owned).collect());
        Some(Self {
            member: Member { resource, tickets, cgroup, confined, contained, spared },
            has_rule,
        })
    }

    fn encode(&self) -> String {
        let Member { resource, tickets, cgroup, confined, contained, spared } = &self.member;
        let flags = FLAGS.into_iter().zip([*confined, self.has_rule, *contained, *spared]);
        let flags: Vec<_> = flags.filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
        let path = cgroup.as_ref().map_or(Path::new(""), Cgroup::path).display();
        format!("{}\n{path}\n{resource}\n{}", flags.join(" "), tickets.join("\n"))
    }
}

/// The members and leases of one agent or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registry {
    owner: u64,
}

impl Registry {
    /// `owner` distinguishes the agents and nodes of one machine. It touches no file.
    pub fn new(owner: &str) -> Self {
        Self { owner: hash(0, owner.as_bytes()) }
    }

    /// Whether this process may use registries. Only root may.
    pub fn is_available() -> bool {
        nix::unistd::geteuid().is_root()
    }

    /// The directory of the ticket with this name.
    pub fn ticket(self, name: &str) -> TicketDirectory {
        TicketDirectory { owner: self.owner, ticket: hash(self.owner, name.as_bytes()) }
    }

    /// The name of the resource's slice, such as `tierce-web_0123456789ab.slice`.
    pub fn slice_name(self, resource: &str) -> String {
        format!("tierce-{}.slice", self.file_name(resource))
    }

    /// Names the resource's parent cgroup on a machine without systemd. It is a child of the root,
    /// and exists while the resource is enrolled.
    pub fn cgroup(self, resource: &str) -> Result<Cgroup, Error> {
        let (root, runtime) = (hierarchy()?, Path::new(RUNTIME_DIRECTORY));
        create_private_directory(runtime)?;
        // Containers can share the hierarchy and the owner's name, but not their /run.
        let device = fs::metadata(runtime).map_err(Error::at(runtime))?.dev();
        Ok(Cgroup::at(root.join(format!("tierce-{}-{device:x}", self.file_name(resource)))))
    }

    /// Creates the member's cgroup, attaches its rules, and records it for the guard. It changes
    /// only what differs. After an error, the guard may not know the member.
    pub fn enroll(self, member: &Member) -> Result<Enrollment, Error> {
        let _lock = CHANGES.lock();
        self.apply(member)
    }

    /// Forgets a resource whose stop is proven, and removes its cgroup unless that is a slice.
    pub fn withdraw(self, resource: &str) -> Result<(), Error> {
        let _lock = CHANGES.lock();
        let Some(member) = self.member(resource)? else { return Ok(()) };
        if let Some(cgroup) = member.cgroup.clone().filter(is_ours) {
            cgroup.remove().map_err(Error::at(cgroup.path()))?;
        }
        self.remove_entries(&member)
    }

    /// Forgets a member whose processes may run on, and detaches its rules.
    pub(crate) fn release(self, member: &Member) -> Result<(), Error> {
        let _lock = CHANGES.lock();
        detach_rules(member)?;
        self.remove_entries(member)?;
        // A repair in another process may have attached them again.
        detach_rules(member)
    }

    fn remove_entries(self, member: &Member) -> Result<(), Error> {
        let resource = &member.resource;
        let links = member.tickets.iter().map(|ticket| self.link_path(ticket, resource));
        links
            .chain([self.record_path(resource), self.unverified_path(resource)])
            .try_for_each(|path| remove_file(&path))
    }

    /// Kills all members and deletes the registry, for an owner that is gone for good.
    pub fn purge(self) -> Result<(), Error> {
        for member in self.members()? {
            if let Some(cgroup) = &member.cgroup {
                let ended = cgroup.kill().and_then(|()| cgroup.wait_empty(Duration::from_secs(5)));
                ended.map_err(Error::at(cgroup.path()))?;
            }
            self.withdraw(&member.resource)?;
        }
        let directory = self.records().with_file_name("");
        if_present(fs::remove_dir_all(&directory)).map(drop).map_err(Error::at(&directory))
    }

    /// The resource as it was enrolled.
    pub fn member(self, resource: &str) -> Result<Option<Member>, Error> {
        if !Self::is_available() {
            return Ok(None);
        }
        Ok(Record::read(&self.record_path(resource))?.map(|record| record.member))
    }

    /// All enrolled resources. It fails if one record is unreadable.
    pub fn members(self) -> Result<Vec<Member>, Error> {
        let paths = self.record_paths()?;
        let records = paths.iter().filter_map(|path| Record::read(path).transpose());
        records.map(|record| Ok(record?.member)).collect()
    }

    /// Whether the resource is enrolled as contained, and has its egress rule.
    pub fn is_contained(self, resource: &str) -> bool {
        let record = fs::read(self.record_path(resource)).unwrap_or_default();
        Summary::parse(&record).is_some_and(|summary| summary.is_contained)
    }

    /// Anybody can restart a script's daemon outside its cgroup. So the empty cgroup of an
    /// *unverified* member proves nothing. A kill that finds a process there verifies the member.
    pub fn set_verified(self, resource: &str, is_verified: bool) -> Result<(), Error> {
        let path = self.unverified_path(resource);
        if is_verified {
            return remove_file(&path);
        }
        create_private_directory(&path.with_file_name(""))?;
        AtomicWrite::volatile().write(&path, "").map_err(Error::at(&path))
    }

    /// Makes a member unverified in a way that no kill undoes, because it would find only helpers.
    pub fn require_probe(self, resource: &str) -> Result<(), Error> {
        let path = self.unverified_path(resource);
        create_private_directory(&path.with_file_name(""))?;
        AtomicWrite::volatile().write(&path, "probe").map_err(Error::at(&path))
    }

    /// See [`Self::require_probe`].
    pub fn needs_probe(self, resource: &str) -> bool {
        fs::metadata(self.unverified_path(resource)).is_ok_and(|mark| mark.len() > 0)
    }

    /// See [`Self::set_verified`]. A new member is verified.
    pub fn is_verified(self, resource: &str) -> bool {
        matches!(self.unverified_path(resource).try_exists(), Ok(false))
    }

    /// Enrolls each member again. Returns those that were repaired, have lost their rule, or have
    /// failed. An unreadable record has an empty id.
    pub fn repair(self) -> Vec<(String, Result<Enrollment, Error>)> {
        let repair = |path: &PathBuf| {
            let _lock = CHANGES.lock();
            let Record { member, has_rule } = match Record::read(path) {
                Ok(record) => record?,
                Err(error) => return Some((String::new(), Err(error))),
            };
            match self.apply(&member) {
                // Another process has released it meanwhile.
                Ok(now) if now.repairs.contains(&Repair::Rule) && !path.exists() => {
                    detach_rules(&member).err().map(|error| (member.resource, Err(error)))
                }
                Ok(now) if now.repairs.is_empty() && (!has_rule || now.unconfined.is_none()) => {
                    None
                }
                // systemd removes its empty cgroups at a shutdown. Nothing has run unprotected.
                Ok(Enrollment { repairs, unconfined: None })
                    if repairs.contains(&Repair::Cgroup) && !member.cgroup.iter().any(is_ours) =>
                {
                    None
                }
                result => Some((member.resource, result)),
            }
        };
        match self.record_paths() {
            Ok(paths) => paths.iter().filter_map(repair).collect(),
            Err(error) => vec![(String::new(), Err(error))],
        }
    }

    fn apply(self, member: &Member) -> Result<Enrollment, Error> {
        if !Self::is_available() {
            return Err(Error::NotRoot);
        }
        let path = self.record_path(&member.resource);
        let previous = Record::read(&path).ok().flatten();
        let (mut enrollment, mut has_rule) = (Enrollment::default(), false);
        if let Some(cgroup) = &member.cgroup {
            enrollment.repairs.extend(cgroup.create()?.then_some(Repair::Cgroup));
            let tickets = if member.confined { &member.tickets[..] } else { &[] };
            match self.confine(cgroup, tickets) {
                Ok(has_changed) => {
                    has_rule = !tickets.is_empty();
                    enrollment.repairs.extend(has_changed.then_some(Repair::Rule));
                }
                Err(error) => enrollment.unconfined = Some(error),
            }
        }
        let record = Record { member: member.clone(), has_rule };
        let is_unchanged = previous.as_ref() == Some(&record);
        if !is_unchanged {
            create_private_directory(&self.records())?;
            AtomicWrite::volatile().write(&path, record.encode()).map_err(Error::at(&path))?;
        }
        for ticket in &member.tickets {
            let link = self.link_path(ticket, &member.resource);
            if !link.exists() {
                create_private_directory(&self.ticket(ticket).path().join("members"))?;
                replace_symlink(&path, &link).map_err(Error::at(&link))?;
                enrollment.repairs.push(Repair::Membership);
            }
        }
        let earlier_tickets = previous.iter().flat_map(|record| &record.member.tickets);
        for ticket in earlier_tickets.filter(|ticket| !member.tickets.contains(ticket)) {
            remove_file(&self.link_path(ticket, &member.resource))?;
        }
        if !is_unchanged {
            enrollment.repairs.clear();
        }
        Ok(enrollment)
    }

    fn confine(self, cgroup: &Cgroup, tickets: &[String]) -> Result<bool, Error> {
        if lacks_bpf() && !tickets.is_empty() {
            if let Some(name) = tickets.iter().find(|name| self.ticket(name).lease().is_none()) {
                return Err(Error::NoLease(name.clone()));
            }
            return descendants::record(cgroup).map(|()| false).map_err(Error::at(cgroup.path()));
        }
        let open = |name: &String| {
            self.ticket(name).lease_map()?.ok_or_else(|| Error::NoLease(name.clone()))
        };
        rule::apply(cgroup, &tickets.iter().map(open).collect::<Result<Vec<_>, _>>()?)
    }

    /// A name that suits files, units and command lines. A dash would nest a slice.
    fn file_name(self, resource: &str) -> String {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let prefix: String = resource.chars().take(64).map(plain).collect();
        format!("{prefix}_{:012x}", hash(self.owner, resource.as_bytes()) & 0xffff_ffff_ffff)
    }

    fn records(self) -> PathBuf {
        format!("{RUNTIME_DIRECTORY}/{:016x}/resources", self.owner).into()
    }

    fn record_path(self, resource: &str) -> PathBuf {
        self.records().join(self.file_name(resource))
    }

    fn unverified_path(self, resource: &str) -> PathBuf {
        self.records().with_file_name("unverified").join(self.file_name(resource))
    }

    fn record_paths(self) -> Result<Vec<PathBuf>, Error> {
        if !Self::is_available() {
            return Ok(Vec::new());
        }
        let directory = self.records();
        let listing = fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = if_present(listing).map_err(Error::at(&directory))?.unwrap_or_default();
        entries.retain(|entry| !entry.file_name().as_bytes().starts_with(b"."));
        Ok(entries.iter().map(fs::DirEntry::path).collect())
    }

    fn link_path(self, ticket: &str, resource: &str) -> PathBuf {
        self.ticket(ticket).path().join("members").join(self.file_name(resource))
    }
}

/// The cgroups of systemd have the suffix of their unit.
fn is_ours(cgroup: &Cgroup) -> bool {
    cgroup.path().extension().is_none()
}

fn detach_rules(member: &Member) -> Result<(), Error> {
    let cgroup = member.cgroup.as_ref().filter(|cgroup| cgroup.path().exists());
    match cgroup.map_or(Ok(false), |cgroup| rule::apply(cgroup, &[])) {
        // Another process was faster.
        Err(Error::Bpf(nix::errno::Errno::ENOENT)) => Ok(()),
        result => result.map(drop),
    }
}

fn remove_file(path: &Path) -> Result<(), Error> {
    if_present(fs::remove_file(path)).map(drop).map_err(Error::at(path))
}
