//! Compares the log of a standby with that of another standby on the same timeline (D10).
//!
//! Equal offsets prove nothing once a server has written on a timeline that it did not begin. The
//! last shared bytes do, because each record has a checksum and the offset of its predecessor.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use data_encoding::HEXLOWER;
use tierce_driver_api::tools::blocking;
use tierce_driver_api::{Result, ensure};

use crate::lsn::Lsn;
use crate::observe::ServerStatus;
use crate::remote::RemoteServer;
use crate::server::LocalServer;
use crate::session::parse_column;

const SAMPLE_BYTES: u64 = 512;
const SCAN_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub struct LogComparison {
    /// The logs differ just before the end of the shorter one.
    differs: bool,
    is_remote_longer: bool,
    /// The remote server has had an upstream, and shows no trace of a recovery of its own.
    is_remote_replicated: bool,
}

impl LogComparison {
    /// `status` describes the local standby, which replays `timeline`. Only the log that it has
    /// replayed counts.
    ///
    /// # Errors
    ///
    /// Fails unless `remote` is a standby of the same database on that timeline, and both servers
    /// still have the segment in which the shorter log ends.
    pub async fn query(
        server: &LocalServer,
        status: &ServerStatus,
        timeline: u32,
        remote: &RemoteServer,
    ) -> Result<Self> {
        let identity = remote.identify(server).await?;
        ensure!(
            identity.system_id == status.system_identifier.cast_unsigned().to_string()
                && identity.timeline == timeline,
            "it has another database or timeline"
        );
        let end = identity.flushed.0.min(status.durable_offset);
        let (last_byte, size) = (end.saturating_sub(1), status.wal_layout.segment_size);
        let segment = format!("pg_wal/{}", Lsn(last_byte).segment_file(timeline, size.get()));
        let path = server.directory.join(&segment);
        let (start, sample) =
            blocking(move || Ok(read_sample(&File::open(path)?, last_byte % size + 1)?)).await?;
        let sql = format!(
            "select encode(pg_read_binary_file('{segment}', {start}, {}, false), 'hex'),
                pg_last_wal_receive_lsn() is not null
                and not (checkpoint_lsn = redo_lsn and prev_timeline_id = {timeline})
            from pg_control_checkpoint() where pg_is_in_recovery()",
            sample.len()
        );
        let answer = remote.query(server, &sql).await?;
        ensure!(!answer.is_empty(), "it is a primary");
        let row: Vec<_> = answer.split('|').collect();
        Ok(Self {
            differs: parse_column::<String>(&row, 0)? != HEXLOWER.encode(&sample),
            is_remote_longer: identity.flushed.0 > status.durable_offset,
            is_remote_replicated: row.get(1) == Some(&"t"),
        })
    }

    /// True if the local standby would only gain log from the remote one.
    pub fn remote_extends_local(self) -> bool {
        self.is_remote_longer && !self.differs
    }

    /// True if the remote standby has received other records than the local log has.
    pub(crate) fn remote_contradicts_local(self) -> bool {
        self.differs && self.is_remote_replicated
    }
}

/// Returns the last bytes before `end`, with their offset in the file. It skips the zeros at the
/// end, because a standby may lack the padding after a segment switch.
fn read_sample(segment: &File, mut end: u64) -> io::Result<(u64, Vec<u8>)> {
    let read_before = |end: u64, max_bytes: u64| {
        let start = end.saturating_sub(max_bytes);
        let mut bytes = vec![0; (end - start) as usize];
        segment.read_exact_at(&mut bytes, start).map(|()| (start, bytes))
    };
    while end > 0 {
        let (start, bytes) = read_before(end, SCAN_BYTES)?;
        if let Some(index) = bytes.iter().rposition(|byte| *byte != 0) {
            return read_before(start + index as u64 + 1, SAMPLE_BYTES);
        }
        end = start;
    }
    Err(io::Error::other("the segment is empty"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_ends_before_the_padding() {
        let segment = tempfile::tempfile().unwrap();
        segment.set_len(1 << 20).unwrap();
        assert!(read_sample(&segment, 1 << 20).is_err());
        segment.write_all_at(&[7; 2000], 0).unwrap();
        for (end, start, length) in [(1 << 20, 1488, 512), (1000, 488, 512), (160, 0, 160)] {
            assert_eq!(read_sample(&segment, end).unwrap(), (start, vec![7; length]));
        }
    }
}
