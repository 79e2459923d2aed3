//! `tierce lab drill`: moves a web service in each possible way, and breaks down each outage.
//!
//! An outage is the sum of many delays: lease, decision, start, gate, route, DNS, routers and
//! client. Each delay has its own settings, so the drill times each one separately, from the sites'
//! flight recorders. A client probes every millisecond, and each response carries its site, term
//! and time. The evaluation is shared with all drills (`tierce_output::evidence`).

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use tierce_api::control::{CopyState, StatusView, TicketState};
use tierce_api::query::GetPlan;
use tierce_remedy::{Tierce, remedy};
use tierce_rig::lab::{Fault, FaultKind, Lab, LabNodeKind, ProbeReply, ServiceProbe};
use tierce_rig::{MonoTime, Programs, RigError, install_signal_cleanup, poll_until};
use tierce_ticket::timing::Profile;
use tierce_trace::{Entry, Recording, Value};

use super::failure_from_rig_error;
use super::up::load_topology;
use super::writer::{self, BackgroundWriter};
use crate::limits::{CLUSTER_RECOVERY_TIMEOUT, MOVE_OVERRUN_TIMEOUT};
use tierce_output::CliContext;
use tierce_output::client::Client;
use tierce_output::codes::{self, Exit};
use tierce_output::evidence::analysis::{self, ServiceResponse};
use tierce_output::evidence::clock::{MonotonicTime, to_fractional_ms};
use tierce_output::evidence::phase::{
    ActivePhase, Milestone, OutagePrediction, PhaseOutcome, known_start_duration,
};
use tierce_output::evidence::publish::{print_report, save_report};
use tierce_output::evidence::query::is_cluster_ready;
use tierce_output::evidence::report::{DRILL_REPORT_KIND, DemoTrafficCounts, ProbeReport, Report};
use tierce_output::evidence::score::{Score, ScoreInputs};
use tierce_output::evidence::timeline::{EventCategory, Timeline, TimelineOutput};
use tierce_output::evidence::writes::WriteStats;
use tierce_output::failure::Failure;
use tierce_output::lab::{DrillArgs, DrillCase};
use tierce_output::overview::ClusterOverview;

/// Time to keep probing after the new holder responds, to verify that the old one stays silent.
const POST_MOVE_WATCH_TIME: Duration = Duration::from_secs(1);
const CONTROL_SOCKET: &str = "/run/tierce/control.sock";
const PROBE_INTERVAL: Duration = tierce_rig::limits::UDP_PROBE_INTERVAL;

struct ScenarioLabel {
    name: &'static str,
    description: &'static str,
}

fn scenario_label(scenario: DrillCase) -> ScenarioLabel {
    let (name, description) = match scenario {
        DrillCase::Move => ("planned move", "tierce tickets move"),
        DrillCase::PowerOff => ("power-off", "the holder loses power"),
        DrillCase::ArbitratorLost => ("arbitrator lost", "the holder loses only the arbitrator"),
        DrillCase::Isolated => ("isolated", "the holder is silently cut off from all members"),
    };
    ScenarioLabel { name, description }
}

fn moves_ticket(scenario: DrillCase) -> bool {
    scenario != DrillCase::ArbitratorLost
}

pub(super) fn run(ctx: &CliContext, args: &DrillArgs) -> Result<Exit, Failure> {
    let mut topology = load_topology(args.file.as_deref())?;
    topology.service.store = Some(writer::store_config(topology.service.port));
    install_signal_cleanup().map_err(failure_from_rig_error)?;
    let timeline = Timeline::new(if ctx.out.is_machine_readable() {
        TimelineOutput::Stderr
    } else {
        TimelineOutput::Text
    });
    let log = |step: &str| timeline.log(EventCategory::Drill, step);
    let lab = Lab::build(&topology, &mut |step| log(step)).map_err(failure_from_rig_error)?;
    let scenarios = match &args.cases[..] {
        [] => DrillCase::value_variants(),
        scenarios => scenarios,
    };
    let mut drill = Drill::new(ctx, lab, timeline, Duration::from_millis(args.allowance))?;
    let result = scenarios.iter().try_for_each(|scenario| drill.run_scenario(*scenario));
    let stopped_early = result.as_ref().err().map(|e| e.view.error.clone());
    let status =
        drill.sites.iter().find_map(|site| drill.agent_client(site).ok()?.fetch_status(false).ok());
    let mut report = drill.into_report(scenarios.len(), stopped_early);
    report.cluster = status.map(|status| ClusterOverview::from_status(&status, SystemTime::now()));
    report.rerun_command = format_rerun_command(args);
    save_report(&report, args.report.as_deref())?;
    print_report(ctx, &report, args.report.as_deref())?;
    result?;
    Ok(if report.passed() { Exit::Ok } else { Exit::Unhealthy(codes::ERROR) })
}

fn format_rerun_command(args: &DrillArgs) -> String {
    let mut argv = vec!["tierce lab drill".to_owned()];
    let scenarios = args.cases.iter().filter_map(ValueEnum::to_possible_value);
    argv.extend(scenarios.map(|scenario| format!("--do {}", scenario.get_name())));
    argv.extend(args.file.iter().map(|file| file.display().to_string()));
    argv.join(" ")
}

fn worst_takeover_time(views: &[StatusView; 2]) -> Duration {
    Duration::from_millis(views.iter().map(|v| v.worst_takeover_ms).max().unwrap_or_default())
}

struct Drill {
    // Field order matters: the clients must be dropped before the lab's network.
    http_probe: ServiceProbe,
    writer: BackgroundWriter,
    lab: Lab,
    ctx: CliContext,
    timeline: Timeline,
    allowed_outage_overrun: Duration,
    sites: [String; 2],
    arbitrator: String,
    ticket: String,
    started_at: MonoTime,
    report: Report,
}

impl Drill {
    fn new(
        ctx: &CliContext,
        lab: Lab,
        timeline: Timeline,
        allowed_outage_overrun: Duration,
    ) -> Result<Self, Failure> {
        let names = |kind| -> Vec<String> {
            lab.plan().nodes_of_kind(kind).map(|node| node.name.clone()).collect()
        };
        let incomplete_topology = || {
            Failure::new(
                codes::INVALID_FILE,
                "a drill needs two sites, an arbitrator and a client in the lab",
                "nothing was moved; the lab has ended",
                remedy!("{} prints a complete topology file", Tierce::LabTemplate),
                remedy!("add what is missing, or leave the file out"),
            )
        };
        let sites: [String; 2] =
            names(LabNodeKind::Site).try_into().map_err(|_| incomplete_topology())?;
        let arbitrator =
            names(LabNodeKind::Arbitrator).into_iter().next().ok_or_else(incomplete_topology)?;
        let client =
            names(LabNodeKind::Client).into_iter().next().ok_or_else(incomplete_topology)?;
        let mut report = Report::new(DRILL_REPORT_KIND, "lab-switch-over", 1);
        report.sites = sites.to_vec();
        Ok(Self {
            http_probe: lab.start_http_probe().map_err(failure_from_rig_error)?,
            writer: BackgroundWriter::start(&lab, &client).map_err(failure_from_rig_error)?,
            ctx: ctx.clone(),
            ticket: lab.plan().service.ticket.clone(),
            started_at: MonoTime::now(),
            lab,
            timeline,
            allowed_outage_overrun,
            sites,
            arbitrator,
            report,
        })
    }

    fn log_event(&self, kind: EventCategory, text: impl Into<String>) {
        self.timeline.log(kind, text);
    }

    fn agent_client(&self, site: &str) -> Result<Client, Failure> {
        let socket = self
            .lab
            .machine(site)
            .map_err(failure_from_rig_error)?
            .path_seen_from_host(CONTROL_SOCKET);
        let off = || failure_from_rig_error(RigError::MachineOff(site.to_owned()));
        Ok(Client::new(&self.ctx, socket.ok_or_else(off)?))
    }

    /// Waits until the ticket is held and the cluster can again survive the loss of any member.
    fn wait_until_settled(&self) -> Result<[StatusView; 2], Failure> {
        let settled_status = |site: &String| {
            let view = self.agent_client(site).ok()?.fetch_status(false).ok()?;
            let ticket = view.tickets.iter().find(|t| t.name == self.ticket)?;
            let has = |state| ticket.copies.iter().any(|copy| copy.state == state);
            let held = ticket.state == TicketState::Held;
            (is_cluster_ready(&view) && held && has(CopyState::Primary) && has(CopyState::Standby))
                .then_some(view)
        };
        let [a, b] = &self.sites;
        poll_until(CLUSTER_RECOVERY_TIMEOUT, || Some([settled_status(a)?, settled_status(b)?]))
            .ok_or_else(|| {
                Failure::new(
                    codes::TIMEOUT,
                    "the cluster did not recover in time",
                    "the drill ends here",
                    remedy!("the logs, while the lab runs: {}", self.lab.directory().display()),
                    remedy!("{}, then inject the faults by hand", Tierce::LabUp),
                )
            })
    }

    fn last_response(&self) -> Result<ProbeReply, Failure> {
        let no_response = || {
            Failure::new(
                codes::ERROR,
                "no site answers the client",
                "the drill ends here",
                remedy!("{}; {}", Tierce::LabUp, Tierce::LabStatus),
                remedy!("run it again when the machine is less busy"),
            )
        };
        self.lab.udp_probe().map_err(failure_from_rig_error)?.last_reply().ok_or_else(no_response)
    }

    fn predict_outage(
        &self,
        scenario: DrillCase,
        to: &str,
        views: &[StatusView; 2],
    ) -> OutagePrediction {
        let request = GetPlan { name: self.ticket.clone(), to: Some(to.to_owned()) };
        let plan = self.agent_client(to).and_then(|agent| agent.query(request)).ok();
        let start = plan.as_ref().and_then(known_start_duration).unwrap_or_default();
        match (scenario, plan) {
            (DrillCase::ArbitratorLost, _) => OutagePrediction {
                typical: PROBE_INTERVAL,
                max: PROBE_INTERVAL,
                max_explanation: "nothing moves".to_owned(),
            },
            (DrillCase::Move, Some(plan)) => {
                let max_outage = Duration::from_millis(plan.outage_ms) + PROBE_INTERVAL;
                let reason = "the plan's outage; then the routers".to_owned();
                OutagePrediction { typical: max_outage, max: max_outage, max_explanation: reason }
            }
            (_, _) => {
                let worst = views.iter().map(|v| v.worst_takeover_ms).max().unwrap_or_default();
                let start_ms = start.as_millis();
                let reason = format!(
                    "T + 2 RTT + 2 fsync = {worst} ms, a start {start_ms} ms; then the routers"
                );
                let max_outage = Duration::from_millis(worst) + start + PROBE_INTERVAL;
                // On average, the holder is lost halfway between two renewals.
                let since_renewal = Profile::MetroFast.timing().renew_interval / 2;
                OutagePrediction {
                    typical: max_outage.saturating_sub(since_renewal),
                    max: max_outage,
                    max_explanation: reason,
                }
            }
        }
    }

    fn run_scenario(&mut self, scenario: DrillCase) -> Result<(), Failure> {
        let views = self.wait_until_settled()?;
        let before = self.last_response()?;
        let old = before.site.to_string();
        let [a, b] = &self.sites;
        let new = if *a == old { b.clone() } else { a.clone() };
        let to = if moves_ticket(scenario) { new.clone() } else { old.clone() };
        let predicted = self.predict_outage(scenario, &new, &views);
        let ScenarioLabel { name, description } = scenario_label(scenario);
        let number = self.report.phases.len() + 1;
        let serves = format!("{old} serves, term {}", before.term);
        self.log_event(EventCategory::Phase, format!("{number} {name}: {description} ({serves})"));
        self.log_event(EventCategory::Drill, predicted.describe());
        let max_outage = predicted.max;
        let started_phase = ActivePhase {
            name: if moves_ticket(scenario) { format!("{name} to {new}") } else { name.to_owned() },
            started_at: MonotonicTime::now(),
            initial_site: old.clone(),
            initial_term: before.term,
            expected_site: to.clone(),
            prediction: predicted,
            allowed_overrun: self.allowed_outage_overrun,
        };
        let undo = self.trigger_scenario(scenario, &old, &new)?;
        if moves_ticket(scenario) {
            let served =
                |response: ProbeReply| *response.site == *new && response.term > before.term;
            let poll = || self.lab.udp_probe().ok()?.last_reply().filter(|a| served(a.clone()));
            // A timeout fails the phase in the report, but does not abort the drill.
            let _ =
                poll_until(max_outage + self.allowed_outage_overrun + MOVE_OVERRUN_TIMEOUT, poll);
            std::thread::sleep(POST_MOVE_WATCH_TIME);
        } else {
            // Wait longer than a lease: a holder that depended on the arbitrator would lose its
            // ticket in this time.
            std::thread::sleep(max_outage.max(worst_takeover_time(&views)) * 2);
        }
        let findings = if moves_ticket(scenario) {
            Vec::new()
        } else {
            self.failures_if_arbitrator_connected(&old)?
        };
        let milestones = self.collect_switchover_steps(&started_phase, [&old, &new]);
        let writes = self
            .writer
            .audit_writes(&self.lab, matches!(scenario, DrillCase::PowerOff | DrillCase::Isolated));
        if let Some(repair) = undo {
            self.log_event(EventCategory::Fault, format!("{} is restored", repair.target));
            self.lab.apply_fault(&repair).map_err(failure_from_rig_error)?;
        }
        self.finish_phase(started_phase, milestones, findings, writes)
    }

    /// Returns a failure message if `site` is still connected to the arbitrator, because the phase
    /// would then prove nothing.
    fn failures_if_arbitrator_connected(&self, site: &str) -> Result<Vec<String>, Failure> {
        let view = self.agent_client(site)?.fetch_status(false)?;
        let is_connected = view.members.iter().any(|m| m.name == self.arbitrator && m.connected);
        let findings = format!("{site} is still connected to {}", self.arbitrator);
        Ok(is_connected.then_some(findings).into_iter().collect())
    }

    /// Returns the operation that undoes the fault, or `None` for a planned move.
    fn trigger_scenario(
        &mut self,
        scenario: DrillCase,
        old: &str,
        new: &str,
    ) -> Result<Option<Fault>, Failure> {
        let (kind, repair, target) = match scenario {
            DrillCase::Move => {
                let tierce = Programs::locate().and_then(|all| all.path("tierce"));
                let mut command = Command::new(tierce.map_err(failure_from_rig_error)?);
                command.args(["tickets", "move", &self.ticket, "--to", new, "--yes"]);
                let machine = self.lab.machine(old).map_err(failure_from_rig_error)?;
                machine.run(command).map_err(failure_from_rig_error)?;
                return Ok(None);
            }
            DrillCase::PowerOff => (FaultKind::PowerOff, FaultKind::PowerOn, old.to_owned()),
            DrillCase::ArbitratorLost => {
                (FaultKind::Cut, FaultKind::Heal, format!("{old}:{}", self.arbitrator))
            }
            DrillCase::Isolated => (FaultKind::Cut, FaultKind::Heal, old.to_owned()),
        };
        self.lab
            .apply_fault(&Fault { kind, target: target.clone() })
            .map_err(failure_from_rig_error)?;
        self.log_event(EventCategory::Fault, scenario_label(scenario).description);
        Ok(Some(Fault { kind: repair, target }))
    }

    fn finish_phase(
        &mut self,
        started_phase: ActivePhase,
        milestones: Vec<Milestone>,
        findings: Vec<String>,
        writes: WriteStats,
    ) -> Result<(), Failure> {
        let to = MonotonicTime::now();
        let responses = self.responses_since(
            self.lab.udp_probe().map_err(failure_from_rig_error)?,
            MonoTime(started_phase.started_at.0),
        );
        let gap = analysis::longest_response_gap(&responses, started_phase.started_at, to);
        let last = self.last_response()?;
        let (site, term) = (last.site.to_string(), last.term);
        let outcome = PhaseOutcome {
            ended_at: to,
            longest_outage: gap,
            final_site: site,
            final_term: term,
            failures: findings,
            milestones,
            writes: Some(writes),
        };
        let phase = started_phase.evaluate(outcome, &self.timeline);
        phase.log_result(&self.timeline);
        self.report.phases.push(phase);
        Ok(())
    }

    /// Returns the responses oldest first. The start time of each service instance is approximated
    /// by its first response.
    fn responses_since(&self, probe: &ServiceProbe, from: MonoTime) -> Vec<ServiceResponse> {
        let mut start_times: BTreeMap<(Arc<str>, u64), MonotonicTime> = BTreeMap::new();
        let replies = probe.replies_since(from);
        for r in &replies {
            let first = start_times
                .entry((Arc::clone(&r.site), r.term))
                .or_insert(MonotonicTime(r.sent_at.0));
            *first = (*first).min(MonotonicTime(r.sent_at.0));
        }
        let sample = |(n, r): (usize, &ProbeReply)| ServiceResponse {
            request_number: n as u64,
            site_index: usize::from(*r.site == *self.sites[1]),
            term: r.term,
            instance_started_at: start_times[&(Arc::clone(&r.site), r.term)],
            instance_alive_at: MonotonicTime(r.sent_at.0),
            received_at: MonotonicTime(r.received_at.0),
        };
        replies.iter().enumerate().map(sample).collect()
    }

    /// Merges events from both sites' flight recorders and from the clients, sorted by time.
    fn collect_switchover_steps(
        &self,
        started_phase: &ActivePhase,
        [old, new]: [&String; 2],
    ) -> Vec<Milestone> {
        let after =
            |at: MonotonicTime| to_fractional_ms(at.duration_since(started_phase.started_at));
        let mut steps = Vec::new();
        for site in [old, new] {
            for (at, label) in
                self.read_steps_from_flight_recorder(site, site == old).into_iter().flatten()
            {
                if at > started_phase.started_at {
                    steps.push(Milestone {
                        after_ms: after(at),
                        location: site.clone(),
                        description: label,
                    });
                }
            }
        }
        let from = MonoTime(started_phase.started_at.0);
        let probes =
            [(self.lab.udp_probe().ok(), "answer"), (Some(&self.http_probe), "page over HTTP")];
        for (probe, label) in probes.into_iter().filter_map(|(p, label)| Some((p?, label))) {
            let replies = probe.replies_since(from);
            let mut add_step = |reply: Option<&ProbeReply>, which: &str| {
                let Some(r) = reply else { return };
                let label = format!("{which} {label} of {}, term {}", r.site, r.term);
                let after_ms = after(MonotonicTime(r.received_at.0));
                steps.push(Milestone {
                    after_ms,
                    location: "client".to_owned(),
                    description: label,
                });
            };
            if started_phase.expects_same_site() {
                continue;
            }
            add_step(replies.iter().rfind(|r| *r.site == **old), "last");
            add_step(replies.iter().find(|r| *r.site == **new), "first");
        }
        steps.sort_by(|a, b| a.after_ms.total_cmp(&b.after_ms));
        steps
    }

    /// Returns `None` if the machine is powered off, because its recorder is then lost.
    fn read_steps_from_flight_recorder(
        &self,
        site: &str,
        is_old_holder: bool,
    ) -> Option<Vec<(MonotonicTime, String)>> {
        let path = format!("/run/tierce/recorder/agent@{site}.tfr");
        let recording =
            Recording::read(&self.lab.machine(site).ok()?.path_seen_from_host(&path)?).ok()?;
        let entries = recording.entries.iter();
        Some(
            entries
                .filter_map(|e| {
                    Some((
                        MonotonicTime::from_boottime_ns(e.boot_ns),
                        describe_switchover_step(e, site, is_old_holder)?,
                    ))
                })
                .collect(),
        )
    }

    fn into_report(mut self, scenario_count: usize, stopped_early: Option<String>) -> Report {
        let probe = self.lab.udp_probe().ok();
        let responses =
            probe.map_or_else(Vec::new, |probe| self.responses_since(probe, self.started_at));
        let pages = self.responses_since(&self.http_probe, self.started_at);
        let all = || responses.iter().chain(&pages);
        let instance_spans = analysis::instance_spans(all());
        let sent = probe.map_or(0, ServiceProbe::requests_sent);
        let to = MonotonicTime::now();
        let gap = |sample: &[ServiceResponse]| {
            to_fractional_ms(analysis::longest_response_gap(
                sample,
                MonotonicTime(self.started_at.0),
                to,
            ))
        };
        let probe_report = |scheme: &str, sent: u64, sample: &[ServiceResponse]| ProbeReport {
            target: format!("{scheme}://{}", self.lab.service_address()),
            sent,
            answered: sample.len() as u64,
            longest_gap_ms: gap(sample),
            ..ProbeReport::default()
        };
        let report = &mut self.report;
        report.probes = vec![
            probe_report("udp", sent, &responses),
            probe_report("http", self.http_probe.requests_sent(), &pages),
        ];
        report.overlap_ms = to_fractional_ms(analysis::total_overlap(&instance_spans));
        report.stale_answers = analysis::count_stale_responses(&instance_spans, all());
        report.add_instances(&instance_spans, &self.timeline);
        report.records = Some(DemoTrafficCounts {
            due: sent,
            sent,
            answered: pages.len() as u64,
            witnessed: responses.len() as u64,
        });
        report.answers_ms = pages.iter().map(|a| self.timeline.offset_ms(a.received_at)).collect();
        "The client asks for a datagram every millisecond and for a page over HTTP every ten; the \
         pages are drawn."
            .clone_into(&mut report.answers_legend);
        report.period_ms = 10.0;
        report.abort_reason = stopped_early;
        report.record_end_of_run(&self.timeline);
        let vantage_point =
            |name: &str, observed: &[ServiceResponse]| (name.to_owned(), !observed.is_empty());
        report.score = Some(Score::new(&ScoreInputs {
            ran_at_two_sites: report.overlap_ms > 0.0 || report.stale_answers > 0,
            response_count: responses.len() as u64,
            phases: &report.phases,
            switched_back_as_predicted: None,
            vantage_points: &[
                vantage_point("client", &responses),
                vantage_point("browser", &pages),
            ],
        }));
        report.decide_verdict(scenario_count);
        self.report
    }
}

/// Returns `None` for entries that are not a step of a switchover.
fn describe_switchover_step(entry: &Entry, site: &str, is_old_holder: bool) -> Option<String> {
    let text = |key: &str| entry.field_value(key).and_then(Value::as_str);
    match (text("message")?, is_old_holder) {
        (message, false) if message.ends_with("site lease expired") => {
            Some(format!("the lease of {} is over: {}", text("site")?, text("proof")?))
        }
        (message, false) if message.ends_with("ticket granted") && text("site") == Some(site) => {
            Some("the ticket is granted".to_owned())
        }
        (what @ ("address open" | "routes announced"), false) | (what @ "address shut", true) => {
            Some(what.to_owned())
        }
        ("runner", _) => match (text("what")?, text("resource")?) {
            (what @ ("started" | "stopped"), resource) => Some(format!("{resource} {what}")),
            (what @ "DNS updated", _) => Some(what.to_owned()),
            _ => None,
        },
        _ => None,
    }
}
