use super::*;
use tierce_tests::{fuzz, golden};

fn sample_lease() -> Lease {
    Lease { stop_at: BootTime(3), deadline: BootTime(u64::MAX - 1) }
}

fn decode_request(frame: &Frame) -> (u32, Request<'_>) {
    Request::decode(frame.as_bytes()).expect("decodes")
}

#[test]
fn requests_round_trip() {
    assert_eq!(
        decode_request(&Frame::encode_hello(7, ClientRole::Observer, 250)),
        (7, Request::Hello { role: ClientRole::Observer, watchdog_margin_ms: 250 })
    );
    assert_eq!(
        decode_request(&Frame::encode_renew_all(8, sample_lease())),
        (8, Request::RenewAll(sample_lease()))
    );
    let entry = ArmEntry { ticket: Ticket(9), term: Term(1 << 40), lease: sample_lease() };
    let frame = Frame::encode_arm(1, &[entry; MAX_BATCH_ENTRIES]).unwrap();
    let (_, Request::Arm(entries)) = decode_request(&frame) else { panic!("arm") };
    assert_eq!(entries.iter().collect::<Vec<_>>(), vec![entry; MAX_BATCH_ENTRIES]);
    let frame = Frame::encode_disarm(1, &[(Ticket(4), Term(5))]).unwrap();
    let (_, Request::Disarm(entries)) = decode_request(&frame) else { panic!("disarm") };
    assert_eq!(entries.iter().collect::<Vec<_>>(), [(Ticket(4), Term(5))]);
    let frame = Frame::encode_set_stop_command(2, Ticket(4), &[b"/bin/sh", b"-c", b""]).unwrap();
    let argv: &[u8] = b"/bin/sh\0-c\0\0";
    assert_eq!(decode_request(&frame).1, Request::SetStopCommand { ticket: Ticket(4), argv });
    assert_eq!(
        decode_request(&Frame::encode_pin_lease(2, Ticket(4), Term(6))).1,
        Request::PinLease(Ticket(4), Term(6))
    );
    let frame = Frame::encode_set_process_groups(2, Ticket(4), &[77, -1]).unwrap();
    let (_, Request::SetProcessGroups { groups, .. }) = decode_request(&frame) else {
        panic!("groups")
    };
    assert_eq!(groups.iter().collect::<Vec<_>>(), [77, -1]);
    assert_eq!(decode_request(&Frame::encode_status_request(3)).1, Request::Status);
    assert_eq!(
        decode_request(&Frame::encode_list_request(3, Ticket(2))).1,
        Request::ListTickets(Ticket(2))
    );
}

#[test]
fn replies_round_trip() {
    let ack = Ack {
        seq: 4,
        code: AckCode::InvalidLease,
        rejected_index: 3,
        armed_count: 2,
        stopping_count: 1,
    };
    assert_eq!(Reply::decode(Frame::encode_ack(ack).as_bytes()), Ok(Reply::Ack(ack)));
    let status = Status {
        seq: 5,
        pid: 9,
        is_memory_locked: true,
        last_resort_code: 3,
        earliest_due_times: sample_lease(),
        dropped_packet_count: 1 << 33,
        ..Status::default()
    };
    let frame = Frame::encode_status_reply(&status);
    assert_eq!(Reply::decode(frame.as_bytes()), Ok(Reply::Status(status)));
    let entry =
        TicketListEntry { ticket: Ticket(1), term: Term(2), lease: sample_lease(), phase_code: 2 };
    let frame = Frame::encode_list_reply(6, std::iter::repeat_n(entry, 100));
    let list = Reply::TicketList { seq: 6, entries: vec![entry; MAX_BATCH_ENTRIES] };
    assert_eq!(Reply::decode(frame.as_bytes()), Ok(list));
    let frame = Frame::encode_event(InterventionKind::Reset, Ticket(1), Term(2));
    let event = Reply::Event { kind: InterventionKind::Reset, ticket: Ticket(1), term: Term(2) };
    assert_eq!(Reply::decode(frame.as_bytes()), Ok(event));
}

#[test]
fn invalid_commands_and_headers_yield_specific_errors() {
    let long = [b'x'; MAX_STOP_COMMAND_BYTES];
    let encode_error = |argv: &[&[u8]]| Frame::encode_set_stop_command(1, Ticket(1), argv).err();
    assert_eq!(encode_error(&[b"/bin/true", &long]), Some(WireError::TooLong));
    assert_eq!(encode_error(&[b"relative"]), Some(WireError::Malformed(5)));
    assert_eq!(encode_error(&[]), Some(WireError::Malformed(5)));
    assert_eq!(encode_error(&[b"/a\0b"]), Some(WireError::Malformed(5)));
    let mut wrong_version = Frame::encode_status_request(1);
    wrong_version.bytes[4] = 9;
    assert_eq!(Request::decode(wrong_version.as_bytes()), Err(WireError::UnsupportedVersion(9)));
    assert_eq!(Request::decode(b"hello"), Err(WireError::InvalidHeader));
    assert_eq!(
        Request::decode(
            Frame::encode_ack(Ack {
                seq: 0,
                code: AckCode::Accepted,
                rejected_index: 0,
                armed_count: 0,
                stopping_count: 0
            })
            .as_bytes()
        ),
        Err(WireError::UnknownKind(128))
    );
}

fn sample_request_packets() -> Vec<Vec<u8>> {
    let entry = ArmEntry { ticket: Ticket(9), term: Term(1), lease: sample_lease() };
    let frames = vec![
        Frame::encode_hello(7, ClientRole::Agent, 250),
        Frame::encode_arm(1, &[entry; 3]).unwrap(),
        Frame::encode_renew_all(8, sample_lease()),
        Frame::encode_disarm(1, &[(Ticket(4), Term(5))]).unwrap(),
        Frame::encode_set_stop_command(2, Ticket(4), &[b"/bin/sh", b"-c", b""]).unwrap(),
        Frame::encode_pin_lease(2, Ticket(4), Term(6)),
        Frame::encode_set_process_groups(2, Ticket(4), &[77, -1]).unwrap(),
        Frame::encode_status_request(3),
        Frame::encode_list_request(3, Ticket(2)),
    ];
    frames.iter().map(|f| f.as_bytes().to_vec()).collect()
}

fn sample_reply_packets() -> Vec<Vec<u8>> {
    let entry =
        TicketListEntry { ticket: Ticket(1), term: Term(2), lease: sample_lease(), phase_code: 2 };
    let ack = Ack {
        seq: 4,
        code: AckCode::InvalidLease,
        rejected_index: 3,
        armed_count: 2,
        stopping_count: 1,
    };
    let frames = [
        Frame::encode_ack(ack),
        Frame::encode_status_reply(&Status::default()),
        Frame::encode_list_reply(6, std::iter::repeat_n(entry, 3)),
        Frame::encode_event(InterventionKind::Reset, Ticket(1), Term(2)),
    ];
    frames.iter().map(|f| f.as_bytes().to_vec()).collect()
}

#[test]
fn fuzzed_requests_decode_within_limits_or_fail() {
    let samples = sample_request_packets();
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            let Ok((_, request)) = Request::decode(&input) else { continue };
            let count = usize::from(input[7]);
            match request {
                Request::Arm(entries) => assert_eq!(entries.iter().count(), count),
                Request::Disarm(entries) => assert_eq!(entries.iter().count(), count),
                Request::SetProcessGroups { groups, .. } => {
                    assert_eq!(groups.iter().count(), count);
                }
                Request::SetStopCommand { argv, .. } => {
                    assert!(argv.len() <= MAX_STOP_COMMAND_BYTES && argv.first() == Some(&b'/'));
                    assert_eq!(argv.last(), Some(&0));
                }
                _ => {}
            }
        }
    });
}

#[test]
fn fuzzed_replies_round_trip_or_fail() {
    let samples = sample_reply_packets();
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            let reencoded = match Reply::decode(&input) {
                Ok(Reply::Ack(ack)) => Frame::encode_ack(ack),
                Ok(Reply::Status(status)) => Frame::encode_status_reply(&status),
                Ok(Reply::TicketList { seq, entries }) => {
                    Frame::encode_list_reply(seq, entries.into_iter())
                }
                Ok(Reply::Event { kind, ticket, term }) => Frame::encode_event(kind, ticket, term),
                Err(_) => continue,
            };
            assert_eq!(Reply::decode(reencoded.as_bytes()), Reply::decode(&input));
        }
    });
}

#[test]
fn decode_rejects_every_truncation() {
    let entry = ArmEntry { ticket: Ticket(9), term: Term(1), lease: sample_lease() };
    let frame = Frame::encode_arm(1, &[entry; MAX_BATCH_ENTRIES]).unwrap();
    for cut in 0..frame.as_bytes().len() {
        assert!(Request::decode(&frame.as_bytes()[..cut]).is_err(), "cut at {cut}");
    }
}

/// A guard with a watchdog keeps running while its agent is upgraded.
#[test]
fn packets_match_golden_bytes() {
    use InterventionKind::{Reset, StopFailed, StopStarted, Stopped};
    let directory = TicketDirectory { owner_hash: 3, ticket_hash: 4 };
    let mut frames = vec![
        Frame::encode_hello(1, ClientRole::Observer, 2),
        Frame::encode_set_ticket_dir(1, Ticket(2), None),
        Frame::encode_set_ticket_dir(1, Ticket(2), Some(directory)),
        Frame::encode_ring_report(1, SbdRingReport::Quorate(BootTime(2))),
        Frame::encode_ring_report(1, SbdRingReport::Left),
        Frame::encode_ring_report(1, SbdRingReport::ResetRequested),
        Frame::encode_status_reply(&Status {
            seq: 5,
            pid: 6,
            armed_count: 7,
            stopping_count: 8,
            reset_requested_count: 9,
            watchdog_margin_ms: 10,
            watchdog_timeout_ms: 11,
            last_resort_code: 3,
            is_memory_locked: true,
            is_realtime: false,
            sbd: Some(SbdStatus { disk_count: 2, has_hardware_watchdog: true }),
            earliest_due_times: sample_lease(),
            dropped_packet_count: 12,
        }),
    ];
    let events = [StopStarted, Stopped, StopFailed, Reset];
    frames.extend(events.map(|kind| Frame::encode_event(kind, Ticket(5), Term(6))));
    let packets: Vec<_> = frames.iter().map(Frame::as_bytes).collect();
    golden::assert_same_bytes("bytes/guard-other.hex", &packets);
    golden::assert_same_bytes("bytes/guard-requests.hex", &sample_request_packets());
    golden::assert_same_bytes("bytes/guard-replies.hex", &sample_reply_packets());
    let codes = AckCode::ALL.map(|code| format!("{} {code:?}", code as u16));
    for (at, code) in golden::lines("bytes/guard-codes.txt", || codes.to_vec()) {
        assert!(codes.contains(&code), "{at}: {}", golden::ADVICE);
    }
}
