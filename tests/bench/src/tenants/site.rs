//! A simulated site: the real protocol core with a link to the arbitrator, but without a disk.
//!
//! Messages for the tenant's other site are returned to the caller and delivered in-process. They
//! do not involve the arbitrator, and sending them would only slow the load generator.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::time::{ClockId, clock_gettime};
use tierce_link::{Link, LinkEvent, Name, Tenant};
use tierce_member::SigningKey;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::{DurableState, StoreProgress};
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName, RenewalSeq, StoreId};
use tierce_ticket::member::{Effect, FoundingPlan, Input, Member, MemberSettings};
use tierce_ticket::message::{Envelope, Lane, Message, RenewVerdict};
use tierce_ticket::time::{ClockReadings, HolderTime, VoterTime};

pub(crate) const SITE_NAMES: [&str; 2] = ["north", "south"];
/// At this many pending renewals, overdue ones are dropped and counted as unanswered.
const MAX_PENDING_RENEWALS: usize = 64;

pub(crate) fn read_clocks() -> ClockReadings {
    let nanos = |clock| {
        clock_gettime(clock)
            .map_or(0, |t| t.tv_sec().unsigned_abs() * 1_000_000_000 + t.tv_nsec().unsigned_abs())
    };
    ClockReadings {
        voter: VoterTime::from_nanos(nanos(ClockId::CLOCK_MONOTONIC)),
        holder: HolderTime::from_nanos(nanos(ClockId::CLOCK_BOOTTIME)),
        wall_ms: nanos(ClockId::CLOCK_REALTIME) / 1_000_000,
    }
}

#[derive(Debug, Default)]
pub(crate) struct RenewalStats {
    /// Only renewals sent while this is set are counted. Their responses may arrive later.
    pub(crate) is_measuring: bool,
    pub(crate) sent: u64,
    pub(crate) latencies_us: Vec<u32>,
    /// How late the generator's own timers fired. This lag also inflates the latencies.
    pub(crate) timer_lags_us: Vec<u32>,
    pub(crate) refused: u64,
    pub(crate) unanswered: u64,
}

pub(crate) struct SimulatedSite {
    member: Member,
    tenant: Tenant,
    arbitrator: MemberName,
    other_site: MemberName,
    is_arbitrator_connected: bool,
    pending_renewals: HashMap<RenewalSeq, Instant>,
}

impl SimulatedSite {
    pub(crate) fn new(
        tenant: &Tenant,
        site_index: usize,
        plan: FoundingPlan,
        random: [u8; 16],
    ) -> anyhow::Result<Self> {
        let mut seed = [0; 8];
        seed.copy_from_slice(&random[..8]);
        let (name, other): (MemberName, _) =
            (SITE_NAMES[site_index].parse()?, SITE_NAMES[1 - site_index].parse()?);
        let settings = MemberSettings {
            name,
            role: Role::Site,
            store: StoreId(random),
            store_age: StoreProgress { open_count: 1, record_count: 0 },
            store_known_intact: false,
            store_origin: tierce_ticket::member::StoreOrigin::SameBoot,
            incarnation: Incarnation(random),
            seed: u64::from_le_bytes(seed),
            config_digest: [7; 16],
            founding_plan: Some(plan),
            new_cluster_id: ClusterId(random),
        };
        let scheme = Arc::new(SigningKey::new(None)?);
        Ok(Self {
            member: Member::new(settings, scheme, DurableState::default(), read_clocks())?,
            tenant: tenant.clone(),
            arbitrator: "arb".parse()?,
            other_site: other,
            is_arbitrator_connected: false,
            pending_renewals: HashMap::new(),
        })
    }

    pub(crate) fn has_session(&self) -> bool {
        self.member.holder().and_then(Holder::session).is_some()
    }

    pub(crate) fn handle_other_site_up(
        &mut self,
        link: &Link,
        stats: &mut RenewalStats,
    ) -> Vec<Envelope> {
        self.member.step(read_clocks(), Input::PeerUp(self.other_site.clone()));
        self.apply_effects(link, stats)
    }

    pub(crate) fn handle_other_site_message(
        &mut self,
        envelope: Envelope,
        link: &Link,
        stats: &mut RenewalStats,
    ) -> Vec<Envelope> {
        let from = self.other_site.clone();
        self.member.step(read_clocks(), Input::Received { from, envelope });
        self.apply_effects(link, stats)
    }

    /// Returns the messages to deliver to the tenant's other site.
    pub(crate) fn handle_link_event(
        &mut self,
        event: LinkEvent,
        link: &Link,
        stats: &mut RenewalStats,
    ) -> Vec<Envelope> {
        match event {
            LinkEvent::Up { .. } => {
                self.is_arbitrator_connected = true;
                self.member.step(read_clocks(), Input::PeerUp(self.arbitrator.clone()));
            }
            LinkEvent::Down { .. } => {
                self.is_arbitrator_connected = false;
                self.member.step(read_clocks(), Input::PeerDown(self.arbitrator.clone()));
            }
            LinkEvent::Datagram { bytes, .. } | LinkEvent::Frame { bytes, .. } => {
                let Ok(decoded) = tierce_wire::decode_envelope(&bytes) else { return Vec::new() };
                self.record_renewal_response(&decoded.envelope.message, stats);
                let (from, envelope) = (self.arbitrator.clone(), decoded.envelope);
                self.member.step(read_clocks(), Input::Received { from, envelope });
            }
            LinkEvent::Refused { .. } | LinkEvent::Reachability { .. } => {}
        }
        self.apply_effects(link, stats)
    }

    fn record_renewal_response(&mut self, message: &Message, stats: &mut RenewalStats) {
        let Message::RenewResponse(response) = message else { return };
        let Some(sent) = self.pending_renewals.remove(&response.seq) else { return };
        match response.verdict {
            RenewVerdict::Promised { .. } => {
                stats.latencies_us.push(sent.elapsed().as_micros() as u32);
            }
            RenewVerdict::Refused(_) => stats.refused += 1,
        }
    }

    /// Always reports the journal and the runner as healthy, since a simulated site has neither.
    pub(crate) fn tick(&mut self, link: &Link, stats: &mut RenewalStats) -> Vec<Envelope> {
        let now = read_clocks();
        self.member.step(now, Input::Healthy);
        self.member.step(now, Input::Tick);
        self.apply_effects(link, stats)
    }

    /// Returns the time until the member's next deadline, but at most 250 ms.
    pub(crate) fn time_until_tick(&self) -> Duration {
        const MAX_TICK_INTERVAL: Duration = Duration::from_millis(250);
        let now = read_clocks();
        self.member
            .poll_deadline(now)
            .time_until_next(now)
            .unwrap_or(MAX_TICK_INTERVAL)
            .min(MAX_TICK_INTERVAL)
    }

    fn apply_effects(&mut self, link: &Link, stats: &mut RenewalStats) -> Vec<Envelope> {
        let mut to_other = Vec::new();
        while let Some(effect) = self.member.poll_effect() {
            match effect {
                Effect::Persist { id, .. } | Effect::Checkpoint { id, .. } => {
                    self.member.step(read_clocks(), Input::Persisted(id));
                }
                Effect::Send { to, envelope, .. } if to == self.other_site => {
                    to_other.push(envelope);
                }
                Effect::Send { lane, envelope, .. } => {
                    self.send_to_arbitrator(lane, &envelope, link, stats);
                }
                _ => {}
            }
        }
        to_other
    }

    fn send_to_arbitrator(
        &mut self,
        lane: Lane,
        envelope: &Envelope,
        link: &Link,
        stats: &mut RenewalStats,
    ) {
        if let Message::Renew(renew) = &envelope.message {
            self.record_sent_renewal(renew.seq, stats);
        }
        let (true, Ok(name)) = (self.is_arbitrator_connected, Name::new(self.arbitrator.as_str()))
        else {
            return;
        };
        let Ok(bytes) = tierce_wire::encode_envelope(0, envelope) else { return };
        let bytes = Bytes::from(bytes);
        let _ = match lane {
            Lane::Datagram => link.send_datagram(&self.tenant, &name, bytes),
            Lane::Stream => link.send_frame(&self.tenant, &name, bytes),
        };
    }

    fn record_sent_renewal(&mut self, seq: RenewalSeq, stats: &mut RenewalStats) {
        const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
        if !stats.is_measuring {
            return;
        }
        stats.sent += 1;
        if self.pending_renewals.len() >= MAX_PENDING_RENEWALS {
            let before = self.pending_renewals.len();
            self.pending_renewals.retain(|_, sent| sent.elapsed() < RESPONSE_TIMEOUT);
            stats.unanswered += (before - self.pending_renewals.len()) as u64;
        }
        self.pending_renewals.insert(seq, Instant::now());
    }

    /// Called at the start of the measurement window, so that earlier renewals are not counted.
    pub(crate) fn clear_pending_renewals(&mut self) {
        self.pending_renewals.clear();
    }

    pub(crate) fn pending_renewal_count(&self) -> u64 {
        self.pending_renewals.len() as u64
    }
}
