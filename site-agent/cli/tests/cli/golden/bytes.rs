//! Binary formats with their own encoders. Their crates test that the decoders agree with them.

use std::time::Duration;

use tierce_drbd_rules::Stamp;
use tierce_kdump::{CrashAnnouncement, DumpStage, SecretKey};
use tierce_member::SigningKey;
use tierce_sbd::core::format::{
    Heartbeat, MailboxCommand, MailboxMessage, SiteHash, Slot, SlotName, Uuid, WatchdogState,
};
use tierce_sbd::core::timeouts::SbdTimeouts;
use tierce_tests::golden::assert_same_bytes;
use tierce_ticket::data::Position;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::ids::{ClusterId, Incarnation, MemberId, SessionId};
use tierce_ticket::signature::{SignedProgress, SignedStatement, Statement};

fn trim_padding(block: &[u8]) -> Vec<u8> {
    block[..=block.iter().rposition(|byte| *byte != 0).unwrap()].to_vec()
}

#[test]
fn drbd_stamp() {
    let position = Position { timeline: 3, offset: 4 };
    let stamp = Stamp { data_set: 2, position, complete_at: 5, is_alone: true };
    assert_same_bytes("bytes/drbd-stamp.hex", &[trim_padding(&stamp.encode())]);
}

/// Only Tierce's extensions need samples. Other tests compare the rest with the program `sbd`.
#[test]
fn sbd_sectors() {
    use WatchdogState::{Armed, Resetting, Starting, Stopped};
    let name = SlotName::new("p1").unwrap();
    let (watchdog, petting_grace) = (Duration::from_secs(5), Duration::from_secs(6));
    let slots = [Starting, Armed, Resetting, Stopped].map(|watchdog_state| {
        let heartbeat = Heartbeat {
            boot_id: Uuid(1),
            previous_boot_id: Uuid(2),
            uptime_ns: 4,
            watchdog_state,
            timeouts: SbdTimeouts { watchdog, petting_grace },
            disk_count: 3,
            pets_on_ring_quorum: watchdog_state == Armed,
            has_hardware_watchdog: watchdog_state != Armed,
            site: SiteHash::from_name("paris"),
        };
        trim_padding(&Slot { node_name: name, heartbeat: Some(heartbeat) }.encode())
    });
    assert_same_bytes("bytes/sbd-slots.hex", &slots);
    let pill = MailboxMessage {
        command: MailboxCommand::Reset,
        sender: name,
        nonce: Some(Uuid(1)),
        target_boot_id: Some(Uuid(2)),
    };
    assert_same_bytes("bytes/sbd-pill.hex", &[trim_padding(&pill.encode())]);
}

/// The sender is in the crash kernel's initramfs, which may be older than the package.
#[test]
fn crash_announcements() {
    let uptime = Duration::from_secs(3);
    let datagrams = [DumpStage::Dumping, DumpStage::Ended].map(|stage| {
        CrashAnnouncement { node: "p1", boot_id: "boot", stage, uptime, bytes_written: 4 }
            .to_signed_datagram(&SecretKey([7; 32]))
    });
    assert_same_bytes("bytes/crash-announcements.hex", &datagrams);
}

/// Ed25519 is deterministic, so an equal signature proves that the same bytes are signed.
#[test]
fn signatures() {
    let key = SigningKey::new(Some([7; 32])).unwrap();
    let close = Statement::Close(SessionId(3));
    let statement = SignedStatement::new(&key, ClusterId([1; 16]), MemberId(2), close);
    let counters = StoreProgress { open_count: 4, record_count: 5 };
    let progress = SignedProgress::new(&key, counters, Incarnation([6; 16]));
    let signatures = [statement.signature.0.concat(), progress.signature.0.concat()];
    assert_same_bytes("bytes/signatures.hex", &signatures);
}
