//! The disk format. Decoding never panics or allocates.
//!
//! Sector 0 is the header. Slot *n* is sector 2*n* + 1, and its mailbox is the next sector.
//! ClusterLabs sbd uses only the first 65 bytes of a slot or a mailbox. Tierce adds an extension to
//! both, which starts at byte 128 with `TIERCE01` and ends with a CRC-32C. All numbers are
//! big-endian.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;
use tierce_remedy::Tierce;

use super::MAX_DISKS;
use super::timeouts::SbdTimeouts;

/// Only the first 512 bytes of a sector are used. The rest of a larger sector is zero.
pub type Sector = [u8; 512];

pub const MAX_SLOTS: usize = 255;
/// One header, plus a slot and a mailbox for each of up to `MAX_SLOTS` nodes.
pub const SBD_AREA_SECTORS: usize = 1 + 2 * MAX_SLOTS;

const HEADER_MAGIC: &[u8; 8] = b"SBD_SBD_";
const EXTENSION_MAGIC: &[u8; 8] = b"TIERCE01";
const NAME_FIELD_BYTES: usize = 64;
const EXTENSION_OFFSET: usize = 128;
const CRC_OFFSET: usize = 252;

/// The byte offset, magic number and description of common formats that must not be overwritten.
const FOREIGN_SIGNATURES: &[(usize, &[u8], &str)] = &[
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

/// Returns a description such as "an XFS file system". `bytes` must start at the disk's first
/// sector.
fn detect_foreign_format(bytes: &[u8]) -> Option<&'static str> {
    let has_magic =
        |offset: usize, magic| bytes.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    FOREIGN_SIGNATURES
        .iter()
        .find(|(offset, magic, _)| has_magic(*offset, *magic))
        .map(|(.., description)| *description)
}

/// The reason why a node cannot use a disk. Each message is worded to be printed after the disk's
/// path, as `PATH: MESSAGE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DiskFault {
    #[error("it has no SBD header; check the path, or create one: {}", Tierce::SbdCreate)]
    NoHeader,
    /// The disk has the signature of another format. This takes precedence over a valid SBD header,
    /// because some formatting tools leave the first sector as it is.
    #[error("it has {0}, so it may be the wrong disk; check the path")]
    ForeignData(&'static str),
    /// Includes headers of version 2.0, which have no UUID.
    #[error("its SBD header is not of version 2.1; create it again: {}", Tierce::SbdCreate)]
    UnsupportedVersion,
    #[error("its SBD header is for sectors of {0} bytes, but the disk has another sector size")]
    SectorSizeMismatch(u32),
    /// The header's `msgwait` is so short that a peer running ClusterLabs sbd would treat this node
    /// as dead before this node's watchdog is certain to have fired.
    #[error(
        "its msgwait is {} s, and this node's watchdog needs {:.1} s; \
         create it again with a longer time: {}",
        .configured.as_secs(), .required.as_secs_f32(), Tierce::SbdCreateWatchdog(&"TIME")
    )]
    MsgwaitTooShort {
        /// The `msgwait` in the disk's header.
        configured: Duration,
        /// The longest time that the node's reset can take (`SbdTimeouts::silent_victim_wait`).
        required: Duration,
    },
    /// Holds the `errno` of the failed read or write.
    #[error("it cannot be read or written: {}", nix::errno::Errno::from_raw(*.0).desc())]
    Io(i32),
    /// No read has completed yet.
    #[error("it does not answer")]
    Unresponsive,
    #[error("it has no slot for this node")]
    NoSlot,
    #[error("it has two slots for this node; create it again: {}", Tierce::SbdCreate)]
    DuplicateSlot,
    /// The slot has a recent heartbeat from another boot.
    #[error("another machine uses this node's slot; give each site disks of its own")]
    SlotInUse,
    /// A heartbeat on the disk carries the hash of another site's name.
    #[error("another site has used it; give each site disks of its own: {}", Tierce::SbdCreate)]
    UsedByOtherSite,
    /// The victim was never seen writing to this disk, so the sender cannot rule out that it is a
    /// copy or belongs to another site.
    #[error("the node was not seen writing to it, so it may be a copy or the wrong disk")]
    Unverified,
    #[error("all its slots are in use; create it again: {}", Tierce::SbdCreate)]
    NoFreeSlot,
    /// The mailbox holds a message that may predate this boot and is not cleared yet. Also reported
    /// while it holds a pill for this boot.
    #[error("its mailbox has an old message that cannot be cleared")]
    StaleMessage,
    /// Another configured path leads to the same disk, or to a copy of it.
    #[error("it has the same UUID as another disk of the list; name each disk once")]
    DuplicateUuid,
}

/// Identifies a boot, a disk or a pill. Displayed like a UUID, but any 128 bits are valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uuid(pub u128);

impl FromStr for Uuid {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(&text.trim().replace('-', ""), 16).map(Self)
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |shift: u32, bits: u32| (self.0 >> shift) & ((1 << bits) - 1);
        write!(f, "{:08x}-{:04x}-{:04x}", part(96, 32), part(80, 16), part(64, 16))?;
        write!(f, "-{:04x}-{:012x}", part(48, 16), part(0, 48))
    }
}

/// A node name of 1 to 63 bytes. Comparison ignores ASCII case.
#[derive(Clone, Copy, Debug)]
pub struct SlotName([u8; NAME_FIELD_BYTES]);

impl SlotName {
    /// `None` if the text is empty, too long, or has a control character.
    pub fn new(text: &str) -> Option<Self> {
        let is_valid =
            (1..NAME_FIELD_BYTES).contains(&text.len()) && !text.contains(char::is_control);
        is_valid.then(|| Self::decode(text.as_bytes()))
    }

    fn decode(field: &[u8]) -> Self {
        let mut name = [0; NAME_FIELD_BYTES];
        let text = field.iter().take(NAME_FIELD_BYTES - 1).take_while(|byte| **byte != 0);
        name.iter_mut().zip(text).for_each(|(to, from)| *to = *from);
        Self(name)
    }
}

impl PartialEq for SlotName {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl Eq for SlotName {}

impl fmt::Display for SlotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.0.iter().position(|byte| *byte == 0).unwrap_or(NAME_FIELD_BYTES);
        for chunk in self.0[..end].utf8_chunks() {
            write!(f, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

/// The CRC-32C of a site's name. The default, zero, means that the site is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteHash(u32);

impl SiteHash {
    /// An empty name gives the default.
    pub fn from_name(name: &str) -> Self {
        Self(crc32c::crc32c(name.as_bytes()))
    }

    /// Two hashes conflict only if they differ and both sites are known (not zero).
    fn conflicts_with(self, other: Self) -> bool {
        self.0 != 0 && other.0 != 0 && self != other
    }
}

/// The first sector of a disk. Durations are stored in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub uuid: Uuid,
    pub slot_count: u8,
    /// In bytes.
    pub sector_size: u32,
    /// The watchdog timeout of nodes that run ClusterLabs sbd. A Tierce node publishes its own in
    /// its `Heartbeat`.
    pub watchdog_timeout: Duration,
    /// A node waits this long before it trusts a slot that it has claimed.
    pub allocate_timeout: Duration,
    /// How often a node that runs ClusterLabs sbd reads its mailbox.
    pub poll_interval: Duration,
    /// ClusterLabs sbd treats a node as dead this long after it has written a poison pill for it.
    pub msgwait: Duration,
}

impl Header {
    fn decode(sector: &Sector) -> Result<Self, DiskFault> {
        if !sector.starts_with(HEADER_MAGIC) {
            return Err(DiskFault::NoHeader);
        }
        if sector[8] != 2 || sector[32] == 0 {
            return Err(DiskFault::UnsupportedVersion);
        }
        let seconds =
            |offset| Duration::from_secs(u32::from_be_bytes(read_array(sector, offset)).into());
        Ok(Self {
            uuid: read_uuid(sector, 33),
            slot_count: sector[9],
            sector_size: u32::from_be_bytes(read_array(sector, 12)),
            watchdog_timeout: seconds(16),
            allocate_timeout: seconds(20),
            poll_interval: seconds(24),
            msgwait: seconds(28),
        })
    }

    /// A peer that runs ClusterLabs sbd treats this node as dead `msgwait` after writing a pill. So
    /// `msgwait` must cover the longest time that this node's reset can take.
    ///
    /// # Errors
    ///
    /// Returns `MsgwaitTooShort` if `msgwait` is less than the node's `silent_victim_wait`.
    pub fn check_msgwait(&self, timeouts: SbdTimeouts) -> Result<(), DiskFault> {
        let (configured, required) = (self.msgwait, timeouts.silent_victim_wait());
        if configured < required {
            Err(DiskFault::MsgwaitTooShort { configured, required })
        } else {
            Ok(())
        }
    }

    pub fn encode(&self) -> Sector {
        let mut sector = [0; 512];
        write_bytes(&mut sector, 0, HEADER_MAGIC);
        (sector[8], sector[9], sector[32]) = (2, self.slot_count, 1);
        write_bytes(&mut sector, 12, &self.sector_size.to_be_bytes());
        let times =
            [self.watchdog_timeout, self.allocate_timeout, self.poll_interval, self.msgwait];
        for (offset, time) in (16..).step_by(4).zip(times) {
            write_bytes(&mut sector, offset, &(time.as_secs() as u32).to_be_bytes());
        }
        write_bytes(&mut sector, 33, &self.uuid.0.to_be_bytes());
        sector
    }
}

/// Published in each heartbeat, so that a sender knows whether it can rely on the watchdog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchdogState {
    /// The watchdog does not run yet.
    #[default]
    Starting,
    /// The watchdog runs. It is disabled only after a read quorum of the disks shows `Stopped`.
    Armed,
    /// The watchdog runs, and nobody will pet it again.
    Resetting,
    /// The receiver shuts down cleanly, and the machine keeps running.
    Stopped,
}

impl WatchdogState {
    const ALL: [Self; 4] = [Self::Starting, Self::Armed, Self::Resetting, Self::Stopped];

    /// The name used in text and JSON output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Armed => "armed",
            Self::Resetting => "ending",
            Self::Stopped => "stopped",
        }
    }
}

/// A Tierce receiver writes this record into its slot several times a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    pub boot_id: Uuid,
    /// The boot that used this slot before. A sender takes it as evidence that this earlier boot
    /// has ended.
    pub previous_boot_id: Uuid,
    /// Changes with every heartbeat, so that a reader can tell that the node is still running.
    pub uptime_ns: u64,
    pub watchdog_state: WatchdogState,
    pub timeouts: SbdTimeouts,
    /// The number of disks configured at the node, from 1 to `MAX_DISKS`.
    pub disk_count: u8,
    /// The node keeps petting its watchdog without disks, as long as its ring has quorum.
    pub pets_on_ring_quorum: bool,
    /// False for a software watchdog, and for any watchdog in a virtual machine.
    pub has_hardware_watchdog: bool,
    pub site: SiteHash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    pub node_name: SlotName,
    /// `None` if the node runs ClusterLabs sbd, or has not written a heartbeat yet.
    pub heartbeat: Option<Heartbeat>,
}

impl Slot {
    fn decode(sector: &Sector) -> Option<Self> {
        let millis =
            |offset| Duration::from_millis(u32::from_be_bytes(read_array(sector, offset)).into());
        let heartbeat = || {
            Some(Heartbeat {
                boot_id: read_uuid(sector, 136),
                previous_boot_id: read_uuid(sector, 152),
                uptime_ns: u64::from_be_bytes(read_array(sector, 168)),
                timeouts: SbdTimeouts { watchdog: millis(176), petting_grace: millis(180) },
                watchdog_state: *WatchdogState::ALL.get(usize::from(sector[184]))?,
                disk_count: Some(sector[185])
                    .filter(|n| (1..=MAX_DISKS).contains(&usize::from(*n)))?,
                pets_on_ring_quorum: sector[186] != 0,
                has_hardware_watchdog: sector[187] != 0,
                site: SiteHash(u32::from_be_bytes(read_array(sector, 188))),
            })
        };
        let name = SlotName::decode(&sector[1..]);
        (sector[0] != 0).then(|| Self {
            node_name: name,
            heartbeat: has_valid_extension(sector).then(heartbeat).flatten(),
        })
    }

    pub fn encode(&self) -> Sector {
        let mut sector = [0; 512];
        sector[0] = 1;
        write_bytes(&mut sector, 1, &self.node_name.0);
        if let Some(heartbeat) = &self.heartbeat {
            write_bytes(&mut sector, 136, &heartbeat.boot_id.0.to_be_bytes());
            write_bytes(&mut sector, 152, &heartbeat.previous_boot_id.0.to_be_bytes());
            write_bytes(&mut sector, 168, &heartbeat.uptime_ns.to_be_bytes());
            write_bytes(
                &mut sector,
                176,
                &(heartbeat.timeouts.watchdog.as_millis() as u32).to_be_bytes(),
            );
            write_bytes(
                &mut sector,
                180,
                &(heartbeat.timeouts.petting_grace.as_millis() as u32).to_be_bytes(),
            );
            let (ring, hardware) =
                (heartbeat.pets_on_ring_quorum.into(), heartbeat.has_hardware_watchdog.into());
            write_bytes(
                &mut sector,
                184,
                &[heartbeat.watchdog_state as u8, heartbeat.disk_count, ring, hardware],
            );
            write_bytes(&mut sector, 188, &heartbeat.site.0.to_be_bytes());
            write_extension_magic_and_crc(&mut sector);
        }
        sector
    }
}

/// The discriminants are sbd's on-disk values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailboxCommand {
    /// Asks the receiver to clear the message, which shows that the receiver is running.
    Test = 1,
    Reset = 2,
    Off = 3,
    /// Asks the receiver to stop the watchdog and exit.
    Exit = 4,
    /// Crash the kernel, so that it writes a dump.
    Crashdump = 5,
}

impl MailboxCommand {
    const ALL: [Self; 5] = [Self::Test, Self::Reset, Self::Off, Self::Exit, Self::Crashdump];

    /// The spelling is that of sbd's command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Test => "test",
            Self::Reset => "reset",
            Self::Off => "off",
            Self::Exit => "exit",
            Self::Crashdump => "crashdump",
        }
    }

    /// A poison pill is a command that takes the machine down.
    pub const fn is_pill(self) -> bool {
        matches!(self, Self::Reset | Self::Off | Self::Crashdump)
    }
}

/// The message in a mailbox. A mailbox holds one, and the last writer wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxMessage {
    pub command: MailboxCommand,
    pub sender: SlotName,
    /// Unique per write. If two reads show the same nonce, the message stayed in the mailbox for
    /// the whole time between them. ClusterLabs sbd writes no nonce.
    pub nonce: Option<Uuid>,
    /// The boot of the node that must obey the message. Other boots ignore it. With `None`, a
    /// receiver obeys only if it has seen the mailbox empty before.
    pub target_boot_id: Option<Uuid>,
}

impl MailboxMessage {
    fn decode(sector: &Sector) -> Option<Self> {
        let command = *MailboxCommand::ALL.get(usize::from(sector[0]).checked_sub(1)?)?;
        let extension_id = |offset| {
            Some(read_uuid(sector, offset)).filter(|id| id.0 != 0 && has_valid_extension(sector))
        };
        Some(Self {
            command,
            sender: SlotName::decode(&sector[1..]),
            nonce: extension_id(136),
            target_boot_id: extension_id(152),
        })
    }

    pub fn encode(&self) -> Sector {
        let mut sector = [0; 512];
        sector[0] = self.command as u8;
        write_bytes(&mut sector, 1, &self.sender.0);
        write_bytes(&mut sector, 136, &self.nonce.unwrap_or_default().0.to_be_bytes());
        write_bytes(&mut sector, 152, &self.target_boot_id.unwrap_or_default().0.to_be_bytes());
        write_extension_magic_and_crc(&mut sector);
        sector
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SectorWrite {
    pub sector_index: usize,
    pub data: Sector,
}

impl SectorWrite {
    pub fn for_slot(index: usize, slot: &Slot) -> Self {
        Self { sector_index: 1 + 2 * index, data: slot.encode() }
    }

    /// A `message` of `None` clears the mailbox.
    pub fn for_mailbox(index: usize, message: Option<&MailboxMessage>) -> Self {
        Self { sector_index: 2 + 2 * index, data: message.map_or([0; 512], MailboxMessage::encode) }
    }
}

/// Returns how many sectors to read from the start of the disk to include the mailbox of slot
/// `index`. For `None`, returns `SBD_AREA_SECTORS`.
pub fn sectors_through_mailbox(index: Option<usize>) -> usize {
    index.map_or(SBD_AREA_SECTORS, |index| 3 + 2 * index)
}

/// The first sectors of a disk, from one read.
#[derive(Clone, Copy, Debug)]
pub struct DiskImage<'a> {
    pub header: Header,
    bytes: &'a [u8],
}

impl<'a> DiskImage<'a> {
    /// `sector_size` is the device's sector size in bytes, at least 512.
    ///
    /// # Errors
    ///
    /// Fails if the bytes show a foreign format, have no SBD header of version 2.1, or the header
    /// names another sector size.
    pub fn parse(bytes: &'a [u8], sector_size: usize) -> Result<Self, DiskFault> {
        if let Some(description) = detect_foreign_format(bytes) {
            return Err(DiskFault::ForeignData(description));
        }
        let header = Header::decode(bytes.first_chunk().ok_or(DiskFault::NoHeader)?)?;
        if header.sector_size as usize != sector_size {
            return Err(DiskFault::SectorSizeMismatch(header.sector_size));
        }
        Ok(Self { header, bytes })
    }

    fn sector(&self, index: usize) -> Option<&'a Sector> {
        self.bytes.get(index * self.header.sector_size as usize..)?.first_chunk()
    }

    /// Yields `None` for a free slot. Stops at the first slot whose mailbox lies beyond the image.
    pub fn slots(&self) -> impl Iterator<Item = (usize, Option<Slot>)> + use<'a> {
        let image = *self;
        (0..usize::from(self.header.slot_count)).map_while(move |index| {
            image.sector(2 + 2 * index)?;
            Some((index, Slot::decode(image.sector(1 + 2 * index)?)))
        })
    }

    /// Checks that a node of `site` may use the disk.
    ///
    /// # Errors
    ///
    /// Returns `UsedByOtherSite` if a heartbeat in the image names another site.
    pub fn check_unused_by_other_site(&self, site: SiteHash) -> Result<(), DiskFault> {
        let mut heartbeats = self.slots().filter_map(|(_, slot)| slot?.heartbeat);
        if heartbeats.any(|heartbeat| heartbeat.site.conflicts_with(site)) {
            Err(DiskFault::UsedByOtherSite)
        } else {
            Ok(())
        }
    }

    /// Returns the index and the content of the node's slot.
    ///
    /// # Errors
    ///
    /// Returns `NoSlot` or `DuplicateSlot` unless exactly one slot has this name.
    pub fn find_slot(&self, name: SlotName) -> Result<(usize, Slot), DiskFault> {
        let matching =
            |(index, slot): (_, Option<Slot>)| Some((index, slot.filter(|s| s.node_name == name)?));
        let mut found = self.slots().filter_map(matching);
        let first = found.next().ok_or(DiskFault::NoSlot)?;
        if found.next().is_some() { Err(DiskFault::DuplicateSlot) } else { Ok(first) }
    }

    /// Returns `None` for an empty mailbox, and for a command that sbd does not define.
    pub fn mailbox_message(&self, index: usize) -> Option<MailboxMessage> {
        MailboxMessage::decode(self.sector(2 + 2 * index)?)
    }
}

fn read_array<const N: usize>(sector: &Sector, start: usize) -> [u8; N] {
    std::array::from_fn(|offset| sector[start + offset])
}

fn read_uuid(sector: &Sector, offset: usize) -> Uuid {
    Uuid(u128::from_be_bytes(read_array(sector, offset)))
}

fn write_bytes(sector: &mut Sector, offset: usize, bytes: &[u8]) {
    sector[offset..offset + bytes.len()].copy_from_slice(bytes);
}

/// The checksum also covers the bytes that ClusterLabs sbd uses, so the extension becomes invalid
/// if sbd changes them.
fn write_extension_magic_and_crc(sector: &mut Sector) {
    write_bytes(sector, EXTENSION_OFFSET, EXTENSION_MAGIC);
    let checksum = crc32c::crc32c(&sector[..CRC_OFFSET]);
    write_bytes(sector, CRC_OFFSET, &checksum.to_be_bytes());
}

fn has_valid_extension(sector: &Sector) -> bool {
    sector[EXTENSION_OFFSET..].starts_with(EXTENSION_MAGIC)
        && crc32c::crc32c(&sector[..CRC_OFFSET])
            == u32::from_be_bytes(read_array(sector, CRC_OFFSET))
}
