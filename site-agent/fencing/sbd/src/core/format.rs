//! The disk format. Decoding never panics or allocates.
//!
//! Sector 0 is the header. Slot *n* is sector 2*n* + 1, and its mailbox is the next one. sbd uses
//! the first 65 octets of both. Tierce's additions begin at octet 128 with `TIERCE01`, and end with
//! a CRC-32C. All numbers are big-endian.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;
use tierce_remedy::Tierce;

use super::MAX_DISKS;
use super::times::Times;

/// The octets of a sector that mean something. The rest of a larger sector is zero.
pub type Sector = [u8; 512];

/// The slots of a disk.
pub const SLOTS: usize = 255;
/// The sectors that header, slots and mailboxes fill.
pub const SECTORS: usize = 1 + 2 * SLOTS;

const MAGIC: &[u8; 8] = b"SBD_SBD_";
const OURS: &[u8; 8] = b"TIERCE01";
const NAME: usize = 64;
/// Where our additions begin, and where their checksum is.
const FREE: usize = 128;
const CRC: usize = 252;

/// Where common formats have their magic number.
const SIGNATURES: &[(usize, &[u8], &str)] = &[
    (0, b"XFSB", "an XFS file system"),
    (0, b"LUKS\xba\xbe", "an encrypted LUKS volume"),
    (512, b"LABELONE", "an LVM volume"),
    (512, b"EFI PART", "a partition table"),
    (4096, b"EFI PART", "a partition table"),
    (4096, b"\xfc\x4e\x2b\xa9", "a member of a RAID"),
    (1080, b"\x53\xef", "an ext2, ext3 or ext4 file system"),
    (4086, b"SWAPSPACE2", "swap space"),
    (65_536, b"\x01\x16\x19\x70", "a GFS2 file system"),
    (65_600, b"_BHRfS_M", "a Btrfs file system"),
    (510, b"\x55\xaa", "a partition table or a boot sector"),
];

/// Names the other format that the first octets of a disk show: "an XFS file system".
fn other_data(octets: &[u8]) -> Option<&'static str> {
    let has = |at: usize, magic| octets.get(at..).is_some_and(|rest| rest.starts_with(magic));
    SIGNATURES.iter().find(|(at, magic, _)| has(*at, *magic)).map(|(.., what)| *what)
}

/// Why a disk cannot be used for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Fault {
    /// The first sector is no header.
    #[error("it has no SBD header; check the path, or create one: {}", Tierce::SbdCreate)]
    NoHeader,
    /// The disk has another format. Some formats leave an old SBD header in place.
    #[error("it has {0}, so it may be the wrong disk; check the path")]
    OtherData(&'static str),
    /// The header has a version that we do not read, or no UUID.
    #[error("its SBD header is not of version 2.1; create it again: {}", Tierce::SbdCreate)]
    Version,
    /// The header was written for another sector size.
    #[error("its SBD header is for sectors of {0} octets, and the disk has others")]
    SectorSize(u32),
    /// The header gives a node that runs sbd too short a wait for this node.
    #[error(
        "its msgwait is {} s, and this node's watchdog needs {:.1} s; \
         create it again with a longer time: {}",
        .has.as_secs(), .needs.as_secs_f32(), Tierce::SbdCreateWatchdog(&"TIME")
    )]
    Msgwait {
        /// From the header.
        has: Duration,
        /// [`Times::silent`] of the node.
        needs: Duration,
    },
    /// A read or a write has failed.
    #[error("it cannot be read or written: {}", nix::errno::Errno::from_raw(*.0).desc())]
    Io(i32),
    /// No read has ended yet.
    #[error("it does not answer")]
    Silent,
    /// The node has no slot.
    #[error("it has no slot for this node")]
    NoSlot,
    /// Two slots have the node's name.
    #[error("it has two slots for this node; create it again: {}", Tierce::SbdCreate)]
    TwoSlots,
    /// Another boot writes to the node's slot.
    #[error("another machine uses this node's slot; give each site disks of its own")]
    InUse,
    /// A slot names another site.
    #[error("another site has used it; give each site disks of its own: {}", Tierce::SbdCreate)]
    OtherSite,
    /// The sender cannot tell the disk from a copy, or from a disk of another site.
    #[error("the node was not seen writing to it, so it may be a copy or the wrong disk")]
    Unverified,
    /// No slot is free.
    #[error("all its slots are in use; create it again: {}", Tierce::SbdCreate)]
    Full,
    /// The mailbox has a pill from before the receiver started.
    #[error("its mailbox has an old message that cannot be cleared")]
    Stale,
    /// Another path of the list leads to the same disk, or to a copy of it.
    #[error("it has the same UUID as another disk of the list; name each disk once")]
    Twice,
}

/// 16 octets that are written like a UUID: the id of a boot, of a disk, or of a pill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Id(pub u128);

impl FromStr for Id {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(&text.trim().replace('-', ""), 16).map(Self)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |shift: u32, bits: u32| (self.0 >> shift) & ((1 << bits) - 1);
        write!(f, "{:08x}-{:04x}-{:04x}", part(96, 32), part(80, 16), part(64, 16))?;
        write!(f, "-{:04x}-{:012x}", part(48, 16), part(0, 48))
    }
}

/// The name of a node: 1 to 63 octets. Names that differ only in case are equal.
#[derive(Clone, Copy, Debug)]
pub struct Name([u8; NAME]);

impl Name {
    /// `None` if the text is empty, too long, or has a control character.
    pub fn new(text: &str) -> Option<Self> {
        let fits = (1..NAME).contains(&text.len()) && !text.contains(char::is_control);
        fits.then(|| Self::read(text.as_bytes()))
    }

    fn read(field: &[u8]) -> Self {
        let mut name = [0; NAME];
        let text = field.iter().take(NAME - 1).take_while(|octet| **octet != 0);
        name.iter_mut().zip(text).for_each(|(to, from)| *to = *from);
        Self(name)
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl Eq for Name {}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.0.iter().position(|octet| *octet == 0).unwrap_or(NAME);
        for chunk in self.0[..end].utf8_chunks() {
            write!(f, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

/// A checksum of the name of a site. The default stands for a receiver that knows no site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Site(u32);

impl Site {
    /// An empty name gives the default.
    pub fn named(name: &str) -> Self {
        Self(crc32c::crc32c(name.as_bytes()))
    }

    /// Whether both are known, and differ.
    fn excludes(self, other: Self) -> bool {
        self.0 != 0 && other.0 != 0 && self != other
    }
}

/// The first sector of a disk. It keeps its times in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Tells the disk from others.
    pub uuid: Id,
    /// How many slots follow.
    pub slots: u8,
    /// The octets of one sector.
    pub sector_size: u32,
    /// The watchdog's timeout on nodes that run sbd.
    pub watchdog: Duration,
    /// A node waits this long before it trusts a slot that it has claimed.
    pub allocate: Duration,
    /// sbd reads its mailbox this often.
    pub poll: Duration,
    /// sbd's sender treats a node as dead this long after the pill.
    pub msgwait: Duration,
}

impl Header {
    fn read(sector: &Sector) -> Result<Self, Fault> {
        if !sector.starts_with(MAGIC) {
            return Err(Fault::NoHeader);
        }
        if sector[8] != 2 || sector[32] == 0 {
            return Err(Fault::Version);
        }
        let seconds = |at| Duration::from_secs(u32::from_be_bytes(field(sector, at)).into());
        Ok(Self {
            uuid: id(sector, 33),
            slots: sector[9],
            sector_size: u32::from_be_bytes(field(sector, 12)),
            watchdog: seconds(16),
            allocate: seconds(20),
            poll: seconds(24),
            msgwait: seconds(28),
        })
    }

    /// Whether a node with these times may use the disk. A node that runs sbd treats it as dead
    /// after `msgwait`.
    pub fn suits(&self, times: Times) -> Result<(), Fault> {
        let (has, needs) = (self.msgwait, times.silent());
        if has < needs { Err(Fault::Msgwait { has, needs }) } else { Ok(()) }
    }

    /// As it is on the disk.
    pub fn sector(&self) -> Sector {
        let mut sector = [0; 512];
        put(&mut sector, 0, MAGIC);
        (sector[8], sector[9], sector[32]) = (2, self.slots, 1);
        put(&mut sector, 12, &self.sector_size.to_be_bytes());
        let times = [self.watchdog, self.allocate, self.poll, self.msgwait];
        for (at, time) in (16..).step_by(4).zip(times) {
            put(&mut sector, at, &(time.as_secs() as u32).to_be_bytes());
        }
        put(&mut sector, 33, &self.uuid.0.to_be_bytes());
        sector
    }
}

/// What a receiver of Tierce says about its watchdog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The watchdog does not run yet.
    #[default]
    Starting,
    /// The watchdog runs. It stops only after most disks say [`State::Clean`].
    Armed,
    /// The watchdog runs, and nobody will pet it again.
    Ending,
    /// The receiver ends in order. The machine goes on.
    Clean,
}

impl State {
    const ALL: [Self; 4] = [Self::Starting, Self::Armed, Self::Ending, Self::Clean];

    /// One word for people and scripts.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Armed => "armed",
            Self::Ending => "ending",
            Self::Clean => "stopped",
        }
    }
}

/// What a receiver of Tierce writes into its slot, several times a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// The machine's boot.
    pub boot: Id,
    /// The boot that had this slot before. It has ended.
    pub before: Id,
    /// Nanoseconds since the boot, so that no two beats are equal.
    pub count: u64,
    /// The state of the watchdog.
    pub state: State,
    /// The node's times.
    pub times: Times,
    /// How many disks the node reads.
    pub disks: u8,
    /// The node also pets while its ring has quorum.
    pub ring: bool,
    /// The watchdog is hardware, in a physical machine.
    pub hardware: bool,
    /// The node's site.
    pub site: Site,
}

/// A slot that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Whose it is.
    pub name: Name,
    /// `None`: the node runs sbd, or has never started.
    pub beat: Option<Beat>,
}

impl Slot {
    fn read(sector: &Sector) -> Option<Self> {
        let millis = |at| Duration::from_millis(u32::from_be_bytes(field(sector, at)).into());
        let beat = || {
            Some(Beat {
                boot: id(sector, 136),
                before: id(sector, 152),
                count: u64::from_be_bytes(field(sector, 168)),
                times: Times { watchdog: millis(176), grace: millis(180) },
                state: *State::ALL.get(usize::from(sector[184]))?,
                disks: Some(sector[185]).filter(|n| (1..=MAX_DISKS).contains(&usize::from(*n)))?,
                ring: sector[186] != 0,
                hardware: sector[187] != 0,
                site: Site(u32::from_be_bytes(field(sector, 188))),
            })
        };
        let name = Name::read(&sector[1..]);
        (sector[0] != 0).then(|| Self { name, beat: is_ours(sector).then(beat).flatten() })
    }

    /// As it is on the disk.
    pub fn sector(&self) -> Sector {
        let mut sector = [0; 512];
        sector[0] = 1;
        put(&mut sector, 1, &self.name.0);
        if let Some(beat) = &self.beat {
            put(&mut sector, 136, &beat.boot.0.to_be_bytes());
            put(&mut sector, 152, &beat.before.0.to_be_bytes());
            put(&mut sector, 168, &beat.count.to_be_bytes());
            put(&mut sector, 176, &(beat.times.watchdog.as_millis() as u32).to_be_bytes());
            put(&mut sector, 180, &(beat.times.grace.as_millis() as u32).to_be_bytes());
            let (ring, hardware) = (beat.ring.into(), beat.hardware.into());
            put(&mut sector, 184, &[beat.state as u8, beat.disks, ring, hardware]);
            put(&mut sector, 188, &beat.site.0.to_be_bytes());
            seal(&mut sector);
        }
        sector
    }
}

/// What a message asks for. The numbers are sbd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Clear this message, to show that the receiver runs.
    Test = 1,
    /// Reset the machine.
    Reset = 2,
    /// Switch the machine off.
    Off = 3,
    /// End the receiver, and stop the watchdog.
    Exit = 4,
    /// Crash the kernel, so that it writes a dump.
    Crashdump = 5,
}

impl Command {
    const ALL: [Self; 5] = [Self::Test, Self::Reset, Self::Off, Self::Exit, Self::Crashdump];

    /// sbd's word for it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Test => "test",
            Self::Reset => "reset",
            Self::Off => "off",
            Self::Exit => "exit",
            Self::Crashdump => "crashdump",
        }
    }

    /// Whether it ends the machine.
    pub const fn is_pill(self) -> bool {
        matches!(self, Self::Reset | Self::Off | Self::Crashdump)
    }
}

/// The message in a mailbox. A mailbox holds one, and the last writer wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    /// What it asks for.
    pub command: Command,
    /// The sender's name.
    pub from: Name,
    /// Differs for each write, so an equal message was never replaced in between. sbd writes none.
    pub number: Option<Id>,
    /// It is only for this boot of the node. `None`: for any.
    pub boot: Option<Id>,
}

impl Message {
    fn read(sector: &Sector) -> Option<Self> {
        let command = *Command::ALL.get(usize::from(sector[0]).checked_sub(1)?)?;
        let ours = |at| Some(id(sector, at)).filter(|id| id.0 != 0 && is_ours(sector));
        Some(Self { command, from: Name::read(&sector[1..]), number: ours(136), boot: ours(152) })
    }

    /// As it is on the disk.
    pub fn sector(&self) -> Sector {
        let mut sector = [0; 512];
        sector[0] = self.command as u8;
        put(&mut sector, 1, &self.from.0);
        put(&mut sector, 136, &self.number.unwrap_or_default().0.to_be_bytes());
        put(&mut sector, 152, &self.boot.unwrap_or_default().0.to_be_bytes());
        seal(&mut sector);
        sector
    }
}

/// One sector to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// Its number.
    pub at: usize,
    /// Its octets.
    pub sector: Sector,
}

impl Write {
    /// Writes slot `index`.
    pub fn slot(index: usize, slot: &Slot) -> Self {
        Self { at: 1 + 2 * index, sector: slot.sector() }
    }

    /// Writes the mailbox of slot `index`. `None` clears it.
    pub fn mailbox(index: usize, message: Option<&Message>) -> Self {
        Self { at: 2 + 2 * index, sector: message.map_or([0; 512], Message::sector) }
    }
}

/// How many sectors reach up to the mailbox of this slot. Without a slot: all.
pub fn sectors_for(index: Option<usize>) -> usize {
    index.map_or(SECTORS, |index| 3 + 2 * index)
}

/// The first sectors of a disk, from one read.
#[derive(Clone, Copy, Debug)]
pub struct Image<'a> {
    /// Its header.
    pub header: Header,
    octets: &'a [u8],
}

impl<'a> Image<'a> {
    /// `sector_size`: that of the disk, at least 512.
    pub fn new(octets: &'a [u8], sector_size: usize) -> Result<Self, Fault> {
        if let Some(what) = other_data(octets) {
            return Err(Fault::OtherData(what));
        }
        let header = Header::read(octets.first_chunk().ok_or(Fault::NoHeader)?)?;
        if header.sector_size as usize != sector_size {
            return Err(Fault::SectorSize(header.sector_size));
        }
        Ok(Self { header, octets })
    }

    fn sector(&self, at: usize) -> Option<&'a Sector> {
        self.octets.get(at * self.header.sector_size as usize..)?.first_chunk()
    }

    /// Each slot that was read with its mailbox, by index. `None`: it is free.
    pub fn slots(&self) -> impl Iterator<Item = (usize, Option<Slot>)> + use<'a> {
        let image = *self;
        (0..usize::from(self.header.slots)).map_while(move |index| {
            image.sector(2 + 2 * index)?;
            Some((index, Slot::read(image.sector(1 + 2 * index)?)))
        })
    }

    /// Whether a node of this site may use the disk.
    pub fn admits(&self, site: Site) -> Result<(), Fault> {
        let mut beats = self.slots().filter_map(|(_, slot)| slot?.beat);
        if beats.any(|beat| beat.site.excludes(site)) { Err(Fault::OtherSite) } else { Ok(()) }
    }

    /// The slot of a node, and its index.
    pub fn find(&self, name: Name) -> Result<(usize, Slot), Fault> {
        let its =
            |(index, slot): (_, Option<Slot>)| Some((index, slot.filter(|s| s.name == name)?));
        let mut found = self.slots().filter_map(its);
        let first = found.next().ok_or(Fault::NoSlot)?;
        if found.next().is_some() { Err(Fault::TwoSlots) } else { Ok(first) }
    }

    /// The message for a slot. A command that sbd does not define counts as none.
    pub fn mailbox(&self, index: usize) -> Option<Message> {
        Message::read(self.sector(2 + 2 * index)?)
    }
}

fn field<const N: usize>(sector: &Sector, at: usize) -> [u8; N] {
    std::array::from_fn(|offset| sector[at + offset])
}

fn id(sector: &Sector, at: usize) -> Id {
    Id(u128::from_be_bytes(field(sector, at)))
}

fn put(sector: &mut Sector, at: usize, octets: &[u8]) {
    sector[at..at + octets.len()].copy_from_slice(octets);
}

/// The checksum covers sbd's octets too. So our additions end when sbd changes its part.
fn seal(sector: &mut Sector) {
    put(sector, FREE, OURS);
    let checksum = crc32c::crc32c(&sector[..CRC]);
    put(sector, CRC, &checksum.to_be_bytes());
}

fn is_ours(sector: &Sector) -> bool {
    sector[FREE..].starts_with(OURS)
        && crc32c::crc32c(&sector[..CRC]) == u32::from_be_bytes(field(sector, CRC))
}
