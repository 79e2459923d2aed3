//! Powers off another site's machines when a majority cannot reach that site and a takeover needs
//! proof that the site is off.
//!
//! The member decides when to fence (`tierce_ticket::remote_fencing`). This module operates the
//! fence devices from agent.toml, in two rounds. The first round switches each machine off, but a
//! machine that is still running could switch another back on meanwhile. The second round therefore
//! checks that all machines are still off.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_config::FenceConfig;
use tierce_fencing::{
    Action, Fencer, FencerSettings, FencingDelay, Outcome, Proof, Request, UnknownReason, Verdict,
};
use tierce_remedy::Tierce;
use tierce_ticket::ids::{MemberName, SessionId};
use tierce_ticket::member::Input;
use tokio::time::{Instant, sleep};

use super::Agent;
use crate::limits::{FENCE_DEVICE_MONITOR_INTERVAL, POWER_RESTORE_POLL_INTERVAL};
use crate::shared::AgentContext;

pub(super) struct SiteFencer {
    config: FenceConfig,
    fencer: Fencer,
    is_fencing: Arc<AtomicBool>,
    next_monitor_at: Instant,
}

struct FencingJob {
    shared: Arc<AgentContext>,
    site: MemberName,
    sessions: BTreeSet<SessionId>,
    machines: BTreeSet<String>,
    timeout: Duration,
    fencer: Fencer,
}

impl Agent {
    /// Builds a fencer for each site that has fence devices in the current configuration. Existing
    /// fencers are kept if their settings have not changed.
    pub(super) fn load_fence_devices(&mut self) {
        let config = self.shared.config();
        self.site_fencers.retain(|site_fencer| config.fences.contains(&site_fencer.config));
        for fence in &config.fences {
            if self.site_fencers.iter().any(|site_fencer| site_fencer.config == *fence) {
                continue;
            }
            let settings = FencerSettings {
                local_node: self.shared.member_name.to_string(),
                ..FencerSettings::default()
            };
            let fencer = fence
                .build_devices_and_levels()
                .and_then(|(devices, levels)| Fencer::new(settings, devices, levels));
            match fencer {
                Ok(fencer) => {
                    let (config, busy) = (fence.clone(), Arc::default());
                    self.site_fencers.push(SiteFencer {
                        config,
                        fencer,
                        is_fencing: busy,
                        next_monitor_at: Instant::now(),
                    });
                }
                Err(e) => {
                    self.shared.raise_alarm(format!("{} cannot be switched off: {e}", fence.site));
                }
            }
        }
        for site_fencer in &mut self.site_fencers {
            site_fencer.next_monitor_at = Instant::now();
        }
        self.shared
            .state()
            .fence_device_findings
            .retain(|site, _| config.fences.iter().any(|f| f.site == *site));
        self.send_to_member(Input::SetFenceableSites(config.power_off_policies()));
    }

    /// Tests each fence device once per `FENCE_DEVICE_MONITOR_INTERVAL`. Otherwise a fault such as
    /// a wrong password would show only during a takeover.
    pub(super) fn monitor_fence_devices(&mut self) {
        let now = Instant::now();
        for site_fencer in &mut self.site_fencers {
            if now < site_fencer.next_monitor_at || site_fencer.is_fencing.load(Ordering::Acquire) {
                continue;
            }
            site_fencer.next_monitor_at = now + FENCE_DEVICE_MONITOR_INTERVAL;
            let Ok((devices, _)) = site_fencer.config.build_devices_and_levels() else { continue };
            let (shared, fencer) = (self.shared.clone(), site_fencer.fencer.clone());
            let (site, monitored_config) =
                (site_fencer.config.site.clone(), site_fencer.config.clone());
            tokio::spawn(async move {
                let mut broken = Vec::new();
                for name in
                    devices.iter().map(|device| device.name().to_owned()).collect::<Vec<_>>()
                {
                    if !matches!(fencer.monitor_device(&name).await, Ok(Ok(()))) {
                        let message = format!("the fence device {name} for {site} does not work");
                        broken.push(Finding::site_fault(message, Tierce::Doctor));
                    }
                }
                // A reload may have removed or corrected the devices in the meantime.
                if shared.config().fences.contains(&monitored_config) {
                    shared.state().fence_device_findings.insert(site, broken);
                }
            });
        }
    }

    /// Does nothing if `site` is already being fenced, or has no fence device here.
    pub(super) fn start_site_fencing(&self, site: MemberName, sessions: BTreeSet<SessionId>) {
        let Some(site_fencer) = self.site_fencers.iter().find(|d| d.config.site == site.as_str())
        else {
            return;
        };
        if site_fencer.is_fencing.swap(true, Ordering::AcqRel) {
            return;
        }
        let (machines, fencer) = (site_fencer.config.machine_names(), site_fencer.fencer.clone());
        let timeout = site_fencer.config.power_switch_timeout();
        let job =
            FencingJob { shared: self.shared.clone(), site, sessions, machines, timeout, fencer };
        let busy = Arc::clone(&site_fencer.is_fencing);
        tokio::spawn(async move {
            job.run().await;
            busy.store(false, Ordering::Release);
        });
    }
}

impl FencingJob {
    /// Makes one attempt to power the site off, and powers it on again after the takeover. The
    /// member requests another attempt only if a majority still cannot reach the site. A site that
    /// has come back is not powered off, even if a ticket still waits for a proof about its old
    /// session.
    async fn run(&self) {
        let site = &self.site;
        if self.is_power_off_proof_needed().await != Some(true) {
            return;
        }
        self.shared
            .raise_alarm(format!("a majority cannot reach {site}: switching its machines off"));
        if let Err(failure) = self.power_off_and_verify().await {
            crate::alerts::send_fencing_failure_alert(
                &self.shared,
                site.as_str(),
                &failure.to_string(),
            );
            return self.shared.raise_alarm(format!(
                "{site} may still run: {failure}; inspect: its fence devices; or verify that it is \
                 off and confirm: {}; machines that are off stay off until then",
                Tierce::SitesConfirmOff(&site)
            ));
        }
        for session in &self.sessions {
            // The member resends the proof to its peers until it has taken effect.
            let _ = self.shared.member.try_send_core_input(Input::PowerOffConfirmed(*session));
        }
        self.shared.raise_alarm(format!("all machines of {site} are confirmed off"));
        // Restore power only when no ticket needs the proof any more, so that the fenced site
        // cannot interfere with the takeover.
        while self.is_power_off_proof_needed().await == Some(true) {
            sleep(POWER_RESTORE_POLL_INTERVAL).await;
        }
        for outcome in self.run_on_all_machines(Action::On, "its tickets have another holder").await
        {
            if !matches!(outcome.verdict, Verdict::Alive(_)) {
                self.shared.raise_alarm(format!("{site}: {outcome}; switch it on by hand"));
            }
        }
    }

    /// Returns `None` if the member has shut down.
    async fn is_power_off_proof_needed(&self) -> Option<bool> {
        let sessions = self.sessions.clone();
        let read = self.shared.member.inspect(move |m, now| {
            sessions.iter().any(|session| m.needs_power_off_proof(now, *session))
        });
        read.await
    }

    async fn power_off_and_verify(&self) -> Result<(), Box<Outcome>> {
        let reason = "a majority cannot reach its site";
        for action in [Action::Off, Action::Status] {
            for outcome in self.run_on_all_machines(action, reason).await {
                let off = match outcome.verdict {
                    // Some fence agents cannot report "off". Their successful switch in the first
                    // round is the proof, so the status round only requires that the machine is not
                    // reported as on.
                    Verdict::Unknown(UnknownReason::Unproven) => action == Action::Status,
                    _ => outcome.verdict.proof().is_some_and(Proof::is_machine_stopped),
                };
                if !off {
                    return Err(outcome.into());
                }
            }
        }
        Ok(())
    }

    async fn run_on_all_machines(&self, action: Action, reason: &str) -> Vec<Outcome> {
        let spawn_request = |machine: &String| {
            let fencer = self.fencer.clone();
            let mut request = Request::new(machine, action, reason, self.timeout);
            request.delay = FencingDelay::None; // an unreachable site cannot win a fence race
            tokio::spawn(async move { fencer.fence(request).await })
        };
        let tasks: Vec<_> = self.machines.iter().map(spawn_request).collect();
        let mut outcomes = Vec::new();
        for task in tasks {
            outcomes.extend(task.await.ok()); // fails only if the runtime shuts down
        }
        outcomes
    }
}
