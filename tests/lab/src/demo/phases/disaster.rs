//! Rehearses docs/how-to/disaster.md, from the loss of two members to a rebuilt cluster.

use tierce_api::control::{ControlOp, Participation};
use tierce_output::evidence::clock::MonotonicTime;
use tierce_output::evidence::query::{call_daemon, fetch_status};
use tierce_output::evidence::timeline::EventCategory;
use tokio::time::sleep;

use super::{ExpectedTicketMovement, PhaseRunner, other_site};
use crate::demo::cluster::{ARBITRATOR_INDEX, DemoError, MEMBER_NAMES};
use crate::demo::limits::{DAEMON_REQUEST_TIMEOUT, STATUS_POLL_INTERVAL};

impl PhaseRunner {
    pub(super) async fn run_disaster_phases(&mut self) -> Result<(), DemoError> {
        let lost = self.latest_holder_response()?.site_index;
        self.run_go_alone_phase(lost).await?;
        let order =
            if self.flip_coin() { [lost, ARBITRATOR_INDEX] } else { [ARBITRATOR_INDEX, lost] };
        self.run_old_members_return_phase(lost, order).await?;
        self.run_cluster_rebuild_phase(other_site(lost), order).await
    }

    fn flip_coin(&mut self) -> bool {
        self.rng.sample_uniform(0.0, 1.0) < 0.5
    }

    async fn run_go_alone_phase(&mut self, lost: usize) -> Result<(), DemoError> {
        let description = "The serving site and the arbitrator are lost.";
        let active = self.start_takeover_phase("disaster", description).await?;
        self.sleep_jitter().await;
        for member in [ARBITRATOR_INDEX, lost] {
            self.cluster.kill_member(member)?;
            self.log_event(EventCategory::Fault, format!("{}: SIGKILL", MEMBER_NAMES[member]));
        }
        self.log_event(
            EventCategory::Demo,
            "in a real disaster: keep their power off, fence them, or wipe their disks",
        );
        self.retry_sites_subcommand(
            other_site(lost),
            "go-alone",
            ControlOp::GoAlone { unsigned: false },
        )
        .await?;
        self.wait_for_takeover(&active).await;
        self.finish_phase(active);
        Ok(())
    }

    /// Restarts the lost members with their old disks, and checks that both learn that their
    /// certificates are revoked. In half of the runs, the surviving site is cut off before the
    /// second member starts, so that member must get the revocation list from the first.
    async fn run_old_members_return_phase(
        &mut self,
        lost: usize,
        order: [usize; 2],
    ) -> Result<(), DemoError> {
        let active = self.start_phase(
            "old members return",
            ExpectedTicketMovement::Stay,
            "They must stop.",
        )?;
        for member in order {
            if member == order[1] && self.flip_coin() {
                self.set_isolated(other_site(lost), true, "from the old members");
            }
            self.sleep_jitter().await;
            self.cluster.start_member(member)?;
            self.log_event(
                EventCategory::Fault,
                format!("{} starts with its old disk", MEMBER_NAMES[member]),
            );
            self.wait_until("an old member with the signed list", async || {
                self.cluster.knows_own_revocation(member)
            })
            .await?;
            self.log_event(
                EventCategory::Demo,
                format!("{} has the authority's signed list", MEMBER_NAMES[member]),
            );
        }
        self.verify_site_excluded(lost).await?;
        self.set_isolated(other_site(lost), true, "while the old majority restarts");
        for member in order {
            self.cluster.kill_member(member)?;
            self.cluster.start_member(member)?;
        }
        self.verify_site_excluded(lost).await?;
        self.set_isolated(other_site(lost), false, "");
        self.finish_phase(active);
        Ok(())
    }

    async fn verify_site_excluded(&self, site: usize) -> Result<(), DemoError> {
        let socket = self.cluster.control_socket(site);
        let is_excluded = async || {
            fetch_status(&socket, false, DAEMON_REQUEST_TIMEOUT)
                .await
                .is_ok_and(|s| s.participation == Participation::Excluded)
        };
        self.wait_until("the old site out of service", is_excluded).await?;
        self.log_event(EventCategory::Demo, format!("{} takes no part", MEMBER_NAMES[site]));
        // Leave time for the witness to notice if the old site starts the service anyway.
        sleep(self.timing().promise).await;
        Ok(())
    }

    async fn run_cluster_rebuild_phase(
        &mut self,
        survivor: usize,
        order: [usize; 2],
    ) -> Result<(), DemoError> {
        let active = self.start_phase(
            "rebuild",
            ExpectedTicketMovement::Stay,
            "The old members join anew.",
        )?;
        for member in order {
            self.cluster.kill_member(member)?;
        }
        for member in order {
            let name = MEMBER_NAMES[member];
            self.cluster.wipe_member(member, survivor)?;
            self.cluster.start_member(member)?;
            self.log_event(
                EventCategory::Demo,
                format!("{name} starts with an empty store and a new certificate"),
            );
            let admit = ControlOp::Admit { member: name.to_owned() };
            self.retry_sites_subcommand(survivor, &format!("admit {name}"), admit).await?;
        }
        let settled = self.wait_until_settled(survivor).await;
        self.finish_phase(active);
        settled
    }

    /// Retries `request` until it is accepted or times out. `args` is only for the timeline.
    async fn retry_sites_subcommand(
        &self,
        site: usize,
        args: &str,
        request: ControlOp,
    ) -> Result<(), DemoError> {
        self.log_event(
            EventCategory::Fault,
            format!("at {}: tierce sites {args}", MEMBER_NAMES[site]),
        );
        let started_at = MonotonicTime::now();
        while let Err(error) =
            call_daemon(&self.cluster.control_socket(site), request.clone(), self.step_timeout())
                .await
        {
            if MonotonicTime::now().duration_since(started_at) > self.step_timeout() {
                return Err(error.into());
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
        Ok(())
    }
}
