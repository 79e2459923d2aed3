//! Runs a store at two sites under Tierce.

use std::path::PathBuf;

use anyhow::Context as _;
use tierce_api::control::{CopyState, CopyView, Health, StatusView, TicketView};
use tierce_rig::data_store::{DB_TICKET_NAME, PARIS, ROME, ReplicatedSites, StoreScript};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, TwoSiteOptions, other_site};
use tierce_rig::{Machine, MonoTime, monotonic_from_rfc3339};

use super::RECOVERY_TIMEOUT;
use super::client::poll_until;
use super::downtime::DatabaseCluster;
use super::store::Store;
use super::workload::link_tablespace_volume;

const FAILED_START_FINDING_TEXT: &str = "the last time";

pub(super) struct TierceDatabase(pub(super) ReplicatedSites);

/// The data that a failover to `site` would lose. `None` while `site` holds the ticket.
pub(super) fn estimated_loss_bytes(status: &StatusView, site: usize) -> Option<u64> {
    let ticket =
        status.tickets.first().filter(|t| t.site.as_deref() != Some(MEMBER_NAMES[site]))?;
    ticket.copies.get(site)?.loss
}

impl TierceDatabase {
    /// Paris starts with the database and is granted the ticket.
    pub(super) fn start(
        store: Store,
        script: StoreScript,
        max_loss: &str,
        options: TwoSiteOptions,
    ) -> anyhow::Result<Self> {
        let about = if max_loss == "0" { "" } else { "about " };
        let rejoin = if store == Store::Valkey { "reseed" } else { "rewind" };
        // Patroni has made rome's copy by itself.
        let rome = if store == Store::Patroni { CopyState::Standby } else { CopyState::Empty };
        let options = TwoSiteOptions { has_outsider_host: true, ..options };
        let settings = format!("max-loss = \"{about}{max_loss}\"\nrejoin = \"{rejoin}\"");
        let database = Self(ReplicatedSites::start(script, &settings, options)?);
        for site in [PARIS, ROME] {
            link_tablespace_volume(database.machine(site), &database.data_dir(site))?;
        }
        let ready = || {
            let status = database.0.cluster.status(PARIS)?;
            copy_states(&status)?.eq(&[CopyState::Standby, rome]).then_some(())
        };
        poll_until(RECOVERY_TIMEOUT, ready)
            .with_context(|| format!("the copies do not report\n{}", database.diagnostics()))?;
        database.0.cluster.grant(DB_TICKET_NAME, PARIS)?;
        Ok(database)
    }

    /// Returns `true` if the status had a failed-start finding and `tickets resume` was run.
    pub(super) fn clear_failed_start(&self) -> bool {
        let findings = self.0.cluster.status(PARIS).map(|status| status.findings);
        let found =
            findings.into_iter().flatten().find(|f| f.text.contains(FAILED_START_FINDING_TEXT));
        found.inspect(|finding| eprintln!("    MANUAL STEP: {}", finding.text)).is_some()
            && self.run_cli(PARIS, "tickets resume db").is_some()
    }

    fn run_cli(&self, site: usize, args: &str) -> Option<String> {
        let mut tierce = self.0.cluster.cli_command().ok()?;
        tierce.arg("--socket").arg(self.0.cluster.control_socket(site)).args(args.split(' '));
        let out = tierce.output().ok()?;
        String::from_utf8([out.stdout, out.stderr].concat()).ok()
    }
}

/// Tolerates failed-start findings once all sites accept the ticket again, because such a finding
/// remains until an operator acknowledges it.
fn is_healthy(status: &StatusView) -> bool {
    let accept = |ticket: &TicketView| ticket.grant_blockers.values().all(String::is_empty);
    status.health == Health::Ok
        || status.findings.iter().all(|finding| finding.text.contains(FAILED_START_FINDING_TEXT))
            && status.tickets.iter().all(accept)
}

fn copy_states(status: &StatusView) -> Option<Vec<CopyState>> {
    Some(status.tickets.first()?.copies.iter().map(|copy: &CopyView| copy.state).collect())
}

impl DatabaseCluster for TierceDatabase {
    fn net(&self) -> &VirtualNetwork {
        self.0.cluster.net()
    }

    fn machine(&self, member: usize) -> &Machine {
        self.0.cluster.machine(member)
    }

    fn data_dir(&self, site: usize) -> PathBuf {
        self.0.data_dir(site)
    }

    fn healthy_primary(&mut self) -> Option<usize> {
        let cluster = &mut self.0.cluster;
        // Restart daemons that have exited, as systemd would.
        for member in 0..=ARBITRATOR {
            if !cluster.is_daemon_running(member) {
                cluster.start_daemon(member).ok()?;
            }
        }
        let primary_reported_by = |site| {
            let states = copy_states(&cluster.status(site).filter(is_healthy)?)?;
            let primary = states.iter().position(|state| *state == CopyState::Primary)?;
            let standby = states.get(other_site(primary))?;
            matches!(standby, CopyState::Standby | CopyState::Synchronous).then_some(primary)
        };
        primary_reported_by(PARIS).filter(|primary| primary_reported_by(ROME) == Some(*primary))
    }

    fn power_off(&mut self, site: usize) {
        self.0.cluster.power_off(site);
    }

    fn power_on(&mut self, site: usize) -> anyhow::Result<()> {
        self.0.cluster.boot_without_daemon(site)?;
        if site != ARBITRATOR {
            link_tablespace_volume(self.machine(site), &self.data_dir(site))?;
            self.0.boot_store(site)?;
        }
        Ok(self.0.cluster.start_daemon(site)?)
    }

    fn switch_over_to(&self, site: usize) -> anyhow::Result<()> {
        Ok(self.0.cluster.move_ticket(DB_TICKET_NAME, site).map(drop)?)
    }

    fn last_promotion_ms(&self, site: usize) -> Option<f64> {
        let log = std::fs::read_to_string(self.0.data_dir(site).with_extension("log")).ok()?;
        let last_logged_at = |message: &str| -> Option<MonoTime> {
            let mut fields = log.lines().rfind(|line| line.contains(message))?.split(' ');
            monotonic_from_rfc3339(&format!("{}T{}Z", fields.next()?, fields.next()?))
        };
        Some(
            last_logged_at("archive recovery complete")?
                .ms_since(last_logged_at("received promote request")?),
        )
    }

    fn diagnostics(&self) -> String {
        let commands = [(PARIS, "status"), (ROME, "status"), (PARIS, "tickets history db")];
        let outputs = commands.map(|(site, args)| self.run_cli(site, args).unwrap_or_default());
        format!("{}\n{}", outputs.join("\n"), self.0.log_tails())
    }
}
