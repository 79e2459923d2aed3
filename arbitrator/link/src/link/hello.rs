//! The hello is the first frame in each direction. Two members use it to agree on one connection.
//!
//! Two sites dial each other, so two connections may come up at once. Each side may also hold one
//! that the other has given up. Closing the wrong one would make the pair flap. So each dialler
//! sends the ID of its process, the number of this dial, and the last of the *other* side's dials
//! that it accepted. From these, [`choose_connection`] makes the same choice at both ends:
//! 1. If the peer has restarted, its new connection wins, because the old one is dead.
//! 2. Of two dials by the same side, the later one wins.
//! 3. Of two dials by different sides, the dial by the member whose name sorts first wins. The
//!    exception is when the other member dialled after it had accepted that connection. It must
//!    then have dropped the connection, so its own dial wins.

use bytes::Bytes;

use super::Placement;
use crate::frame::encode_frame_header;
use crate::identity::Name;
use crate::limits::MAX_HELLO_BYTES;

const HELLO_MAGIC: [u8; 4] = *b"TRCE";
const HELLO_BODY_BYTES: usize = 4 + 5 * 8;

/// Chosen at random each time a link is bound, so that a peer can distinguish a restart from a
/// reconnection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IncarnationId(pub(super) u64);

/// Counts the dials to one peer, starting at 1. Zero means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DialSeq(pub(super) u64);

/// Identifies the latest connection that this side accepted from the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AcceptedDial {
    pub(super) incarnation: IncarnationId,
    pub(super) dial_seq: DialSeq,
}

/// In the accepting side's reply, only `incarnation` is meaningful; the other fields are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) incarnation: IncarnationId,
    pub(super) dial_seq: DialSeq,
    pub(super) last_accepted: AcceptedDial,
    pub(super) placement: Placement,
}

impl Hello {
    /// Returns true if the dialler cannot be at the other end of `current`. A process sends a hello
    /// only while it has no connection, but it may accept one while the hello is on its way.
    pub(super) fn disowns(&self, current: &ConnectionOrigin, local: IncarnationId) -> bool {
        let AcceptedDial { incarnation, dial_seq } = self.last_accepted;
        let was_dropped = if current.dialled_locally {
            incarnation == local && dial_seq >= current.dial_seq
        } else {
            self.dial_seq > current.dial_seq
        };
        was_dropped || self.incarnation != current.peer_incarnation
    }

    pub(super) fn encode_frame(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(4 + HELLO_BODY_BYTES);
        // Cannot fail, because the body is far smaller than `MAX_HELLO_BYTES`.
        out.extend(encode_frame_header(HELLO_BODY_BYTES, MAX_HELLO_BYTES).unwrap_or_default());
        out.extend(HELLO_MAGIC);
        for field in [
            self.incarnation.0,
            self.dial_seq.0,
            self.last_accepted.incarnation.0,
            self.last_accepted.dial_seq.0,
            self.placement as u64,
        ] {
            out.extend(field.to_be_bytes());
        }
        out
    }

    /// Trailing bytes are ignored, so that later versions can add fields.
    pub(super) fn decode(body: &Bytes) -> Option<Self> {
        let rest = body.strip_prefix(&HELLO_MAGIC)?;
        let field = |i: usize| -> Option<u64> {
            Some(u64::from_be_bytes(rest.get(i * 8..i * 8 + 8)?.try_into().ok()?))
        };
        Some(Self {
            incarnation: IncarnationId(field(0)?),
            dial_seq: DialSeq(field(1)?),
            last_accepted: AcceptedDial {
                incarnation: IncarnationId(field(2)?),
                dial_seq: DialSeq(field(3)?),
            },
            placement: match field(4)? {
                0 => Placement::Movable,
                1 => Placement::Fixed,
                _ => Placement::AwayFromHome,
            },
        })
    }
}

/// The facts that `choose_connection` needs to resolve duplicate connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnectionOrigin {
    pub(super) dialled_locally: bool,
    pub(super) peer_incarnation: IncarnationId,
    pub(super) dial_seq: DialSeq,
    /// For an incoming connection, the latest of this process's dials that the peer had accepted
    /// before it dialled. Zero if there is none, and for an outgoing connection.
    pub(super) last_accepted_by_peer: DialSeq,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionToKeep {
    Current,
    New,
}

/// Chooses which of two connections to the same peer is kept. Both ends make the same choice; the
/// module documentation lists the rules.
pub(super) fn choose_connection(
    local_name: &Name,
    peer: &Name,
    current: &ConnectionOrigin,
    new: &ConnectionOrigin,
) -> ConnectionToKeep {
    if new.peer_incarnation != current.peer_incarnation {
        return ConnectionToKeep::New;
    }
    if new.dialled_locally == current.dialled_locally {
        return if new.dial_seq > current.dial_seq {
            ConnectionToKeep::New
        } else {
            ConnectionToKeep::Current
        };
    }
    let new_is_preferred = new.dialled_locally == (local_name < peer);
    let peer_dropped_current =
        !new.dialled_locally && new.last_accepted_by_peer >= current.dial_seq;
    if new_is_preferred || peer_dropped_current {
        ConnectionToKeep::New
    } else {
        ConnectionToKeep::Current
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{FRAME_HEADER_BYTES, FrameDecoder};
    use proptest::prelude::*;
    use tierce_tests::{fuzz, golden};

    fn connection_origin(
        dialled_locally: bool,
        incarnation: u64,
        dial: u64,
        last_accepted: u64,
    ) -> ConnectionOrigin {
        let (peer_incarnation, dial, last_accepted_by_peer) =
            (IncarnationId(incarnation), DialSeq(dial), DialSeq(last_accepted));
        ConnectionOrigin {
            dialled_locally,
            peer_incarnation,
            dial_seq: dial,
            last_accepted_by_peer,
        }
    }

    fn names_a_and_b() -> (Name, Name) {
        (Name::new("a").unwrap(), Name::new("b").unwrap())
    }

    #[test]
    fn simultaneous_dials_keep_same_connection_at_both_ends() {
        let (a, b) = names_a_and_b();
        // a dialled c1 and b dialled c2. Neither had accepted a connection before.
        let (c1_at_a, c2_at_a) =
            (connection_origin(true, 7, 1, 0), connection_origin(false, 7, 1, 0));
        let (c1_at_b, c2_at_b) =
            (connection_origin(false, 8, 1, 0), connection_origin(true, 8, 1, 0));
        assert_eq!(choose_connection(&a, &b, &c1_at_a, &c2_at_a), ConnectionToKeep::Current);
        assert_eq!(choose_connection(&a, &b, &c2_at_a, &c1_at_a), ConnectionToKeep::New);
        assert_eq!(choose_connection(&b, &a, &c1_at_b, &c2_at_b), ConnectionToKeep::Current);
        assert_eq!(choose_connection(&b, &a, &c2_at_b, &c1_at_b), ConnectionToKeep::New);
    }

    #[test]
    fn redial_wins_if_peer_dropped_preferred_connection() {
        let (a, b) = names_a_and_b();
        let current = connection_origin(true, 7, 3, 0);
        assert_eq!(
            choose_connection(&a, &b, &current, &connection_origin(false, 7, 2, 3)),
            ConnectionToKeep::New
        );
        assert_eq!(
            choose_connection(&a, &b, &current, &connection_origin(false, 7, 2, 2)),
            ConnectionToKeep::Current
        );
    }

    #[test]
    fn restarted_peer_or_later_dial_wins() {
        let (a, b) = names_a_and_b();
        assert_eq!(
            choose_connection(
                &a,
                &b,
                &connection_origin(true, 7, 3, 0),
                &connection_origin(false, 9, 1, 0)
            ),
            ConnectionToKeep::New
        );
        assert_eq!(
            choose_connection(
                &a,
                &b,
                &connection_origin(false, 7, 3, 0),
                &connection_origin(false, 7, 4, 0)
            ),
            ConnectionToKeep::New
        );
        assert_eq!(
            choose_connection(
                &a,
                &b,
                &connection_origin(false, 7, 4, 0),
                &connection_origin(false, 7, 3, 0)
            ),
            ConnectionToKeep::Current
        );
    }

    #[test]
    fn hello_matches_golden_bytes() {
        let hellos =
            [Placement::Movable, Placement::Fixed, Placement::AwayFromHome].map(|placement| {
                Hello {
                    incarnation: IncarnationId(1),
                    dial_seq: DialSeq(2),
                    last_accepted: AcceptedDial {
                        incarnation: IncarnationId(3),
                        dial_seq: DialSeq(4),
                    },
                    placement,
                }
            });
        golden::assert_same_bytes("bytes/link-hello.hex", &hellos.map(|h| h.encode_frame()));
    }

    proptest! {
        #[test]
        fn hello_round_trips(
            incarnation: u64,
            dial: u64,
            accepted_incarnation: u64,
            accepted_dial: u64,
        ) {
            let hello = Hello {
                incarnation: IncarnationId(incarnation),
                dial_seq: DialSeq(dial),
                last_accepted: AcceptedDial {
                    incarnation: IncarnationId(accepted_incarnation),
                    dial_seq: DialSeq(accepted_dial),
                },
                placement: Placement::Fixed,
            };
            let frame = hello.encode_frame();
            prop_assert_eq!(&frame[..4], &(HELLO_BODY_BYTES as u32).to_be_bytes());
            prop_assert_eq!(Hello::decode(&Bytes::from(frame[4..].to_vec())), Some(hello));
        }
    }

    /// Feeds the stream in chunks of arbitrary size, as the transport may deliver it.
    #[test]
    fn any_stream_decodes_or_fails_with_bounded_buffer() {
        const FRAME_LIMIT: usize = 1_000;
        let hello = Hello {
            incarnation: IncarnationId(1),
            dial_seq: DialSeq(2),
            last_accepted: AcceptedDial { incarnation: IncarnationId(3), dial_seq: DialSeq(4) },
            placement: Placement::AwayFromHome,
        };
        let frame = |len: usize| {
            [&encode_frame_header(len, FRAME_LIMIT).unwrap()[..], &vec![7; len]].concat()
        };
        let mut stream = hello.encode_frame();
        stream.extend([frame(0), frame(3), frame(600)].concat());
        let samples = vec![hello.encode_frame(), stream];
        bolero::check!().for_each(|bytes: &[u8]| {
            let chunk_len = usize::from(bytes.first().copied().unwrap_or(0)) + 1;
            for input in fuzz::raw_and_mutated(&samples, bytes) {
                let mut decoder = FrameDecoder::new(MAX_HELLO_BYTES);
                let (mut limit, mut received_hello) = (MAX_HELLO_BYTES, None);
                'pieces: for chunk in input.chunks(chunk_len) {
                    decoder.push(chunk);
                    loop {
                        let Ok(next) = decoder.next_frame() else { break 'pieces };
                        let Some(frame) = next else { break };
                        assert!(frame.len() <= limit, "{} bytes", frame.len());
                        if received_hello.is_none() {
                            let has_magic =
                                frame.starts_with(&HELLO_MAGIC) && frame.len() >= HELLO_BODY_BYTES;
                            received_hello = Hello::decode(&frame);
                            assert_eq!(received_hello.is_some(), has_magic);
                            if received_hello.is_none() {
                                break 'pieces;
                            }
                            limit = FRAME_LIMIT;
                            decoder.set_max_frame_bytes(FRAME_LIMIT);
                        }
                    }
                    assert!(decoder.buffered_len() <= limit + FRAME_HEADER_BYTES + chunk_len);
                }
                if let Some(hello) = received_hello {
                    let reencoded =
                        Bytes::from(hello.encode_frame()[FRAME_HEADER_BYTES..].to_vec());
                    assert_eq!(Hello::decode(&reencoded), Some(hello));
                }
            }
        });
    }
}
