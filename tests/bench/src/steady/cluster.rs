//! A cluster of any product under observation, so that each scenario is written once.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context as _, Result};
use tierce_rig::limits::CLUSTER_FORMATION_TIMEOUT;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::{LineFollower, MonoTime, WitnessRun};
use tierce_tests::wait::Wait;

use super::Context;
use super::client::Client;
use crate::table::Table;

const MAX_PRINTED_WARNINGS: usize = 6;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Disruptions {
    pub(super) lost_requests: u64,
    pub(super) stops: u64,
    pub(super) moves: u64,
    /// Sessions that were replaced, at the standby too. Only Tierce has sessions.
    pub(super) fencings: u64,
}

impl Disruptions {
    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            lost_requests: operation(self.lost_requests, other.lost_requests),
            stops: operation(self.stops, other.stops),
            moves: operation(self.moves, other.moves),
            fencings: operation(self.fencings, other.fencings),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// A stop counts even if the same site starts the service again.
    pub(super) fn false_failovers(self) -> u64 {
        self.stops.max(self.moves).max(self.lost_requests.min(1))
    }

    /// Adds one row for each count, with a limit of zero.
    pub(super) fn add_rows(self, table: &mut Table, name: &str, booth: Self, note: &str) {
        for (figure, ours, peer) in [
            ("stops", self.stops, Some(booth.stops)),
            ("moves", self.moves, Some(booth.moves)),
            ("fencings", self.fencings, None),
            ("lost-requests", self.lost_requests, None),
        ] {
            let name = format!("{name}.{figure}");
            let row = table.add_row(name, "count", ours as f64, peer.map(|count| count as f64));
            row.set_limit(0.0).set_note(peer.map_or(String::new(), |_| format!("booth; {note}")));
        }
    }
}

impl fmt::Display for Disruptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost_requests: lost, stops, moves, fencings } = self;
        write!(f, "{stops} stops, {moves} moves, {fencings} fencings, {lost} lost requests")
    }
}

/// Two sites, with the indices 0 and 1, of which one should be active.
pub(super) trait Product: Send {
    fn net(&self) -> &VirtualNetwork;
    fn log_paths(&self) -> Vec<PathBuf>;
    /// `None` unless the members agree on one holder, and the other site could take over.
    fn holder(&self) -> Option<usize>;
    fn power_off(&mut self, site: usize);
    fn power_on(&mut self, site: usize) -> Result<()>;
    /// What the product itself has recorded since its start.
    fn recorded_disruptions(&mut self) -> Disruptions;
    /// Replaces the client for a product that runs no service.
    fn granted_span(&self, _site: usize, _from: MonoTime) -> Option<WitnessRun> {
        None
    }
}

pub(super) struct Cluster<P: ?Sized = dyn Product> {
    pub(super) name: String,
    pub(super) client: Option<Client>,
    /// The total from `start_counting` to the last `update_disruptions`.
    pub(super) disruptions: Disruptions,
    previous_record: Disruptions,
    log_followers: Vec<(PathBuf, LineFollower)>,
    log_archive: PathBuf,
    pub(super) product: P,
}

impl<P: Product> Cluster<P> {
    pub(super) fn new(cx: &Context, name: String, product: P, client: Option<Client>) -> Box<Self> {
        let logs = product.log_paths().into_iter();
        Box::new(Self {
            log_archive: cx.options.logs.join(format!("{}-{name}", cx.testbed.seed)),
            log_followers: logs.map(|log| (log.clone(), LineFollower::from_start(log))).collect(),
            name,
            client,
            disruptions: Disruptions::default(),
            previous_record: Disruptions::default(),
            product,
        })
    }
}

impl<P: Product + ?Sized> Cluster<P> {
    /// The first and the last moment after `from` at which `site` served.
    pub(super) fn active_span(&self, site: usize, from: MonoTime) -> Option<WitnessRun> {
        match &self.client {
            Some(client) => client.active_span(site, from),
            None => self.product.granted_span(site, from),
        }
    }

    /// Polls rarely, to leave the processors to the daemons. Keeps the logs on a timeout.
    pub(super) fn wait_for<T>(&self, event: &str, poll: impl FnMut() -> Option<T>) -> Result<T> {
        let wait = Wait::new(event, CLUSTER_FORMATION_TIMEOUT);
        wait.with_interval(Duration::from_millis(100)).try_until(poll).ok().with_context(|| {
            self.keep_logs();
            format!("{}: timed out waiting for {event}", self.name)
        })
    }

    pub(super) fn wait_for_holder(&self) -> Result<usize> {
        let from = MonoTime::now();
        self.wait_for("one holder that serves", || {
            self.product.holder().filter(|site| self.active_span(*site, from).is_some())
        })
    }

    pub(super) fn start_counting(&mut self) -> Result<()> {
        self.wait_for_holder()?;
        self.take_new_disruptions();
        self.take_new_warnings();
        Ok(())
    }

    /// Prints new disruptions with the warnings that explain them, and keeps the logs.
    pub(super) fn update_disruptions(&mut self) {
        let (new, warnings) = (self.take_new_disruptions(), self.take_new_warnings());
        if new != Disruptions::default() {
            self.disruptions = self.disruptions.plus(new);
            eprintln!("{}: {new}{}", self.name, warnings.concat());
            self.keep_logs();
        }
    }

    fn take_new_disruptions(&mut self) -> Disruptions {
        let lost_requests = self.client.as_mut().map_or(0, Client::take_lost_request_count);
        let record = self.product.recorded_disruptions();
        let previous = std::mem::replace(&mut self.previous_record, record);
        Disruptions { lost_requests, ..record.combine(previous, u64::saturating_sub) }
    }

    fn take_new_warnings(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (path, follower) in &mut self.log_followers {
            let member = path.file_stem().unwrap_or_default().display();
            let mut lines = follower.read_new_lines();
            lines.retain(|line| line.contains("\"WARN\"") || line.contains("\"ERROR\""));
            lines.truncate(MAX_PRINTED_WARNINGS);
            warnings.extend(lines.iter().map(|line| format!("\n    {member}: {line}")));
        }
        warnings
    }

    pub(super) fn keep_logs(&self) {
        let result = fs::create_dir_all(&self.log_archive).and_then(|()| {
            self.product.log_paths().iter().try_for_each(|log| {
                fs::copy(log, self.log_archive.join(log.file_name().unwrap_or_default())).map(drop)
            })
        });
        match result {
            Ok(()) => eprintln!("{}: the logs are in {}", self.name, self.log_archive.display()),
            Err(error) => eprintln!("{}: cannot keep the logs: {error}", self.name),
        }
    }
}
