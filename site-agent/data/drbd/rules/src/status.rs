//! Parses `/proc/drbd`, which the kernel prints without waiting for a disk or a peer.

/// The only version whose behaviour the tests with guests have seen.
const TESTED_VERSION: &str = "8.4.11";

tierce_ticket::keywords! {
    /// Ordered from worst to best.
    pub enum DiskState {
        Diskless = "Diskless",
        Failed = "Failed",
        Attaching = "Attaching",
        Negotiating = "Negotiating",
        Inconsistent = "Inconsistent",
        Outdated = "Outdated",
        Unknown = "DUnknown",
        /// The disk was current when it was detached, and has not met its peer since.
        Consistent = "Consistent",
        UpToDate = "UpToDate",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionState {
    /// DRBD does not try to connect.
    StandAlone,
    Connecting,
    Connected,
}

/// The state of all volumes of a resource. The worst volume decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceState {
    /// At least one volume is primary.
    pub is_primary: bool,
    pub is_peer_primary: bool,
    pub connection: ConnectionState,
    pub disk: DiskState,
    pub peer_disk: DiskState,
    /// DRBD completes no write.
    pub is_suspended: bool,
    /// Blocks are marked as out of sync although no resync runs, as after a verification.
    pub has_differences: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("/proc/drbd has a line for minor {0} that the driver does not understand")]
pub struct ParseStatusError(u32);

impl ResourceState {
    /// Returns `None` if none of `minors` is configured. One that is missing counts as diskless.
    ///
    /// # Errors
    ///
    /// Fails if the line of one of `minors` has an unknown form.
    pub fn parse(proc_drbd: &str, minors: &[u32]) -> Result<Option<Self>, ParseStatusError> {
        let mut volumes = Vec::new();
        for minor in minors {
            let prefix = format!("{minor}: ");
            let mut lines = proc_drbd.lines().map(str::trim_start);
            let line = lines.find_map(|line| line.strip_prefix(&prefix));
            if let Some(line) = line.filter(|line| !line.contains("Unconfigured")) {
                let volume = Self::parse_volume(line, lines.next().unwrap_or_default());
                volumes.push(volume.ok_or(ParseStatusError(*minor))?);
            }
        }
        let lacks_volume = volumes.len() < minors.len();
        let state = volumes.into_iter().reduce(|a, b| Self {
            is_primary: a.is_primary || b.is_primary,
            is_peer_primary: a.is_peer_primary || b.is_peer_primary,
            connection: a.connection.min(b.connection),
            disk: a.disk.min(b.disk),
            peer_disk: a.peer_disk.min(b.peer_disk),
            is_suspended: a.is_suspended || b.is_suspended,
            has_differences: a.has_differences || b.has_differences,
        });
        Ok(state.map(|s| if lacks_volume { Self { disk: DiskState::Diskless, ..s } } else { s }))
    }

    fn parse_volume(line: &str, counters: &str) -> Option<Self> {
        let field = |label| line.split_whitespace().find_map(|word| word.strip_prefix(label));
        let (role, peer_role) = field("ro:")?.split_once('/')?;
        let (disk, peer_disk) = field("ds:")?.split_once('/')?;
        let connection = match (field("cs:")?, peer_role) {
            ("StandAlone", _) => ConnectionState::StandAlone,
            (_, "Unknown") => ConnectionState::Connecting,
            _ => ConnectionState::Connected,
        };
        Some(Self {
            is_primary: role != "Secondary",
            is_peer_primary: peer_role == "Primary",
            connection,
            disk: disk.parse().ok()?,
            peer_disk: peer_disk.parse().ok()?,
            is_suspended: line.split_whitespace().last()?.starts_with('s'),
            has_differences: field("cs:") == Some("Connected")
                && (disk, peer_disk) == ("UpToDate", "UpToDate")
                && counters.split_once("oos:").is_some_and(|(_, kib)| kib.trim() != "0"),
        })
    }

    /// Returns true if each write reaches both disks, and both have all earlier ones.
    pub fn is_in_sync(&self) -> bool {
        self.disk == DiskState::UpToDate && self.peer_disk == DiskState::UpToDate
    }

    /// Returns true if the local disk holds the data of one moment, however old.
    pub fn is_consistent(&self) -> bool {
        self.disk >= DiskState::Outdated
    }
}

/// Returns `None` if the driver was tested with the module that has printed `proc_drbd`.
pub fn version_problem(proc_drbd: &str) -> Option<String> {
    let version = proc_drbd.split_whitespace().nth(1).unwrap_or("unknown");
    (version != TESTED_VERSION).then(|| {
        format!("DRBD {version} is not tested; use the kernel's own module, {TESTED_VERSION}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROC_DRBD: &str = "version: 8.4.11 (api:1/proto:86-101)
 0: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r-----
    ns:0 nr:4 dw:4 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:12
 1: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----
 2: cs:Unconfigured
10: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s-----
11: cs:Connected ro:Primary/Secondary ds:Novel/UpToDate C r-----
";

    #[test]
    fn the_worst_volume_decides() {
        let parse = |minors: &[u32]| ResourceState::parse(PROC_DRBD, minors);
        assert!(parse(&[1]).unwrap().unwrap().is_in_sync());
        assert_eq!(parse(&[0, 1]).unwrap().unwrap().disk, DiskState::Inconsistent);
        assert_eq!(parse(&[1, 2]).unwrap().unwrap().disk, DiskState::Diskless);
        assert_eq!(parse(&[2, 3]), Ok(None));
        assert_eq!(parse(&[1, 11]), Err(ParseStatusError(11)));
        let cut_off = parse(&[10]).unwrap().unwrap();
        assert!(
            cut_off.is_primary
                && cut_off.is_suspended
                && cut_off.connection == ConnectionState::Connecting
        );
    }

    #[test]
    fn only_blocks_that_no_resync_covers_are_differences() {
        for (connection, kib, expected) in
            [("Connected", 0, false), ("Connected", 4, true), ("SyncSource", 4, false)]
        {
            let text = format!(
                "0: cs:{connection} ro:Primary/Secondary ds:UpToDate/UpToDate C r-----\n oos:{kib}"
            );
            let state = ResourceState::parse(&text, &[0]).unwrap().unwrap();
            assert_eq!(state.has_differences, expected, "{text}");
        }
    }

    #[test]
    fn an_untested_version_is_refused() {
        assert_eq!(version_problem(PROC_DRBD), None);
        assert!(version_problem("version: 9.2.8 (api:2)").unwrap().contains("9.2.8"));
    }
}
