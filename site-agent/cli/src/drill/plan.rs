//! `plan` (L0): predicts what the loss of a site would do now. It changes nothing.

use std::time::{Duration, Instant};

use tierce_api::control::{FailoverMode, RegrantCondition};
use tierce_api::control::{MemberView, Role, StatusView, TicketView, VotingStatus};
use tierce_remedy::{Remedy, Tierce, remedy};

use super::preflight::preferred_successor;
use super::spec::DrillSpec;
use super::{OutputFileOptions, print_report, save_report};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::dashboard::fetch_overview;
use crate::evidence::report::{DRILL_REPORT_KIND, Report, SiteLossForecast, Verdict};
use crate::evidence::timeline::{Timeline, TimelineOutput};
use crate::failure::Failure;
use crate::local;

pub(super) fn run_plan_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    output: &OutputFileOptions,
) -> Result<Exit, Failure> {
    let timeline = Timeline::new(TimelineOutput::Stderr);
    let status = wait_for_quorate_status(ctx)?;
    let sites = site_names(&status);
    for (kind, name, known) in [
        ("site", &drill.lost_site, &sites),
        ("ticket", &drill.ticket, &status.tickets.iter().map(|t| t.name.clone()).collect()),
    ] {
        if let Some(name) = name.as_ref().filter(|n| !known.contains(n)) {
            return Err(Failure::new(
                codes::NOT_FOUND,
                format!("there is no {kind} {name}"),
                "nothing was done",
                Tierce::Status,
                remedy!("one of: {}", known.join(", ")),
            ));
        }
    }
    let mut report = Report::new(DRILL_REPORT_KIND, "plan", 0);
    let lost = drill.lost_site.as_ref().map_or(sites.clone(), |s| vec![s.clone()]);
    for site in &lost {
        let held = status.tickets.iter().filter(|t| t.site.as_ref() == Some(site));
        let selected = held.filter(|t| drill.ticket.as_ref().is_none_or(|n| *n == t.name));
        report.loss_forecasts.extend(selected.map(|t| forecast_site_loss(&status, t, site)));
    }
    report.sites = sites;
    report.config_digest = Some(status.config_digest.clone());
    report.timing = status.timing.iter().map(|(k, v)| (k.clone(), v.clone().into())).collect();
    set_verdict(&mut report, &status, &lost);
    report.rerun_command = Tierce::DrillRun(&"plan").into();
    drill.expectations().evaluate_into_report(&mut report);
    report.record_end_of_run(&timeline);
    report.cluster = fetch_overview(ctx, drill.ticket.as_deref());
    save_report(&report, output.report_dir.as_deref())?;
    print_report(ctx, &report, output.report_dir.as_deref())?;
    Ok(if report.passed() { Exit::Ok } else { Exit::Unhealthy(codes::ERROR) })
}

/// Retries for a few seconds, because an agent that has just become active needs time to find the
/// leader.
fn wait_for_quorate_status(ctx: &CliContext) -> Result<StatusView, Failure> {
    const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
    let started_at = Instant::now();
    loop {
        let status = local::daemon_client(ctx).fetch_status(false)?;
        if status.quorate {
            return Ok(status);
        }
        if started_at.elapsed() > QUORUM_TIMEOUT {
            let (effect, inspect) =
                ("this site does not know who holds the tickets", Tierce::Status);
            return Err(Failure::new(
                codes::NO_QUORUM,
                status.summary,
                effect,
                inspect,
                status.remedy,
            ));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn site_names(status: &StatusView) -> Vec<String> {
    let sites = status.members.iter().filter(|m| m.role == Role::Site);
    sites.map(|m| m.name.clone()).collect()
}

/// The plan fails only if a ticket in auto mode would not fail over. Other modes are expected to
/// wait for an operator.
fn set_verdict(report: &mut Report, status: &StatusView, lost: &[String]) {
    let is_stranded = |l: &&SiteLossForecast| !l.unattended && is_auto_mode(status, &l.ticket);
    let stranded: Vec<&str> =
        report.loss_forecasts.iter().filter(is_stranded).map(|l| l.ticket.as_str()).collect();
    let manual = report.loss_forecasts.iter().filter(|l| !l.unattended).count() - stranded.len();
    let slowest = report.loss_forecasts.iter().filter_map(|l| l.predicted_ms).max().unwrap_or(0);
    let lost_names = lost.join(" or ");
    let manual_note = match manual {
        0 => String::new(),
        n => format!("; {n} more wait for an operator, as their mode requires"),
    };
    let moved = report.loss_forecasts.iter().filter(|l| l.unattended).count();
    let (verdict, text) = if !stranded.is_empty() {
        let names = stranded.into_iter().take(3).collect::<Vec<_>>().join(", ");
        let text =
            format!("without {lost_names} these are left without a site: {names}{manual_note}");
        (Verdict::Failed, text)
    } else if report.loss_forecasts.is_empty() {
        (Verdict::Passed, format!("no ticket is held by {lost_names}: its loss moves nothing"))
    } else {
        let text = format!(
            "without {lost_names} every ticket in auto mode fails over ({moved}), the \
             slowest after {slowest} ms at worst{manual_note}"
        );
        (Verdict::Passed, text)
    };
    report.summary = format!("{}: {text}", verdict.as_str());
    report.verdict = verdict;
}

fn is_auto_mode(status: &StatusView, ticket: &str) -> bool {
    let mode = |t: &&TicketView| t.name == ticket && t.policy.mode == Some(FailoverMode::Auto);
    status.tickets.iter().any(|t| mode(&t))
}

#[derive(Debug, thiserror::Error)]
#[error("a site would reach {reached} of {voters} voters, which is no majority")]
struct NoMajority {
    reached: usize,
    voters: usize,
}

/// Succeeds if some other site would still reach a majority of all voters after `lost` fails.
fn check_majority_without_site(status: &StatusView, lost: &str) -> Result<(), NoMajority> {
    let voters: Vec<&MemberView> =
        status.members.iter().filter(|m| m.voting_status == VotingStatus::Voter).collect();
    let others = || voters.iter().filter(|m| m.name != lost && m.connected);
    let reached_by = |site: &&MemberView| {
        others().filter(|m| !site.unreachable_voters.contains(&m.name)).count()
    };
    let reached = others().filter(|m| m.role == Role::Site).map(reached_by).max().unwrap_or(0);
    if reached > voters.len() / 2 {
        return Ok(());
    }
    Err(NoMajority { reached, voters: voters.len() })
}

fn forecast_site_loss(status: &StatusView, t: &TicketView, lost: &str) -> SiteLossForecast {
    let (mode, regrant) = (t.policy.mode.unwrap_or_default(), t.policy.regrant.unwrap_or_default());
    let to = preferred_successor(t, &site_names(status), Some(lost));
    let show = Remedy::from(Tierce::TicketsShow(&t.name));
    let blocker = if let Err(reason) = check_majority_without_site(status, lost) {
        Some((
            format!("{reason}: running services stop, and no ticket is granted"),
            Tierce::Sites.into(),
        ))
    } else if regrant != RegrantCondition::Lapse {
        Some((format!("its policy asks for proof `{regrant}` that {lost} is down"), show))
    } else if t.held_in_place {
        Some(("it is held in place".to_owned(), Tierce::TicketsResume(&t.name).into()))
    } else if mode != FailoverMode::Auto {
        Some((format!("its mode is {mode}"), Remedy::default()))
    } else if to.is_none() {
        let objections = t.grant_blockers.iter().filter(|(s, _)| *s != lost);
        let reason: Vec<String> = objections.map(|(s, w)| format!("{s}: {w}")).collect();
        let none = "no other site is known to be able to hold it".to_owned();
        Some((if reason.is_empty() { none } else { reason.join("; ") }, show))
    } else {
        None
    };
    let (site, ticket) = (lost.to_owned(), t.name.clone());
    if let Some((reason, next)) = blocker {
        return SiteLossForecast {
            site,
            ticket,
            next_holder: to,
            unattended: false,
            predicted_ms: None,
            reason,
            remedy: next,
        };
    }
    let start = to.as_ref().and_then(|s| t.starts.get(s)).and_then(|s| s.took_ms);
    let basis = match start {
        Some(start) => format!("its last start there took {start} ms"),
        None => "its start there is unknown and not in the prediction".to_owned(),
    };
    let worst = Duration::from_millis(status.worst_takeover_ms);
    let predicted = status.worst_takeover_ms + start.unwrap_or(0);
    let reason = format!("T + 2 RTT + 2 fsync = {} ms; {basis}", worst.as_millis());
    SiteLossForecast {
        site,
        ticket,
        next_holder: to,
        unattended: true,
        predicted_ms: Some(predicted),
        reason,
        remedy: Remedy::default(),
    }
}

#[cfg(test)]
mod tests {
    use tierce_api::control::ServiceStartView;

    use super::super::preflight::tests::healthy_context;
    use super::*;

    fn forecast_after_change(
        change: impl Fn(&mut StatusView, &mut TicketView),
    ) -> SiteLossForecast {
        let member = healthy_context().observations.remove(0);
        let (mut status, mut ticket) = (member.status, member.ticket);
        ticket.policy.regrant = Some(RegrantCondition::Lapse);
        ticket.starts.insert("rome".to_owned(), ServiceStartView { term: 3, took_ms: Some(20) });
        change(&mut status, &mut ticket);
        forecast_site_loss(&status, &ticket, "paris")
    }

    #[test]
    fn auto_ticket_fails_over_to_eligible_site_with_prediction() {
        let l = forecast_after_change(|_, _| {});
        assert!(l.unattended && l.next_holder.as_deref() == Some("rome"), "{l:?}");
        assert_eq!(l.predicted_ms, Some(1_022));
        let l = forecast_after_change(|_, t| t.starts.clear());
        assert!(l.predicted_ms == Some(1_002) && l.reason.contains("unknown"), "{l:?}");
    }

    #[test]
    fn blocked_failover_has_reason_and_no_prediction() {
        type ModifyViews = fn(&mut StatusView, &mut TicketView);
        let cases: [(&str, ModifyViews); 7] = [
            ("mode is manual", |_, t| t.policy.mode = Some(FailoverMode::Manual)),
            ("proof `fenced`", |_, t| t.policy.regrant = Some(RegrantCondition::Fenced)),
            ("held in place", |_, t| t.held_in_place = true),
            ("rome: lag", |_, t| {
                t.grant_blockers.insert("rome".to_owned(), "lag".to_owned());
            }),
            ("no other site", |_, t| t.grant_blockers.clear()),
            ("no majority", |s, _| s.members[2].connected = false),
            ("no majority", |s, _| {
                s.members[1].unreachable_voters = vec![s.members[2].name.clone()];
            }),
        ];
        for (expected, change) in cases {
            let l = forecast_after_change(change);
            assert!(!l.unattended && l.predicted_ms.is_none(), "{expected}: {l:?}");
            assert!(l.reason.contains(expected), "{expected}: {l:?}");
        }
    }

    #[test]
    fn plan_fails_only_if_auto_ticket_cannot_fail_over() {
        let member = healthy_context().observations.remove(0);
        let evaluate = |mode: FailoverMode, unattended: bool| {
            let mut status = member.status.clone();
            let mut ticket = member.ticket.clone();
            ticket.policy.mode = Some(mode);
            status.tickets = vec![ticket];
            let mut report = Report::new(DRILL_REPORT_KIND, "plan", 0);
            let l = forecast_site_loss(&member.status, &member.ticket, "paris");
            report.loss_forecasts = vec![SiteLossForecast { unattended, ..l }];
            set_verdict(&mut report, &status, &["paris".to_owned()]);
            (report.verdict, report.summary)
        };
        assert_eq!(evaluate(FailoverMode::Auto, true).0, Verdict::Passed);
        assert_eq!(evaluate(FailoverMode::Auto, false).0, Verdict::Failed);
        let (verdict, summary) = evaluate(FailoverMode::Manual, false);
        assert!(verdict == Verdict::Passed && summary.contains("1 more wait"), "{summary}");
    }
}
