//! The client that judges a service: it numbers its requests, and notes which site answers each.

use std::time::Duration;

use anyhow::Result;
use tierce_rig::client_lan::{ClientLan, ServiceKind};
use tierce_rig::lab::{ProbeReply, ServiceProbe};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::MEMBER_NAMES;
use tierce_rig::{MonoTime, WitnessRun};

/// Requests that are still unanswered after this time count as lost.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Client {
    probe: ServiceProbe,
    pub(super) lan: ClientLan,
    counted_until: MonoTime,
    next_sequence: u64,
}

impl Client {
    pub(super) fn start(
        net: &VirtualNetwork,
        service: ServiceKind,
        interval: Duration,
    ) -> Result<Self> {
        let lan = ClientLan::new(net, service)?;
        let probe = lan.start_probe(interval)?;
        Ok(Self { probe, lan, counted_until: MonoTime::now(), next_sequence: 0 })
    }

    /// Spans the replies from `site` that arrived after `from`, by their times of arrival.
    pub(super) fn active_span(&self, site: usize, from: MonoTime) -> Option<WitnessRun> {
        let mut replies = self.probe.replies_since(from);
        replies.retain(|reply| &*reply.site == MEMBER_NAMES[site]);
        let (first, last) = replies.first().zip(replies.last())?;
        Some(WitnessRun { started_at: first.received_at, ended_at: last.received_at })
    }

    /// Counts the requests that were lost since the previous call.
    pub(super) fn take_lost_request_count(&mut self) -> u64 {
        let sent = self.probe.requests_sent();
        let is_recent = |reply: &ProbeReply| reply.sequence >= sent;
        tierce_rig::poll_until(REPLY_TIMEOUT, || self.probe.last_reply().filter(is_recent));
        let mut replies = self.probe.replies_since(self.counted_until);
        let requests = std::mem::replace(&mut self.next_sequence, sent)..sent;
        replies.retain(|reply| requests.contains(&reply.sequence));
        // The next call reads some replies again, in case they have overtaken each other.
        self.counted_until = replies.first().map_or(self.counted_until, |reply| reply.received_at);
        replies.sort_by_key(|reply| reply.sequence);
        replies.dedup_by_key(|reply| reply.sequence);
        requests.end - requests.start - replies.len() as u64
    }
}
