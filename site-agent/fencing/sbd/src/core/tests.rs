//! Receivers and senders on virtual time, with disks that fail and processes that freeze.

mod simulation;

use std::time::Duration;

use tierce_tests::fuzz;
use tierce_tests::random::Random;

use super::format::{
    DiskFault, DiskImage, Header, Heartbeat, MailboxCommand, MailboxMessage, SiteHash, Slot,
    SlotName, Uuid, WatchdogState,
};
use super::receiver::MailboxReceiver;
use super::sender::PillEvidence;
use super::timeouts::SbdTimeouts;
use simulation::{FaultMode, InjectedBug, Simulation, formatted_disk};

fn slot_name(text: &str) -> SlotName {
    SlotName::new(text).unwrap()
}

/// `TIERCE_SBD_RUNS=1000000` gives the long run of docs/evidence/sbd.md.
#[test]
fn random_faults_never_yield_false_proof() {
    let runs = std::env::var("TIERCE_SBD_RUNS").map_or(3_000, |runs| runs.parse().unwrap());
    let mut counts = [0; 4];
    for seed in 0..runs {
        match Simulation::new(seed, FaultMode::Random, None).run() {
            Ok(proof) => counts[proof.map_or(3, |(evidence, _)| evidence as usize)] += 1,
            Err(evidence) => panic!("seed {seed}: {evidence:?}, but the victim still runs"),
        }
    }
    println!("answered, silent, rebooted, no proof: {counts:?}");
    assert!(counts.iter().all(|count| *count > runs / 100), "each outcome must occur: {counts:?}");
}

#[test]
fn simulation_detects_each_injected_bug() {
    for bug in [
        InjectedBug::AssumesIsolation,
        InjectedBug::FreshnessFromReadEnd,
        InjectedBug::DisarmsEarly,
        InjectedBug::SlowWatchdog,
        InjectedBug::TrustsCopies,
    ] {
        let fails = |seed| Simulation::new(seed, FaultMode::Random, Some(bug)).run().is_err();
        assert!((0..200_000).any(fails), "{bug:?}");
    }
}

#[test]
fn proof_arrives_shortly_after_watchdog_timeout() {
    for seed in 0..30 {
        let (evidence, elapsed) =
            Simulation::new(seed, FaultMode::None, None).run().unwrap().unwrap();
        assert_eq!(evidence, PillEvidence::Acknowledged);
        assert!(elapsed < Duration::from_secs(6), "{elapsed:?}");
        let (evidence, elapsed) =
            Simulation::new(seed, FaultMode::VictimFrozen, None).run().unwrap().unwrap();
        assert_eq!(evidence, PillEvidence::SilenceElapsed);
        assert!(elapsed < Duration::from_secs(8), "{elapsed:?}");
    }
}

#[test]
fn racing_nodes_each_claim_distinct_slot() {
    for seed in 0..100 {
        let (mut random, mut disk) = (Random::new(seed), formatted_disk(1, 10));
        let node = |n: u8| {
            (
                MailboxReceiver::new(
                    slot_name(&format!("n{n}")),
                    SiteHash::default(),
                    Uuid(n.into()),
                ),
                Vec::new(),
            )
        };
        let mut nodes: Vec<_> = (1..=8).map(node).collect();
        // Each step lets one random node either read or write. A write can therefore land seconds
        // after its read, even later than the header's `allocate_timeout`.
        for step in 0..3_000 {
            let (receiver, writes) = &mut nodes[random.below(8) as usize];
            if writes.is_empty() {
                let now = Duration::from_millis(step * 100);
                let image = DiskImage::parse(
                    &disk[..disk.len().min(receiver.sectors_to_read() * 512)],
                    512,
                );
                writes.extend(receiver.handle_read(now, image).required_write);
                writes.extend(
                    receiver.prepare_heartbeat_write(Heartbeat {
                        disk_count: 1,
                        ..Heartbeat::default()
                    }),
                );
            } else {
                simulation::apply_write(&mut disk, &writes.remove(0));
            }
        }
        let image = DiskImage::parse(&disk, 512).unwrap();
        for n in 1..=8_u8 {
            let (_, slot) = image.find_slot(slot_name(&format!("N{n}"))).unwrap();
            assert_eq!(slot.heartbeat.unwrap().boot_id, Uuid(n.into()), "seed {seed}");
        }
    }
}

#[test]
fn receiver_obeys_only_pills_for_current_boot() {
    let pill = |boot| MailboxMessage {
        command: MailboxCommand::Reset,
        sender: slot_name("n2"),
        nonce: None,
        target_boot_id: boot,
    };
    let obeys = |receiver: &mut MailboxReceiver, message: Option<MailboxMessage>| {
        let mut disk = formatted_disk(1, 1);
        disk[512..1024]
            .copy_from_slice(&Slot { node_name: slot_name("n1"), heartbeat: None }.encode());
        disk[1024..].copy_from_slice(&message.map_or([0; 512], |message| message.encode()));
        let outcome = receiver.handle_read(Duration::ZERO, DiskImage::parse(&disk, 512));
        (
            outcome.message_to_obey.is_some(),
            outcome.disk_health.is_ok(),
            outcome.required_write.is_some(),
        )
    };
    let mut receiver = MailboxReceiver::new(slot_name("n1"), SiteHash::default(), Uuid(7));
    assert_eq!(obeys(&mut receiver, Some(pill(Some(Uuid(7))))), (true, false, false));
    assert_eq!(obeys(&mut receiver, Some(pill(Some(Uuid(6))))), (false, true, true));
    assert_eq!(obeys(&mut receiver, Some(pill(None))), (false, false, true), "it may be old");
    assert_eq!(obeys(&mut receiver, None), (false, true, false));
    assert_eq!(obeys(&mut receiver, Some(pill(None))), (true, false, false));
    let outcome = receiver.handle_read(Duration::ZERO, DiskImage::parse(&[0; 1536], 512));
    assert_eq!(outcome.disk_health, Err(DiskFault::NoHeader));
    assert_eq!(
        receiver.prepare_heartbeat_write(Heartbeat::default()),
        None,
        "the disk may have other data now"
    );
}

#[test]
fn receiver_takes_slot_only_after_foreign_heartbeat_stops() {
    let mut receiver = MailboxReceiver::new(slot_name("n1"), SiteHash::default(), Uuid(7));
    let mut takes = |step: u64, count| {
        let heartbeat = Heartbeat {
            boot_id: Uuid(6),
            uptime_ns: count,
            watchdog_state: WatchdogState::Armed,
            disk_count: 1,
            ..Heartbeat::default()
        };
        let mut disk = formatted_disk(1, 1);
        disk[512..1024].copy_from_slice(
            &Slot { node_name: slot_name("N1"), heartbeat: Some(heartbeat) }.encode(),
        );
        let outcome =
            receiver.handle_read(Duration::from_millis(200 * step), DiskImage::parse(&disk, 512));
        assert_eq!(
            outcome.disk_health.is_ok(),
            receiver.prepare_heartbeat_write(heartbeat).is_some()
        );
        outcome.disk_health.is_ok()
    };
    assert!(!(0..50).any(|step| takes(step, step)));
    assert!((50..70).any(|step| takes(step, 49)), "that boot has ended");
}

#[test]
fn receiver_never_writes_to_foreign_disk() {
    let fault = |site, disk: &[u8]| {
        let mut receiver =
            MailboxReceiver::new(slot_name("n1"), SiteHash::from_name(site), Uuid(7));
        let outcome = receiver.handle_read(Duration::ZERO, DiskImage::parse(disk, 512));
        outcome.disk_health.err().filter(|_| outcome.required_write.is_none())
    };
    let heartbeat = Some(Heartbeat {
        site: SiteHash::from_name("paris"),
        disk_count: 1,
        ..Heartbeat::default()
    });
    let mut disk = formatted_disk(1, 4);
    disk[512..1024].copy_from_slice(&Slot { node_name: slot_name("n2"), heartbeat }.encode());
    assert_eq!((fault("paris", &disk), fault("", &disk)), (None, None));
    assert_eq!(fault("rome", &disk), Some(DiskFault::UsedByOtherSite));
    disk[4086..4096].copy_from_slice(b"SWAPSPACE2");
    assert_eq!(fault("paris", &disk), Some(DiskFault::ForeignData("swap space")));
}

#[test]
fn parse_handles_arbitrary_bytes() {
    let timeouts = SbdTimeouts::new(Duration::from_secs(5), Duration::ZERO);
    let heartbeat = Heartbeat {
        boot_id: Uuid(3),
        watchdog_state: WatchdogState::Armed,
        timeouts,
        disk_count: 1,
        ..Heartbeat::default()
    };
    let slot = Slot { node_name: slot_name("n1"), heartbeat: Some(heartbeat) };
    let mut disk = formatted_disk(1, 1);
    disk[512..1024].copy_from_slice(&slot.encode());
    assert_eq!(DiskImage::parse(&disk, 512).unwrap().find_slot(slot.node_name), Ok((0, slot)));
    let seeds = [disk];
    bolero::check!().for_each(|bytes: &[u8]| {
        for disk in fuzz::raw_and_mutated(&seeds, bytes) {
            let Ok(image) = DiskImage::parse(&disk, 512) else { continue };
            let reparsed: Header = DiskImage::parse(&image.header.encode(), 512).unwrap().header;
            assert_eq!(reparsed, image.header);
            for (index, slot) in image.slots() {
                let from = image.mailbox_message(index).map(|message| message.sender);
                let names = slot.map(|slot| slot.node_name).into_iter().chain(from);
                assert!(names.flat_map(|n| n.to_string().into_bytes()).all(|byte| byte >= b' '));
            }
        }
    });
}
