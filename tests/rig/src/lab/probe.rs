//! A client that polls the service address and derives handovers from the replies.
//!
//! Each reply carries the site, the term and the time of sending. The *outage* is the time between
//! receiving the old holder's last reply and the new holder's first. *Overlap* counts the replies
//! that an old holder sent after a newer holder's first. Overlap uses the senders' timestamps, so
//! path delay or a busy client can neither fake nor hide it.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tierce_tests::wait::poll_until;

use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::limits::{MAX_PROBE_REPLIES, NETWORK_THREAD_PRIORITY};
use crate::multicall::responder::{ProbeResponse, probe_over_http};
use crate::net::{Namespace, unspecified_address_like};
use crate::proc::set_realtime_priority;

/// Bounds how long the receiver thread takes to notice a stop request.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(50);
const MAX_REPLY_BYTES: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReply {
    /// The number of the request, counted from 0. Always 0 over HTTP.
    pub sequence: u64,
    pub received_at: MonoTime,
    pub sent_at: MonoTime,
    pub site: Arc<str>,
    pub term: u64,
}

/// A change of the replying site, as the client observes it.
#[derive(Clone, Debug, PartialEq)]
pub struct Handover {
    pub from_site: Arc<str>,
    pub to_site: Arc<str>,
    pub new_term: u64,
    pub first_reply_at: MonoTime,
    /// Time between receiving the old holder's last reply and the new holder's first.
    pub outage: Duration,
    /// Replies that other sites sent after the new holder's first.
    pub overlapping_reply_count: usize,
    /// Those of them that answer a later request than the new holder's first reply does. A site
    /// without a gate may answer earlier requests late, although the route has moved.
    pub misrouted_request_count: usize,
}

/// Polls the service on background threads until dropped.
#[derive(Debug)]
pub struct ServiceProbe {
    replies: Arc<Mutex<VecDeque<ProbeReply>>>,
    requests_sent: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl ServiceProbe {
    /// Sends one datagram per `interval` from inside `namespace`.
    pub fn start_udp(
        namespace: &Namespace,
        service: SocketAddr,
        interval: Duration,
    ) -> Result<Self> {
        let map_error = || RigError::io("starting the service probe");
        let socket = namespace
            .run_inside(|| UdpSocket::bind((unspecified_address_like(service.ip()), 0)))?
            .map_err(map_error())?;
        socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).map_err(map_error())?;
        let mut probe = Self {
            replies: Arc::default(),
            requests_sent: Arc::default(),
            should_stop: Arc::default(),
            threads: Vec::new(),
        };
        let (sender, should_stop) =
            (socket.try_clone().map_err(map_error())?, Arc::clone(&probe.should_stop));
        let sent = Arc::clone(&probe.requests_sent);
        probe.spawn_realtime_thread("probe-send", move || {
            let mut next = MonoTime::now();
            while !should_stop.load(Ordering::Relaxed) {
                let sequence = sent.fetch_add(1, Ordering::Relaxed);
                // Sending fails while there is no route, which is part of the outage being
                // measured.
                let _ = sender.send_to(&sequence.to_be_bytes(), service);
                // If this thread has fallen behind, skip the missed requests instead of sending
                // them in a burst.
                next = (next + interval).max(MonoTime::now());
                std::thread::sleep(next.duration_since(MonoTime::now()));
            }
        })?;
        let (replies, should_stop) = (Arc::clone(&probe.replies), Arc::clone(&probe.should_stop));
        probe.spawn_realtime_thread("probe-receive", move || {
            while !should_stop.load(Ordering::Relaxed) {
                receive_reply(&socket, &replies);
            }
        })?;
        Ok(probe)
    }

    /// Sends at most one HTTP request per `interval` from inside `namespace`, each on a new
    /// connection.
    pub fn start_http(
        namespace: &Namespace,
        service: SocketAddr,
        interval: Duration,
    ) -> Result<Self> {
        let map_error = || RigError::io("starting the service probe");
        let handle = namespace.fd().try_clone_to_owned().map_err(map_error())?;
        let mut probe = Self {
            replies: Arc::default(),
            requests_sent: Arc::default(),
            should_stop: Arc::default(),
            threads: Vec::new(),
        };
        let (replies, should_stop) = (Arc::clone(&probe.replies), Arc::clone(&probe.should_stop));
        let sent = Arc::clone(&probe.requests_sent);
        probe.spawn_realtime_thread("probe-http", move || {
            if setns(&handle, CloneFlags::CLONE_NEWNET).is_err() {
                return;
            }
            while !should_stop.load(Ordering::Relaxed) {
                let next = MonoTime::now() + interval;
                sent.fetch_add(1, Ordering::Relaxed);
                if let Ok(response) = probe_over_http(service) {
                    record_reply(&replies, MonoTime::now(), response);
                }
                std::thread::sleep(next.duration_since(MonoTime::now()));
            }
        })?;
        Ok(probe)
    }

    fn spawn_realtime_thread(
        &mut self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<()> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            set_realtime_priority(NETWORK_THREAD_PRIORITY);
            work();
        });
        self.threads.push(thread.map_err(RigError::io("starting a probe thread"))?);
        Ok(())
    }

    pub fn requests_sent(&self) -> u64 {
        self.requests_sent.load(Ordering::Relaxed)
    }

    /// Returns the replies received after `from`, oldest first. The probe keeps only its newest
    /// `MAX_PROBE_REPLIES` replies.
    pub fn replies_since(&self, from: MonoTime) -> Vec<ProbeReply> {
        let replies = lock_replies(&self.replies);
        let first = replies.partition_point(|r| r.received_at <= from);
        replies.range(first..).cloned().collect()
    }

    pub fn last_reply(&self) -> Option<ProbeReply> {
        lock_replies(&self.replies).back().cloned()
    }

    /// Only replies that were sent after `from` count. Returns `None` on timeout.
    pub fn wait_for_reply_from(
        &self,
        site: &str,
        from: MonoTime,
        timeout: Duration,
    ) -> Option<ProbeReply> {
        poll_until(timeout, || {
            let replies = lock_replies(&self.replies);
            let first = replies.partition_point(|r| r.received_at <= from);
            replies.range(first..).find(|r| &*r.site == site && r.sent_at > from).cloned()
        })
    }
}

impl Drop for ServiceProbe {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn lock_replies(replies: &Mutex<VecDeque<ProbeReply>>) -> MutexGuard<'_, VecDeque<ProbeReply>> {
    replies.lock().unwrap_or_else(PoisonError::into_inner)
}

fn receive_reply(socket: &UdpSocket, replies: &Mutex<VecDeque<ProbeReply>>) {
    let mut bytes = [0; MAX_REPLY_BYTES];
    let len = match socket.recv_from(&mut bytes) {
        Ok((len, _)) => len,
        Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return,
        // Other errors, such as an ICMP error about an undeliverable datagram, also just mean that
        // there is no reply.
        Err(_) => return,
    };
    let received_at = MonoTime::now();
    if let Some(response) = ProbeResponse::decode(&bytes[..len]) {
        record_reply(replies, received_at, response);
    }
}

fn record_reply(
    replies: &Mutex<VecDeque<ProbeReply>>,
    received_at: MonoTime,
    response: ProbeResponse,
) {
    let mut replies = lock_replies(replies);
    // Consecutive replies from one site share the allocation of its name.
    let site = match replies.back() {
        Some(last) if *last.site == *response.site => Arc::clone(&last.site),
        _ => response.site.into(),
    };
    if replies.len() >= MAX_PROBE_REPLIES {
        replies.pop_front();
    }
    replies.push_back(ProbeReply {
        sequence: response.sequence,
        received_at,
        sent_at: response.sent_at,
        site,
        term: response.term,
    });
}

/// Sorts the replies by their time of sending, and reports a handover wherever a different site
/// replies with a higher term.
pub fn find_handovers(replies: &[ProbeReply]) -> Vec<Handover> {
    let mut sorted: Vec<&ProbeReply> = replies.iter().collect();
    sorted.sort_by_key(|r| r.sent_at);
    let mut handovers: Vec<Handover> = Vec::new();
    let Some(mut last) = sorted.first().copied() else { return handovers };
    let mut first_sequence = 0;
    for reply in sorted {
        if reply.term > last.term {
            if reply.site != last.site {
                handovers.push(Handover {
                    from_site: Arc::clone(&last.site),
                    to_site: Arc::clone(&reply.site),
                    new_term: reply.term,
                    first_reply_at: reply.received_at,
                    outage: reply.received_at.duration_since(last.received_at),
                    overlapping_reply_count: 0,
                    misrouted_request_count: 0,
                });
                first_sequence = reply.sequence;
            }
            last = reply;
        } else if reply.site == last.site {
            last = reply;
        } else if let Some(handover) = handovers.last_mut() {
            handover.overlapping_reply_count += 1;
            handover.misrouted_request_count += usize::from(reply.sequence > first_sequence);
        }
    }
    handovers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply_sent_at(ms: u64, site: &str, term: u64) -> ProbeReply {
        let at = MonoTime(ms * 1_000_000);
        ProbeReply {
            sequence: ms,
            received_at: at + Duration::from_millis(2),
            sent_at: at,
            site: site.into(),
            term,
        }
    }

    #[test]
    fn outage_spans_last_old_reply_to_first_new_reply() {
        let replies = [
            reply_sent_at(1, "a", 5),
            reply_sent_at(2, "a", 5),
            reply_sent_at(9, "b", 6),
            reply_sent_at(10, "b", 6),
        ];
        let [handover] = &find_handovers(&replies)[..] else { panic!("one change") };
        assert_eq!(
            (
                &*handover.from_site,
                &*handover.to_site,
                handover.new_term,
                handover.overlapping_reply_count
            ),
            ("a", "b", 6, 0)
        );
        assert_eq!(
            (handover.outage, handover.first_reply_at),
            (Duration::from_millis(7), replies[2].received_at)
        );
    }

    #[test]
    fn old_holder_replies_sent_after_handover_count_as_overlap() {
        let replies = [
            reply_sent_at(1, "a", 5),
            reply_sent_at(3, "b", 6),
            reply_sent_at(4, "a", 5),
            reply_sent_at(5, "a", 5),
        ];
        assert_eq!(find_handovers(&replies)[0].overlapping_reply_count, 2);
        // A reply that was sent before the handover and merely delayed is not an overlap.
        let mut late = reply_sent_at(2, "a", 5);
        late.received_at = MonoTime(50_000_000);
        let replies = [reply_sent_at(1, "a", 5), reply_sent_at(3, "b", 6), late];
        assert_eq!(find_handovers(&replies)[0].overlapping_reply_count, 0);
    }

    #[test]
    fn new_term_at_same_site_is_not_a_handover() {
        assert_eq!(find_handovers(&[reply_sent_at(1, "a", 5), reply_sent_at(2, "a", 7)]), []);
        assert_eq!(find_handovers(&[]), []);
    }
}
