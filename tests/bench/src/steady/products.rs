//! Starts and observes Tierce, keepalived and booth.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tierce_rig::booth::{self, BoothCluster, BoothOptions};
use tierce_rig::client_lan::ServiceKind;
use tierce_rig::keepalived::KeepalivedPair;
use tierce_rig::net::{LinkRule, VirtualNetwork};
use tierce_rig::tierce::{GrantWatcher, LeasePreset, TwoSiteOptions, TwoSiteRig};
use tierce_rig::{MonoTime, WitnessRun};

use super::Context;
use super::client::Client;
use super::cluster::{Cluster, Disruptions, Product};

/// The rig gives booth's ticket this name.
pub(super) const TICKET: &str = "t0";

/// The conditions that the compared clusters share.
pub(super) struct Setup<'a> {
    pub(super) context: &'a Context,
    pub(super) name: String,
    pub(super) lease: LeasePreset,
    pub(super) request_interval: Duration,
}

impl<'a> Setup<'a> {
    pub(super) fn new(context: &'a Context, name: impl Into<String>, lease: LeasePreset) -> Self {
        Self { context, name: name.into(), lease, request_interval: Duration::from_millis(20) }
    }

    pub(super) fn start_tierce(&self, service: ServiceKind) -> Result<Box<Cluster<Tierce>>> {
        self.grant_ticket(TwoSiteRig::start(self.tierce_options(service))?, service)
    }

    pub(super) fn tierce_options(&self, service: ServiceKind) -> TwoSiteOptions {
        TwoSiteOptions {
            lease: self.lease.clone(),
            witnessed_tickets: Vec::new(),
            extra_toml: service.ticket_toml(TICKET),
            ..self.context.testbed.one_ticket_options(TICKET)
        }
    }

    /// Attaches a client, and grants the ticket to site 0.
    pub(super) fn grant_ticket(
        &self,
        rig: TwoSiteRig,
        service: ServiceKind,
    ) -> Result<Box<Cluster<Tierce>>> {
        let client = Client::start(rig.net(), service, self.request_interval)?;
        let grant_watchers = [0, 1].map(|site| rig.watch_grants(site));
        let tierce = Tierce { rig, grant_watchers, grants: Vec::new(), sessions: BTreeSet::new() };
        let name = format!("{}.tierce", self.name);
        let cluster = Cluster::new(self.context, name, tierce, Some(client));
        cluster.wait_for("the first grant", || {
            let _ = cluster.product.rig.grant(TICKET, 0); // the ticket may not exist yet
            cluster.product.holder()
        })?;
        Ok(cluster)
    }

    pub(super) fn start_keepalived(&self) -> Result<Box<Cluster>> {
        let testbed = &self.context.testbed;
        let rule = LinkRule::with_delay(testbed.host_info.link_delay);
        let mut pair = KeepalivedPair::new(self.lease.promise, &rule, testbed.seed)?;
        let client = Client::start(pair.net(), ServiceKind::AddressOnly, self.request_interval)?;
        for site in 0..2 {
            pair.power_on(site)?;
            // Daemons that start together would both become master.
            std::thread::sleep(self.lease.promise * 2);
        }
        Ok(Cluster::new(self.context, format!("{}.keepalived", self.name), pair, Some(client)))
    }

    pub(super) fn start_booth(&self) -> Result<Box<Cluster>> {
        let (testbed, expire) = (&self.context.testbed, self.lease.promise);
        let defaults = BoothOptions::with_1s_lease(testbed.seed);
        let options = BoothOptions { expire, timeout: expire / 10, ..defaults };
        let mut booth = BoothCluster::new(testbed.with_link_delay(options))?;
        booth.power_on(0)?;
        Ok(Cluster::new(self.context, format!("{}.booth", self.name), booth, None))
    }
}

/// `grants` has the time and the site of each grant, in any order.
fn count_moves(grants: &mut [(MonoTime, usize)]) -> u64 {
    grants.sort_unstable();
    grants.windows(2).filter(|pair| pair[0].1 != pair[1].1).count() as u64
}

fn sole_active_site(is_active: [bool; 2]) -> Option<usize> {
    (is_active[0] != is_active[1]).then_some(usize::from(is_active[1]))
}

pub(super) struct Tierce {
    pub(super) rig: TwoSiteRig,
    grant_watchers: [GrantWatcher; 2],
    grants: Vec<(MonoTime, usize)>,
    sessions: BTreeSet<u64>,
}

impl Product for Tierce {
    fn net(&self) -> &VirtualNetwork {
        self.rig.net()
    }

    fn log_paths(&self) -> Vec<PathBuf> {
        (0..3).map(|member| self.rig.log_path(member)).collect()
    }

    fn holder(&self) -> Option<usize> {
        let [first, second] = [0, 1].map(|site| {
            self.rig.holder_seen_by(site, TICKET).filter(|_| self.rig.is_healthy_at(site))
        });
        first.filter(|_| first == second)
    }

    fn power_off(&mut self, site: usize) {
        self.rig.power_off(site);
    }

    fn power_on(&mut self, site: usize) -> Result<()> {
        Ok(self.rig.power_on(site)?)
    }

    fn recorded_disruptions(&mut self) -> Disruptions {
        let mut stops = 0;
        for (site, watcher) in self.grant_watchers.iter_mut().enumerate() {
            self.grants.extend(watcher.read_new_grants().iter().map(|(_, at)| (*at, site)));
            let members = self.rig.status(site).into_iter().flat_map(|status| status.members);
            self.sessions.extend(members.filter_map(|member| member.session));
            let log = std::fs::read_to_string(self.rig.log_path(site)).unwrap_or_default();
            // A stop is logged again for each further reason, so count the runs that have ended.
            let runs = log.split("\"service started\"").skip(1);
            stops += runs.filter(|run| run.contains("\"service stopped\"")).count() as u64;
        }
        let fencings = self.sessions.len().saturating_sub(2) as u64;
        Disruptions { stops, moves: count_moves(&mut self.grants), fencings, lost_requests: 0 }
    }
}

impl Product for KeepalivedPair {
    fn net(&self) -> &VirtualNetwork {
        self.net()
    }

    fn log_paths(&self) -> Vec<PathBuf> {
        (0..2).map(|site| self.log_path(site)).collect()
    }

    fn holder(&self) -> Option<usize> {
        sole_active_site([self.state_changes(0).pop()?, self.state_changes(1).pop()?])
    }

    fn power_off(&mut self, site: usize) {
        self.power_off(site);
    }

    fn power_on(&mut self, site: usize) -> Result<()> {
        Ok(self.power_on(site)?)
    }

    fn recorded_disruptions(&mut self) -> Disruptions {
        let states = [0, 1].map(|site| self.state_changes(site));
        let count = |change: [bool; 2]| {
            let changes = states.iter().flat_map(|states| states.windows(2));
            changes.filter(|pair| **pair == change).count() as u64
        };
        let (stops, moves) = (count([true, false]), count([false, true]).saturating_sub(1));
        Disruptions { stops, moves, ..Disruptions::default() }
    }
}

impl Product for BoothCluster {
    fn net(&self) -> &VirtualNetwork {
        self.net()
    }

    fn log_paths(&self) -> Vec<PathBuf> {
        booth::MEMBER_NAMES.iter().map(|name| self.file_path(&format!("{name}.log"))).collect()
    }

    fn holder(&self) -> Option<usize> {
        let is_granted = |site| self.ticket_writes(site).pop().is_some_and(|write| write.is_grant);
        sole_active_site([0, 1].map(is_granted))
    }

    fn power_off(&mut self, site: usize) {
        self.power_off(site);
    }

    /// Starts all members afresh, because the ticket's state would survive in the shim's files.
    fn power_on(&mut self, site: usize) -> Result<()> {
        self.reset_and_start()?;
        Ok(self.grant(site, TICKET).map(drop)?)
    }

    fn recorded_disruptions(&mut self) -> Disruptions {
        let (now, mut stops, mut grants) = (MonoTime::now(), 0, Vec::new());
        for (site, runs) in self.granted_intervals(TICKET, now).iter().enumerate() {
            stops += runs.iter().filter(|run| run.ended_at != now).count() as u64;
            grants.extend(runs.iter().map(|run| (run.started_at, site)));
        }
        Disruptions { stops, moves: count_moves(&mut grants), ..Disruptions::default() }
    }

    fn granted_span(&self, site: usize, from: MonoTime) -> Option<WitnessRun> {
        let runs = self.granted_intervals(TICKET, MonoTime::now());
        let run = runs[site].iter().find(|run| run.ended_at > from)?;
        Some(WitnessRun { started_at: run.started_at.max(from), ..*run })
    }
}
