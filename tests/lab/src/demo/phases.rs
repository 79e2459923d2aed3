//! Runs the demo's phases. Each phase predicts the client's outage before it injects its fault.
//!
//! - Unplanned loss of the holder: at most the worst takeover time plus the service's start time.
//!   The takeover time is the one in `tierce status`: the promise duration, two round trips and two
//!   fsyncs. The typical outage is shorter by the time the old holder keeps serving.
//! - Planned move: the outage that `tierce tickets move --plan` reports.
//! - No move: one request interval of the client.
//!
//! Every outage may exceed its prediction by the same margin, because of other load on the machine.
//!
//! After each phase, the records are read back from the serving site. Only an unplanned loss of the
//! holder may lose acknowledged records, and no more than `max-loss`.

mod disaster;

use std::time::Duration;

use tierce_api::control::{CommandSuccess, ControlOp, CopyState, StatusView, TicketState};
use tierce_api::query::GetPlan;
use tierce_ticket::timing::{Profile, Timing};
use tokio::time::sleep;

use super::client::SharedObservations;
use super::cluster::{
    ARBITRATOR_INDEX, ClusterConfig, DemoCluster, DemoError, MEMBER_NAMES, SITES,
};
use super::limits::{
    CLIENT_REQUEST_INTERVAL, CLUSTER_SETTLE_TIMEOUT, DAEMON_REQUEST_TIMEOUT, STATUS_POLL_INTERVAL,
};
use super::narration::describe_result;
use super::net::NetworkServices;
use super::rng::SplitMix64;
use super::stores::SiteStores;
use tierce_output::evidence::analysis::{self, ServiceResponse};
use tierce_output::evidence::clock::MonotonicTime;
use tierce_output::evidence::phase::{
    ActivePhase, OutagePrediction, PhaseOutcome, PhaseReport, known_start_duration,
    most_reliable_plan, typical_outage,
};
use tierce_output::evidence::query::{
    QueryError, call_daemon, describe_unready_members, fetch_status, is_cluster_ready,
};
use tierce_output::evidence::timeline::{EventCategory, Timeline};
use tierce_output::evidence::writes::LostWriteTracker;
use tierce_output::lab_run::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedTicketMovement {
    /// The holder and the term do not change.
    Stay,
    /// The other site takes over with a higher term.
    Move,
}

pub(super) const PLANNED_MOVE_PHASE_NAME: &str = "planned move";

const PARTITION_PHASE_NAME: &str = "cut";

struct ActiveDemoPhase {
    initial_holder_response: ServiceResponse,
    phase: ActivePhase,
    max_lost_records: u64,
}

impl From<QueryError> for DemoError {
    fn from(e: QueryError) -> Self {
        Self(e.to_string())
    }
}

pub(super) struct PhaseRunner {
    pub(super) cluster: DemoCluster,
    pub(super) stores: SiteStores,
    pub(super) write_audit: LostWriteTracker,
    pub(super) net: NetworkServices,
    pub(super) observations: SharedObservations,
    pub(super) timeline: Timeline,
    /// Prints plain sentences, for a timeline that prints no events.
    pub(super) is_narrated: bool,
    pub(super) profile: Profile,
    pub(super) allowed_outage_overrun: Duration,
    pub(super) rng: SplitMix64,
    /// How long the initial grant took, including the start of the service. It is the estimate for
    /// a site whose start time has not been measured.
    pub(super) first_start_duration: Duration,
    pub(super) phase_reports: Vec<PhaseReport>,
}

fn other_site(site: usize) -> usize {
    1 - site
}

/// Returns the states in the order of `SITES`.
fn copy_states(status: &StatusView) -> Option<[CopyState; 2]> {
    let copies = &status.tickets.first()?.copies;
    let state = |site| copies.iter().find(|copy| copy.site == site).map(|copy| copy.state);
    Some([state(SITES[0])?, state(SITES[1])?])
}

impl PhaseRunner {
    fn timing(&self) -> Timing {
        self.profile.timing()
    }

    fn log_event(&self, kind: EventCategory, text: impl Into<String>) {
        self.timeline.log(kind, text);
    }

    /// Stops at the first error. The reports of completed phases are kept.
    pub(super) async fn run(&mut self, faults: &[Fault]) -> Result<(), DemoError> {
        self.form_cluster().await?;
        self.run_healthy_phase().await?;
        for fault in faults {
            match fault {
                Fault::Blip => self.run_brief_partition_phase().await?,
                Fault::Cut => {
                    self.run_partition_phase().await?;
                    self.run_heal_phase().await?;
                }
                Fault::Disaster => self.run_disaster_phases().await?,
                Fault::Move => self.run_planned_move_phase().await?,
                Fault::ArbitratorLost => self.run_arbitrator_loss_phase().await?,
                Fault::Kill => self.run_agent_kill_phase().await?,
                Fault::Freeze => self.run_agent_freeze_phase().await?,
            }
        }
        Ok(())
    }

    async fn form_cluster(&mut self) -> Result<(), DemoError> {
        let config = ClusterConfig {
            member_relay_addrs: self.net.relay.member_addrs,
            store_relay_addrs: self.net.relay.store_addrs,
            dns_addr: self.net.dns_addr,
            route_collector_addr: self.net.route_collector.local_addr(),
            profile: self.profile,
        };
        self.cluster.write_certificates_and_configs(&config, &self.stores)?;
        self.log_event(EventCategory::Demo, "certificates, files and resource agents are written");
        for member in [ARBITRATOR_INDEX, 0, 1] {
            self.cluster.start_member(member)?;
        }
        self.log_event(EventCategory::Demo, "started: agents paris and rome, arbitrator zurich");
        self.wait_for_status("the cluster and its ticket", |statuses| {
            let ready = |state: &CopyState| [CopyState::Standby, CopyState::Empty].contains(state);
            statuses
                .iter()
                .all(|s| is_cluster_ready(s) && copy_states(s).is_some_and(|c| c.iter().all(ready)))
        })
        .await?;
        self.log_event(
            EventCategory::Demo,
            "the cluster is formed; its ticket is granted to paris",
        );
        let grant = ControlOp::Grant {
            name: self.cluster.ticket.clone(),
            to: SITES[0].to_owned(),
            wait_ms: 15_000,
        };
        let response =
            call_daemon(&self.cluster.control_socket(0), grant, CLUSTER_SETTLE_TIMEOUT).await?;
        self.first_start_duration = Duration::from_millis(response.took_ms);
        let took = self.first_start_duration.as_millis();
        self.log_event(EventCategory::Demo, format!("granted and started in {took} ms"));
        self.wait_until_settled(0).await?;
        let started_at = MonotonicTime::now();
        while self.observations.last_client_response().is_none()
            && MonotonicTime::now().duration_since(started_at) < CLUSTER_SETTLE_TIMEOUT
        {
            sleep(CLIENT_REQUEST_INTERVAL).await;
        }
        Ok(())
    }

    async fn run_healthy_phase(&mut self) -> Result<(), DemoError> {
        let active =
            self.start_phase("healthy", ExpectedTicketMovement::Stay, "Nothing is wrong yet.")?;
        sleep(Duration::from_secs(2)).await;
        self.finish_phase(active);
        Ok(())
    }

    async fn run_brief_partition_phase(&mut self) -> Result<(), DemoError> {
        let mut active = self.start_phase(
            "blip",
            ExpectedTicketMovement::Stay,
            "The serving site loses its network for a moment.",
        )?;
        let holder = active.initial_holder_response.site_index;
        let timing = self.timing();
        let budget = timing.max_tolerated_outage(timing.stop_budget);
        let length = budget.mul_f64(self.rng.sample_uniform(0.9, 0.95));
        if self.stores.max_lost_records == 0 {
            let reason = "commits wait for the standby until the cut ends".to_owned();
            let usual = length + CLIENT_REQUEST_INTERVAL;
            active.phase.prediction = OutagePrediction {
                typical: usual,
                max: usual + CLIENT_REQUEST_INTERVAL,
                max_explanation: reason,
            };
            self.log_event(EventCategory::Demo, active.phase.prediction.describe());
        }
        sleep(timing.renew_interval.mul_f64(self.rng.sample_uniform(0.0, 1.0))).await;
        let (site, length_ms) = (SITES[holder], length.as_millis());
        let budget = budget.as_millis();
        self.set_isolated(holder, true, &format!("for {length_ms} ms (budget {budget} ms)"));
        sleep(length).await;
        self.set_isolated(holder, false, "");
        sleep(timing.promise + Duration::from_millis(500)).await;
        self.finish_phase(active);
        self.wait_for_status(&format!("{site} renewing again"), |statuses| {
            statuses.iter().all(|s| is_cluster_ready(s))
        })
        .await
    }

    async fn run_partition_phase(&mut self) -> Result<(), DemoError> {
        let active = self
            .start_takeover_phase(
                PARTITION_PHASE_NAME,
                "The serving site loses its network, and stays cut off.",
            )
            .await?;
        self.sleep_jitter().await;
        self.set_isolated(
            active.initial_holder_response.site_index,
            true,
            "from all other members",
        );
        self.wait_for_takeover(&active).await;
        sleep(self.timing().promise + Duration::from_millis(500)).await;
        self.finish_phase(active);
        Ok(())
    }

    async fn run_heal_phase(&mut self) -> Result<(), DemoError> {
        let active = self.start_phase(
            "heal",
            ExpectedTicketMovement::Stay,
            "The site that was cut off comes back.",
        )?;
        let holder = active.initial_holder_response.site_index;
        self.set_isolated(other_site(holder), false, "");
        let settled = self.wait_until_settled(holder).await;
        if settled.is_ok() {
            self.log_event(
                EventCategory::Demo,
                format!("{} takes part again", SITES[other_site(holder)]),
            );
            sleep(Duration::from_millis(500)).await;
        }
        self.finish_phase(active);
        settled
    }

    async fn run_planned_move_phase(&mut self) -> Result<(), DemoError> {
        let holder = self.latest_holder_response()?;
        let (from, to) = (holder.site_index, SITES[other_site(holder.site_index)]);
        let name = self.cluster.ticket.clone();
        let socket = self.cluster.control_socket(from);
        let mut plans = Vec::new();
        for site in 0..SITES.len() {
            let plan = GetPlan { name: name.clone(), to: Some(to.to_owned()) };
            plans.push(
                call_daemon(&self.cluster.control_socket(site), plan, CLUSTER_SETTLE_TIMEOUT)
                    .await?,
            );
        }
        let plan = most_reliable_plan(plans).unwrap_or_default();
        let outage = Duration::from_millis(plan.outage_ms);
        let mut active = self.start_phase(
            PLANNED_MOVE_PHASE_NAME,
            ExpectedTicketMovement::Move,
            "An operator moves the service to the other site.",
        )?;
        active.phase.prediction = OutagePrediction {
            typical: typical_outage(&plan, self.first_start_duration) + CLIENT_REQUEST_INTERVAL / 2,
            max: outage + 2 * CLIENT_REQUEST_INTERVAL,
            max_explanation: format!(
                "the plan's outage {} ms and two periods of the client",
                outage.as_millis()
            ),
        };
        self.log_event(EventCategory::Demo, active.phase.prediction.describe());
        self.log_event(EventCategory::Fault, format!("tierce tickets move {name} --to {to}"));
        let note = "tierce demo".to_owned();
        let request = ControlOp::Move { name, to: to.to_owned(), note, wait_ms: 15_000 };
        match call_daemon(&socket, request, CLUSTER_SETTLE_TIMEOUT).await {
            Ok(CommandSuccess { took_ms, .. }) => {
                self.log_event(EventCategory::Demo, format!("moved and started in {took_ms} ms"));
            }
            Err(error) => self.log_event(EventCategory::Demo, format!("the move failed: {error}")),
        }
        self.wait_for_takeover(&active).await;
        let settled = self.wait_until_settled(other_site(from)).await;
        self.finish_phase(active);
        settled
    }

    async fn run_arbitrator_loss_phase(&mut self) -> Result<(), DemoError> {
        let active = self.start_phase(
            "arbitrator lost",
            ExpectedTicketMovement::Stay,
            "The arbitrator crashes, and starts again later.",
        )?;
        self.sleep_jitter().await;
        self.cluster.kill_member(ARBITRATOR_INDEX)?;
        self.log_event(EventCategory::Fault, "arbitrator zurich: SIGKILL");
        sleep(self.timing().promise * 2 + Duration::from_millis(500)).await;
        self.cluster.start_member(ARBITRATOR_INDEX)?;
        self.log_event(EventCategory::Fault, "arbitrator zurich is started again");
        let settled = self.wait_until_settled(active.initial_holder_response.site_index).await;
        self.finish_phase(active);
        settled
    }

    async fn run_agent_kill_phase(&mut self) -> Result<(), DemoError> {
        let active = self
            .start_takeover_phase(
                "agent killed",
                "Tierce crashes at the serving site, and leaves the service running.",
            )
            .await?;
        let from = active.initial_holder_response.site_index;
        self.sleep_jitter().await;
        self.cluster.kill_member(from)?;
        let text =
            format!("agent {}: SIGKILL; its service runs on, its guard watches", SITES[from]);
        self.log_event(EventCategory::Fault, text);
        self.wait_for_takeover(&active).await;
        sleep(Duration::from_millis(500)).await;
        self.cluster.start_member(from)?;
        self.log_event(EventCategory::Fault, format!("agent {} is started again", SITES[from]));
        let settled = self.wait_until_settled(other_site(from)).await;
        self.finish_phase(active);
        settled
    }

    async fn run_agent_freeze_phase(&mut self) -> Result<(), DemoError> {
        let description = "Tierce hangs at the serving site, and wakes up later.";
        let active = self.start_takeover_phase("agent frozen", description).await?;
        let from = active.initial_holder_response.site_index;
        self.sleep_jitter().await;
        let freeze_duration = self.timing().promise * 3;
        self.cluster.set_frozen(from, true)?;
        let text = format!("agent {}: SIGSTOP for {} ms", SITES[from], freeze_duration.as_millis());
        self.log_event(EventCategory::Fault, text);
        sleep(freeze_duration).await;
        self.cluster.set_frozen(from, false)?;
        self.log_event(EventCategory::Fault, format!("agent {}: SIGCONT", SITES[from]));
        self.wait_for_takeover(&active).await;
        sleep(self.timing().promise).await;
        let settled = self.wait_until_settled(other_site(from)).await;
        self.finish_phase(active);
        settled
    }

    fn set_isolated(&self, member: usize, cut: bool, detail: &str) {
        self.net.relay.set_isolated(member, cut);
        let state = if cut { "is cut off" } else { "is connected again" };
        self.log_event(
            EventCategory::Fault,
            format!("{} {state} {detail}", MEMBER_NAMES[member]).trim_end().to_owned(),
        );
    }

    /// Makes the next fault hit at a random point of the lease renewal interval.
    async fn sleep_jitter(&mut self) {
        let max_delay = self.timing().renew_interval.max(Duration::from_millis(200));
        sleep(max_delay.mul_f64(self.rng.sample_uniform(0.2, 1.0))).await;
    }

    /// Returns the client's last response. Fails if there is none, or if it is older than the
    /// promise duration.
    fn latest_holder_response(&self) -> Result<ServiceResponse, DemoError> {
        let last = self
            .observations
            .last_client_response()
            .ok_or_else(|| DemoError("no site has answered the client".to_owned()))?;
        let age = MonotonicTime::now().duration_since(last.received_at);
        if age > self.timing().promise {
            return Err(DemoError(format!("no answer for {} ms", age.as_millis())));
        }
        Ok(last)
    }

    fn start_phase(
        &mut self,
        name: &'static str,
        expect: ExpectedTicketMovement,
        description: &str,
    ) -> Result<ActiveDemoPhase, DemoError> {
        let (holder, from) = (self.latest_holder_response()?, MonotonicTime::now());
        self.announce_phase(name, description);
        let reason = "one period of the client".to_owned();
        let to = if expect == ExpectedTicketMovement::Move {
            other_site(holder.site_index)
        } else {
            holder.site_index
        };
        let phase = ActivePhase {
            name: name.to_owned(),
            started_at: from,
            initial_site: SITES[holder.site_index].to_owned(),
            initial_term: holder.term,
            expected_site: SITES[to].to_owned(),
            prediction: OutagePrediction {
                typical: CLIENT_REQUEST_INTERVAL,
                max: CLIENT_REQUEST_INTERVAL,
                max_explanation: reason,
            },
            allowed_overrun: self.allowed_outage_overrun,
        };
        Ok(ActiveDemoPhase { initial_holder_response: holder, phase, max_lost_records: 0 })
    }

    /// Starts a phase in which the holder is lost without warning, and predicts the takeover time.
    async fn start_takeover_phase(
        &mut self,
        name: &'static str,
        description: &str,
    ) -> Result<ActiveDemoPhase, DemoError> {
        let successor = other_site(self.latest_holder_response()?.site_index);
        let socket = self.cluster.control_socket(successor);
        let worst = Duration::from_millis(
            fetch_status(&socket, false, DAEMON_REQUEST_TIMEOUT).await?.worst_takeover_ms,
        );
        let to = Some(SITES[successor].to_owned());
        let plan = call_daemon(
            &socket,
            GetPlan { name: self.cluster.ticket.clone(), to },
            CLUSTER_SETTLE_TIMEOUT,
        )
        .await?;
        let (start, basis) = match known_start_duration(&plan) {
            Some(start) => (start, "measured there"),
            None => (self.first_start_duration, "as at the first site"),
        };
        let mut active = self.start_phase(name, ExpectedTicketMovement::Move, description)?;
        active.max_lost_records = self.stores.max_lost_records;
        // The takeover time counts from the last lease renewal. The old holder keeps serving for a
        // part of that time, which is therefore subtracted from the typical outage.
        let timing = self.timing();
        let serving_time = if name == PARTITION_PHASE_NAME && self.stores.max_lost_records == 0 {
            timing.renew_interval / 2 // synchronous commits block as soon as the link is cut
        } else {
            timing.renewal_window(timing.stop_budget)
        };
        active.phase.prediction = OutagePrediction {
            typical: worst.saturating_sub(serving_time) + start + CLIENT_REQUEST_INTERVAL / 2,
            max: worst + start + CLIENT_REQUEST_INTERVAL,
            max_explanation: format!(
                "T + 2 RTT + 2 fsync = {} ms, a start {} ms ({basis}), one period of the client",
                worst.as_millis(),
                start.as_millis()
            ),
        };
        self.log_event(EventCategory::Demo, active.phase.prediction.describe());
        Ok(active)
    }

    /// Waits until the other site answers the client under a higher term. A timeout is not an error
    /// here, because `finish_phase` reports the missing takeover.
    async fn wait_for_takeover(&self, active: &ActiveDemoPhase) {
        let timeout =
            active.phase.prediction.max + self.allowed_outage_overrun + CLUSTER_SETTLE_TIMEOUT;
        let started_at = MonotonicTime::now();
        let moved = |h: ServiceResponse| {
            h.site_index != active.initial_holder_response.site_index
                && h.term > active.initial_holder_response.term
        };
        while !self.observations.last_client_response().is_some_and(moved)
            && MonotonicTime::now().duration_since(started_at) < timeout
        {
            sleep(CLIENT_REQUEST_INTERVAL).await;
        }
    }

    /// Measures the outage and the lost records, and appends the phase's report.
    fn finish_phase(&mut self, active: ActiveDemoPhase) {
        let to = MonotonicTime::now();
        let responses = self.observations.lock().client_responses.clone();
        let gap = analysis::longest_response_gap(&responses, active.phase.started_at, to);
        let last = responses.last().unwrap_or(&active.initial_holder_response);
        let acknowledged: Vec<_> = responses
            .iter()
            .map(|response| (response.request_number, response.instance_alive_at))
            .collect();
        let stored = self.stores.endpoint(last.site_index).read_records();
        let writes = Some(self.write_audit.count_phase_writes(
            &acknowledged,
            stored.as_ref().ok(),
            active.max_lost_records,
        ));
        let errors = stored.err().iter().map(ToString::to_string).collect();
        let (site, term) = (SITES[last.site_index].to_owned(), last.term);
        let report = active.phase.evaluate(
            PhaseOutcome {
                ended_at: to,
                longest_outage: gap,
                final_site: site,
                final_term: term,
                failures: errors,
                milestones: Vec::new(),
                writes,
            },
            &self.timeline,
        );
        self.record_phase(report, SITES[active.initial_holder_response.site_index]);
    }

    pub(super) fn announce_phase(&self, name: &str, description: &str) {
        let text = format!("{}. {name}: {description}", self.phase_reports.len() + 1);
        if self.is_narrated {
            Timeline::print_raw(&format!("\n{text}\n"));
        }
        self.log_event(EventCategory::Phase, text);
    }

    pub(super) fn record_phase(&mut self, report: PhaseReport, previous_site: &str) {
        if self.is_narrated {
            Timeline::print_raw(&describe_result(&report, previous_site));
        }
        report.log_result(&self.timeline);
        self.phase_reports.push(report);
    }

    /// Waits until `holder` has the ticket and the cluster can again survive the loss of any
    /// member.
    async fn wait_until_settled(&mut self, holder: usize) -> Result<(), DemoError> {
        let description = format!("{} holding and all members taking part", SITES[holder]);
        self.wait_for_status(&description, |statuses| {
            let held = |s: &StatusView| {
                s.tickets.first().is_some_and(|t| {
                    let free = t
                        .grant_blockers
                        .get(SITES[other_site(holder)])
                        .is_none_or(String::is_empty);
                    t.state == TicketState::Held && t.site.as_deref() == Some(SITES[holder]) && free
                })
            };
            let follows = |copies: [CopyState; 2]| {
                copies[holder] == CopyState::Primary
                    && [CopyState::Standby, CopyState::Synchronous]
                        .contains(&copies[other_site(holder)])
            };
            statuses
                .iter()
                .all(|s| is_cluster_ready(s) && held(s) && copy_states(s).is_some_and(follows))
        })
        .await
    }

    pub(super) async fn wait_until(
        &self,
        description: &str,
        reached: impl AsyncFn() -> bool,
    ) -> Result<(), DemoError> {
        let started_at = MonotonicTime::now();
        while !reached().await {
            if MonotonicTime::now().duration_since(started_at) > self.step_timeout() {
                return Err(DemoError(format!("timed out waiting for {description}")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn step_timeout(&self) -> Duration {
        CLUSTER_SETTLE_TIMEOUT + self.timing().promise * 4
    }

    async fn wait_for_status(
        &mut self,
        description: &str,
        is_reached: impl Fn(&[Box<StatusView>]) -> bool,
    ) -> Result<(), DemoError> {
        let (started_at, timeout) =
            (MonotonicTime::now(), CLUSTER_SETTLE_TIMEOUT + self.timing().promise * 2);
        loop {
            let mut statuses = Vec::new();
            let mut details = Vec::new();
            for (site, name) in SITES.iter().enumerate() {
                match fetch_status(
                    &self.cluster.control_socket(site),
                    false,
                    DAEMON_REQUEST_TIMEOUT,
                )
                .await
                {
                    Ok(view) => {
                        details.push((
                            *name,
                            format!("{} {}", view.summary, describe_unready_members(&view)),
                        ));
                        statuses.push(view);
                    }
                    Err(e) => details.push((*name, e.to_string())),
                }
            }
            if statuses.len() == SITES.len() && is_reached(&statuses) {
                return Ok(());
            }
            if let Some((name, code)) = self.cluster.find_exited_child() {
                let log = self.cluster.log_tail(name, 12);
                return Err(DemoError(format!(
                    "{name} exited unexpectedly ({code}); its log:\n{log}"
                )));
            }
            if MonotonicTime::now().duration_since(started_at) > timeout {
                let details: Vec<_> =
                    details.iter().map(|(name, details)| format!("{name}: {details}")).collect();
                let details = details.join("; ");
                return Err(DemoError(format!("timed out waiting for {description}; {details}")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}
