//! Injects random faults under load. After each round, replication must recover unaided, and the
//! acknowledged writes are checked against both copies. A soak adds a workload, and plays one of a
//! DBA's ordinary events after each round, and another one during some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::ValueEnum as _;
use tempfile::TempDir;
use tierce_api::query::GetStatus;
use tierce_rig::data_store::{DB_TICKET_NAME, PARIS, ROME};
use tierce_rig::tierce::{self, LeasePreset, MEMBER_NAMES, call_control_socket, other_site};
use tierce_rig::{FakeWallClock, FrozenMachine, MonoTime, Random, create_temp_dir};

use super::Options;
use super::checker::{DataLoss, LossEstimate, find_losses, find_split_brain_writes};
use super::client::{AckedWrite, LoadClients, SERVICE_ADDRESS, SUBSCRIBER, poll_until};
use super::downtime::{DatabaseCluster as _, MAX_REJOIN_MS, wait_for_replication};
use super::fault::{Fault, FaultKind};
use super::store::{Store, packaged_postgres_programs};
use super::under_tierce::{TierceDatabase, estimated_loss_bytes};
use super::workload::{Workload, WorkloadSize, format_settings};
use crate::table::{Table, quantile, to_ms};
use crate::testbed::Testbed;

/// `max-loss` of the asynchronous runs. The clients write this much in about 15 seconds.
pub(super) const ASYNC_MAX_LOSS: &str = "4MiB";
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);
const SECOND_FAULT_PROBABILITY: f64 = 0.5;
const CONCURRENT_EVENT_PROBABILITY: f64 = 0.5;

pub(super) struct Scenario {
    name: &'static str,
    store: Store,
    max_loss: &'static str,
    lease: LeasePreset,
    has_guard: bool,
    workload: Option<WorkloadSize>,
}

impl Scenario {
    pub(super) fn small(name: &'static str, max_loss: &'static str) -> Self {
        let (store, lease) = (Store::Postgresql, LeasePreset::THREE_SECONDS);
        Self { name, store, max_loss, lease, has_guard: true, workload: None }
    }

    pub(super) fn soak(store: Store, size: WorkloadSize) -> Self {
        let max_loss = if store == Store::Valkey { ASYNC_MAX_LOSS } else { "0" };
        Self {
            store,
            lease: LeasePreset::LAN,
            workload: Some(size),
            ..Self::small("soak", max_loss)
        }
    }

    fn max_rejoin_ms(&self) -> Option<f64> {
        self.workload.is_none().then_some(MAX_REJOIN_MS)
    }
}

#[derive(Debug, Default)]
struct NemesisStats {
    event_count: usize,
    concurrent_event_count: usize,
    failed_events: usize,
    stopped_healthy_primaries: usize,
    fault_counts: BTreeMap<FaultKind, usize>,
    acked_write_count: usize,
    losses: Vec<DataLoss>,
    split_brain_write_count: usize,
    service_address_write_count: usize,
    split_brain_service_writes: usize,
    /// How long a superseded primary kept committing after its machine was thawed.
    overlap_after_thaw_ms: Vec<f64>,
    diverged_rounds: usize,
    rejoin_ms: Vec<f64>,
    manual_steps: usize,
}

impl NemesisStats {
    fn lost_write_count(&self) -> usize {
        self.losses.iter().map(|loss| loss.write_count).sum()
    }

    fn count_losses_over_estimate(&self) -> usize {
        self.losses.iter().filter(|loss| loss.lost_wal_bytes > loss.estimated_bytes).count()
    }
}

struct NemesisFixture<'a> {
    scenario: &'a Scenario,
    clients: LoadClients,
    database: TierceDatabase,
    workload: Option<Workload>,
    has_subscriber: bool,
    clocks: [FakeWallClock; 2],
    estimate_rx: Receiver<LossEstimate>,
    loss_estimates: Vec<LossEstimate>,
    last_checked_write: AckedWrite,
    _dir: TempDir,
}

impl<'a> NemesisFixture<'a> {
    fn start(testbed: &Testbed, scenario: &'a Scenario) -> anyhow::Result<Self> {
        let dir = create_temp_dir("clocks-")?;
        fs::set_permissions(&dir, Permissions::from_mode(0o755))?;
        let clock = |site: usize| FakeWallClock::new(dir.path().join(MEMBER_NAMES[site]));
        let clocks = [clock(PARIS)?, clock(ROME)?];
        write_faketime_wrappers(&clocks[PARIS], dir.path())?;
        let store = scenario.store;
        let mut workload = scenario.workload.map(|size| Workload::new(store, size)).transpose()?;
        let mut script = store
            .script()
            .with_env("STORE", &store.name())
            .with_env("SERVICE", &SERVICE_ADDRESS.ip().to_string());
        if let Some(workload) = &workload {
            script = script
                .with_env("SETTING", &format_settings(&workload.settings()))
                .with_env("WORKLOAD", &workload.dir.path().to_string_lossy());
            script.disk_size_mib = workload.disk_size_mib();
        } else {
            // Each promotion copies a WAL segment, so large ones would fill the small disks. With
            // many spare segments, the server would never notice a `DiskFull` fault.
            script = script
                .with_env("INITDB", "--wal-segsize=1")
                .with_env("PARAMS", ", wal-keep-size = \"16MB\"")
                .with_env("SETTING", "min_wal_size=2MB");
            // Only this server gets a fake clock, because libfaketime breaks `archive_command`.
            script = script.with_env("TIERCE_POSTGRESQL_BIN", &dir.path().to_string_lossy());
        }
        let options = testbed.one_ticket_options("unused");
        let options = tierce::TwoSiteOptions {
            lease: scenario.lease.clone(),
            has_private_disks: true,
            has_guard: scenario.has_guard,
            ..options
        };
        eprintln!("  starting the cluster");
        let mut database = TierceDatabase::start(store, script, scenario.max_loss, options)?;
        let mut clients = LoadClients::start(&database, store)?;
        if workload.is_some() {
            clients.throttle();
        }
        if store == Store::Postgresql {
            clients.start_service_clients();
        }
        let (estimate_tx, estimate_rx) = mpsc::channel();
        for site in [ROME, PARIS] {
            wait_for_replication(&mut database, &clients)?;
            // Flush the initial data to disk, so that it survives an injected power loss.
            database.0.run_shell(site, "sync -f \"$DATA\"")?;
            database.0.cluster.set_daemon_environment(site, clocks[site].faketime_env_vars());
            database.0.cluster.restart_daemon(site)?;
            let (socket, estimate_tx) =
                (database.0.cluster.control_socket(site), estimate_tx.clone());
            if scenario.max_loss != "0" {
                std::thread::spawn(move || poll_loss_estimates(site, &socket, &estimate_tx));
            }
        }
        let has_subscriber = workload.is_some() && store == Store::Postgresql;
        if let Some(workload) = &mut workload {
            let primary = wait_for_replication(&mut database, &clients)?.0.site;
            workload.start(&database, primary)?;
            clients.recovery_timeout = workload.recovery_timeout();
            if has_subscriber {
                eprintln!("  subscribing");
                workload.run_at_client("subscribe").with_context(|| database.diagnostics())?;
            }
        }
        let (last, _) = wait_for_replication(&mut database, &clients)?;
        Ok(Self {
            scenario,
            workload,
            has_subscriber,
            clients,
            database,
            clocks,
            estimate_rx,
            loss_estimates: Vec::new(),
            last_checked_write: last,
            _dir: dir,
        })
    }

    /// Returns `false` if replication does not recover, after which the fixture must be replaced.
    fn run_fault_round(
        &mut self,
        faults: &[Fault],
        concurrent_event: Option<&str>,
        stats: &mut NemesisStats,
    ) -> anyhow::Result<bool> {
        if let Some(event) = concurrent_event {
            eprintln!("    meanwhile: {event}");
            stats.concurrent_event_count += 1;
            // A fault may make the event itself fail, so only the outcome of the round is judged.
            for site in [PARIS, ROME] {
                self.run_dba_script(site, &format!("spawn {event}"))?;
            }
        }
        let thawed = self.inject_faults(faults)?;
        if concurrent_event.is_some() {
            for site in [PARIS, ROME] {
                self.run_dba_script(site, "join")?;
            }
        }
        let is_spared = matches!(faults, [fault] if fault.spares(self.last_checked_write.site));
        self.check_round(thawed, is_spared, stats)
    }

    fn run_dba_script(&self, site: usize, action: &str) -> anyhow::Result<String> {
        let role = if site == self.last_checked_write.site { "primary" } else { "standby" };
        let socket = self.database.0.cluster.control_socket(site);
        let env = format!("TIERCE_SOCKET={} TICKET={DB_TICKET_NAME} ROLE={role}", socket.display());
        let line = format!("{env} timeout 600 \"$REPOSITORY/tests/stores/dba.sh\" {action}");
        Ok(self.database.0.run_shell(site, &line)?)
    }

    /// Returns the same as [`Self::run_fault_round`].
    fn run_event_round(&mut self, event: &str, stats: &mut NemesisStats) -> anyhow::Result<bool> {
        let primary = self.last_checked_write.site;
        let run = |site| self.run_dba_script(site, event);
        stats.event_count += 1;
        if let Err(error) = run(other_site(primary)).and_then(|_| run(primary)) {
            eprintln!("    THE EVENT HAS FAILED: {error:#}");
            stats.failed_events += 1;
        }
        let lost_before = stats.lost_write_count();
        let recovered = self.check_round([None; 2], event != "change-limit", stats)?;
        // An event loses nothing, whatever `max-loss` allows.
        stats.failed_events += usize::from(stats.lost_write_count() > lost_before);
        Ok(recovered)
    }

    fn check_round(
        &mut self,
        thawed: [Option<MonoTime>; 2],
        must_keep_primary: bool,
        stats: &mut NemesisStats,
    ) -> anyhow::Result<bool> {
        let ended = MonoTime::now();
        let (last, rejoin_ms, keys) = loop {
            let (last, rejoined) = match wait_for_replication(&mut self.database, &self.clients) {
                Ok(found) => found,
                Err(reason) => {
                    eprintln!("    MANUAL STEP: {reason}");
                    stats.manual_steps += 1;
                    let writes = self.clients.lock_local_writes().clone();
                    self.record_stale_service_writes(&writes, stats);
                    let mut stale_writes = find_split_brain_writes(&writes, &writes);
                    stale_writes.retain(|write| write.key > self.last_checked_write.key);
                    stats.split_brain_write_count += stale_writes.len();
                    return Ok(false);
                }
            };
            // Retry if a query fails: on a loaded host, a lease can expire at any time.
            let keys = |site| self.clients.query_keys(site, last.key);
            if let Some(keys) = keys(last.site).zip(keys(other_site(last.site))) {
                break (last, rejoined.ms_since(ended), keys);
            }
        };
        eprintln!("    replicating after {rejoin_ms:.0} ms, on timeline {}", last.timeline);
        stats.rejoin_ms.extend((last.site != self.last_checked_write.site).then_some(rejoin_ms));
        // Even a restart at the same site begins a new timeline.
        if must_keep_primary && last.timeline != self.last_checked_write.timeline {
            eprintln!("    A HEALTHY PRIMARY WAS STOPPED");
            stats.stopped_healthy_primaries += 1;
        }
        let is_subscriber_equal = !self.has_subscriber || {
            let has_caught_up = || self.clients.site_has_write(SUBSCRIBER, last).then_some(());
            poll_until(self.clients.recovery_timeout, has_caught_up);
            self.clients.query_keys(SUBSCRIBER, last.key).as_ref() == Some(&keys.0)
        };
        self.record_lost_and_stale_writes(last, keys, thawed, stats);
        if !is_subscriber_equal {
            eprintln!("    MANUAL STEP: the subscriber's rows differ from the primary's");
            stats.manual_steps += 1;
            return Ok(false);
        }
        stats.manual_steps += usize::from(self.database.clear_failed_start());
        // Delete the backups that Tierce has made of the data directory. Tierce never deletes them,
        // and they would fill the small test disks.
        for site in [PARIS, ROME] {
            let remove = r#"rm -rf "$DATA".saved-* "$DATA".volume/*.saved-* "$DATA"/*/saved-*"#;
            self.database.0.run_shell(site, remove)?;
            if self.workload.is_some() {
                // Otherwise the sparse image grows to its full size on the host.
                self.database.0.run_shell(site, r#"fstrim -m 16M "${DATA%/*}" || true"#)?;
            }
        }
        Ok(true)
    }

    /// Injects and reverts each fault at its scheduled time. Returns, for each site, the time at
    /// which its machine was thawed, or `None` if it was not frozen.
    fn inject_faults(&mut self, faults: &[Fault]) -> anyhow::Result<[Option<MonoTime>; 2]> {
        let (database, started_at) = (&mut self.database, Instant::now());
        let indexed = faults.iter().enumerate();
        let mut events: Vec<_> = indexed
            .flat_map(|(index, f)| [(f.start_offset, index), (f.end_offset, index)])
            .collect();
        events.sort_unstable();
        let (mut active, mut thawed) = (BTreeMap::new(), [None; 2]);
        for (offset, index) in events {
            sleep(offset.saturating_sub(started_at.elapsed()));
            if let Some(frozen) = active.remove(&index) {
                if let Some(FrozenMachine { .. }) = frozen {
                    thawed[faults[index].target_member] = Some(MonoTime::now());
                }
                faults[index].revert(database, &self.clocks)?;
            } else {
                active.insert(index, faults[index].inject(&mut database.0, &self.clocks)?);
            }
            database.net().switch().update_rules(|from, to, rule| {
                rule.is_cut = active.keys().any(|index| faults[*index].cuts_link(from, to));
            });
        }
        Ok(thawed)
    }

    fn record_lost_and_stale_writes(
        &mut self,
        last: AckedWrite,
        (keys, standby_keys): (BTreeSet<u64>, BTreeSet<u64>),
        thawed: [Option<MonoTime>; 2],
        stats: &mut NemesisStats,
    ) {
        if keys != standby_keys {
            eprintln!("    THE COPIES DIFFER in {} keys", (&keys ^ &standby_keys).len());
            stats.diverged_rounds += 1;
        }
        let mut writes = self.clients.lock_local_writes().clone();
        writes.retain(|write| write.key <= last.key);
        let is_new = |write: &AckedWrite| write.key > self.last_checked_write.key;
        stats.acked_write_count += writes.iter().filter(|write| is_new(write)).count();

        // A guard that was frozen with its machine could not stop the old primary in time. So stale
        // writes within one promise duration after the thaw are reported separately, not as split
        // brain.
        let since_thaw = |write: &AckedWrite| {
            let since = write.acked_at.ms_since(thawed[write.site]?);
            (0.0..to_ms(self.scenario.lease.promise)).contains(&since).then_some(since)
        };
        let mut stale_writes = find_split_brain_writes(&writes, &writes);
        stale_writes.retain(is_new);
        let after_thaw = stale_writes.iter().filter_map(since_thaw).reduce(f64::max);
        let unexcused = stale_writes.iter().filter(|write| since_thaw(write).is_none()).count();
        if !stale_writes.is_empty() {
            eprintln!("    TWO WRITERS: {unexcused} writes; after a thaw: {after_thaw:.0?} ms");
        }
        stats.overlap_after_thaw_ms.extend(after_thaw);
        stats.split_brain_write_count += unexcused;
        self.record_stale_service_writes(&writes, stats);

        self.loss_estimates.extend(self.estimate_rx.try_iter());
        for loss in find_losses(&writes, &keys, &self.loss_estimates) {
            eprintln!("    {loss:?}");
            stats.losses.push(loss);
        }
        // Forget the lost writes so that later rounds do not count them again.
        self.clients
            .lock_local_writes()
            .retain(|write| write.key > last.key || keys.contains(&write.key));
        self.last_checked_write = last;
    }

    /// Counts split-brain writes made through the service address. Unlike local writes, none is
    /// excused after a machine thaws, because the kernel closes the gate even while the guard is
    /// frozen.
    fn record_stale_service_writes(&self, all_writes: &[AckedWrite], stats: &mut NemesisStats) {
        let writes = self.clients.take_service_address_writes();
        let stale_writes = find_split_brain_writes(&writes, all_writes).len();
        if stale_writes > 0 {
            eprintln!("    TWO WRITERS at the service address: {stale_writes} writes");
        }
        stats.service_address_write_count += writes.len();
        stats.split_brain_service_writes += stale_writes;
    }

    /// Returns a directory with the member and server logs, which outlives the run.
    fn preserve_logs(&self) -> anyhow::Result<PathBuf> {
        let log_dir = tempfile::Builder::new().prefix("tierce-bench-data-").tempdir()?.keep();
        let sites = &self.database.0;
        for (member, name) in MEMBER_NAMES.iter().enumerate() {
            fs::copy(sites.cluster.log_path(member), log_dir.join(format!("{name}.log")))?;
        }
        for site in [PARIS, ROME] {
            let extension = if self.scenario.store == Store::Patroni { "boot.log" } else { "log" };
            let log = sites.data_dir(site).with_extension(extension);
            fs::copy(log, log_dir.join(format!("{}-server.log", MEMBER_NAMES[site])))?;
        }
        if let Some(workload) = self.workload.as_ref().filter(|_| self.has_subscriber) {
            fs::copy(workload.dir.path().join("subscriber.log"), log_dir.join("subscriber.log"))?;
        }
        fs::write(log_dir.join("status"), self.database.diagnostics())?;
        Ok(log_dir)
    }
}

/// Tierce's PostgreSQL driver runs with a cleared environment, so a wrapper has to pass the site's
/// fake clock to the server. The other programs in `dir` are links.
fn write_faketime_wrappers(clock: &FakeWallClock, dir: &Path) -> anyhow::Result<()> {
    let settings = clock.faketime_env_vars().into_iter();
    let settings: Vec<_> = settings.map(|(k, v)| format!("{k}={}", v.display())).collect();
    let (settings, dir_path) = (settings.join(" "), dir.display());
    let programs = std::env::var_os("TIERCE_POSTGRESQL_BIN")
        .map_or_else(packaged_postgres_programs, |dir| Ok(dir.into()))?;
    for program in fs::read_dir(&programs)?.flatten().filter(|p| p.file_name() != "postgres") {
        symlink(program.path(), dir.join(program.file_name()))?;
    }
    let wrapper = format!(
        "#!/bin/bash\n[[ $* == */rome* ]] && site=rome || site=paris\n\
         {settings} FAKETIME_TIMESTAMP_FILE={dir_path}/$site exec {}/postgres \"$@\"\n",
        programs.display()
    );
    fs::write(dir.join("postgres"), wrapper)?;
    Ok(fs::set_permissions(dir.join("postgres"), Permissions::from_mode(0o755))?)
}

/// Sends the site's loss estimate every `STATUS_POLL_INTERVAL`, until the directory of `socket` is
/// removed together with the cluster.
fn poll_loss_estimates(site: usize, socket: &Path, estimate_tx: &Sender<LossEstimate>) {
    while socket.parent().is_some_and(Path::exists) {
        if let Ok(Ok(status)) =
            call_control_socket(socket, &GetStatus { linear: false }, 5 * STATUS_POLL_INTERVAL)
            && let Some(bytes) = estimated_loss_bytes(&status, site)
        {
            let _ = estimate_tx.send(LossEstimate { observed_at: MonoTime::now(), site, bytes });
        }
        sleep(STATUS_POLL_INTERVAL);
    }
}

/// Runs rounds until all minimums in `options` are met. The first fault of each round is drawn
/// without replacement, so every kind is covered.
pub(super) fn run_random_faults(
    testbed: &Testbed,
    options: &Options,
    scenario: &Scenario,
    table: &mut Table,
) -> anyhow::Result<()> {
    let Scenario { name, store, max_loss, lease: LeasePreset { promise, .. }, .. } = *scenario;
    eprintln!("== {name}: random faults, {store:?}, T = {promise:?}, max-loss = \"{max_loss}\"");
    let mut kinds = FaultKind::value_variants().to_vec();
    kinds.retain(|kind| options.kinds.is_empty() || options.kinds.contains(kind));
    kinds.retain(|kind| *kind != FaultKind::FreezeMachine || FrozenMachine::is_supported());
    anyhow::ensure!(!kinds.is_empty(), "this kernel cannot freeze a machine");
    let mut stats = NemesisStats {
        fault_counts: kinds.iter().map(|kind| (*kind, 0)).collect(),
        ..NemesisStats::default()
    };
    let mut fixture = NemesisFixture::start(testbed, scenario)?;
    let list_events = |action| -> anyhow::Result<Vec<String>> {
        let names = fixture.run_dba_script(PARIS, action)?;
        let names = names.split_whitespace().map(str::to_owned);
        Ok(names
            .filter(|name| options.events.is_empty() || options.events.contains(name))
            .collect())
    };
    let is_soak = scenario.workload.is_some();
    let mut events = Deck::new(if is_soak { list_events("list")? } else { Vec::new() });
    anyhow::ensure!(!is_soak || !events.all.is_empty(), "this store has no such event");
    let mut concurrent_events = Deck::new(list_events("list-concurrent")?);
    let (mut random, started_at) = (testbed.seeded_rng(3), Instant::now());
    let mut first_kinds = Deck::new(kinds.clone());
    let count = |stats: &NemesisStats| stats.fault_counts.values().sum::<usize>();
    let count_violations = |t: &NemesisStats| {
        let slow = t
            .rejoin_ms
            .iter()
            .filter(|ms| **ms > scenario.max_rejoin_ms().unwrap_or(f64::MAX))
            .count();
        t.count_losses_over_estimate()
            + t.split_brain_write_count
            + t.split_brain_service_writes
            + t.diverged_rounds
            + t.manual_steps
            + t.failed_events
            + t.stopped_healthy_primaries
            + slow
    };
    while count(&stats) < options.faults
        || stats.fault_counts.values().any(|fired| *fired < options.min_per_kind)
        || stats.event_count < options.min_per_kind * events.all.len()
        || started_at.elapsed().as_secs_f64() < options.minutes * 60.0
    {
        let next_kind = first_kinds.draw(&mut random).context("no kind of fault is selected")?;
        let random_kind = kinds[(random.fraction() * kinds.len() as f64) as usize];
        let [first, second] = [next_kind, random_kind]
            .map(|kind| Fault::random(kind, &mut random, fixture.last_checked_write.site, promise));
        let second = second.delayed_after(&first, random.duration_up_to(first.end_offset));
        // Valkey needs an operator by design if both of its servers lose their memory.
        let has_second = random.chance(SECOND_FAULT_PROBABILITY) && store != Store::Valkey;
        let second = has_second.then_some(second);
        let faults: Vec<_> = [first].into_iter().chain(second).collect();
        for fault in &faults {
            *stats.fault_counts.entry(fault.kind).or_default() += 1;
            let (n, primary) = (count(&stats), MEMBER_NAMES[fixture.last_checked_write.site]);
            eprintln!("  {n} at {:.0?}, primary {primary}: {fault}", started_at.elapsed());
        }
        let before = count_violations(&stats);
        let has_event = is_soak && random.chance(CONCURRENT_EVENT_PROBABILITY);
        let event = has_event.then(|| concurrent_events.draw(&mut random)).flatten();
        let mut recovered = fixture.run_fault_round(&faults, event.as_deref(), &mut stats)?;
        if recovered && let Some(event) = events.draw(&mut random) {
            eprintln!("  event at {:.0?}: {event}", started_at.elapsed());
            recovered = fixture.run_event_round(&event, &mut stats)?;
        }
        if count_violations(&stats) > before {
            eprintln!("    the logs are in {}", fixture.preserve_logs()?.display());
        }
        if !recovered {
            drop(fixture);
            fixture = NemesisFixture::start(testbed, scenario)?;
        }
    }
    add_result_rows(scenario, &stats, table);
    anyhow::ensure!(
        store != Store::Postgresql || stats.service_address_write_count > 0,
        "no write has reached the service address"
    );
    let Some(workload) = &fixture.workload else { return Ok(()) };
    eprintln!("  final checks at {:.0?}", started_at.elapsed());
    workload.run_at_client("report")?;
    let restored = workload.run_at_client("restore").context("restoring the first backup");
    if restored.is_err() {
        eprintln!("    the logs are in {}", fixture.preserve_logs()?.display());
    }
    restored
}

/// Draws without replacement, and starts over when all items have been drawn.
struct Deck<T> {
    all: Vec<T>,
    unused: Vec<T>,
}

impl<T: Clone> Deck<T> {
    fn new(all: Vec<T>) -> Self {
        Self { all, unused: Vec::new() }
    }

    fn draw(&mut self, random: &mut Random) -> Option<T> {
        if self.unused.is_empty() {
            self.unused.clone_from(&self.all);
        }
        let len = self.unused.len();
        (len > 0).then(|| self.unused.swap_remove((random.fraction() * len as f64) as usize))
    }
}

fn add_result_rows(scenario: &Scenario, stats: &NemesisStats, table: &mut Table) {
    let (name, synchronous) = (scenario.name, scenario.max_loss == "0");
    let mut row = |metric: &str, unit, value: f64, limit: Option<f64>, note: String| {
        table
            .add_row(format!("{name}.{metric}"), unit, value, None)
            .set_limit(limit)
            .set_note(note);
    };
    let (zero, none) = (Some(0.0), String::new);
    let min_count = stats.fault_counts.values().min().unwrap_or(&0);
    let kinds = format!("{} kinds, each at least {min_count} times", stats.fault_counts.len());
    row("faults", "faults", stats.fault_counts.values().sum::<usize>() as f64, None, kinds);
    let total_note = format!("of {} acknowledged", stats.acked_write_count);
    row(
        "lost",
        "writes",
        stats.lost_write_count() as f64,
        zero.filter(|_| synchronous),
        total_note,
    );
    if !synchronous {
        let shares = stats
            .losses
            .iter()
            .map(|loss| loss.lost_wal_bytes as f64 / loss.estimated_bytes as f64);
        let (losses, share) = (stats.losses.len(), 100.0 * shares.fold(0.0, f64::max));
        let note = format!("of {losses}; the closest was {share:.0} % of the reported estimate");
        row("beyond-bound", "losses", stats.count_losses_over_estimate() as f64, zero, note);
    }
    row("two-writers", "writes", stats.split_brain_write_count as f64, zero, none());
    let note =
        format!("of {} acknowledged at the service address", stats.service_address_write_count);
    if scenario.store == Store::Postgresql {
        row("two-writers.service", "writes", stats.split_brain_service_writes as f64, zero, note);
    }
    let longest = quantile(&stats.overlap_after_thaw_ms, 1.0).unwrap_or(0.0);
    let note =
        format!("longest of {}: a frozen machine kept writing", stats.overlap_after_thaw_ms.len());
    row("two-writers.after-thaw", "ms", longest, zero.filter(|_| synchronous), note);
    row("unequal-copies", "rounds", stats.diverged_rounds as f64, zero, none());
    row("healthy-primary-stopped", "rounds", stats.stopped_healthy_primaries as f64, zero, none());
    if scenario.workload.is_some() {
        let note =
            format!("of {}; {} more met a fault", stats.event_count, stats.concurrent_event_count);
        row("failed-events", "events", stats.failed_events as f64, zero, note);
    }
    row("manual-steps", "rounds", stats.manual_steps as f64, zero, none());
    for (metric, q, limit) in
        [("rejoin.median", 0.5, None), ("rejoin.max", 1.0, scenario.max_rejoin_ms())]
    {
        let note = format!("of {} changes of the site", stats.rejoin_ms.len());
        row(metric, "ms", quantile(&stats.rejoin_ms, q).unwrap_or(0.0), limit, note);
    }
}

/// Self-test: kills the agent of a primary that has no guard. The checks must detect the split
/// brain, and the gate must still protect clients of the service address.
pub(super) fn run_split_brain_self_test(
    testbed: &Testbed,
    table: &mut Table,
) -> anyhow::Result<()> {
    eprintln!("== canary: the primary has no guard, and its agent is killed");
    let scenario = Scenario { has_guard: false, ..Scenario::small("canary", ASYNC_MAX_LOSS) };
    let (mut fixture, mut stats) =
        (NemesisFixture::start(testbed, &scenario)?, NemesisStats::default());
    let (member, start_offset) = (fixture.last_checked_write.site, scenario.lease.promise);
    let fault = Fault {
        kind: FaultKind::KillAgent,
        target_member: member,
        start_offset,
        end_offset: 8 * start_offset,
        random_fraction: 0.0,
    };
    let thawed = fixture.inject_faults(&[fault])?;
    fixture.check_round(thawed, true, &mut stats)?;
    let detections = [
        stats.lost_write_count(),
        stats.count_losses_over_estimate(),
        stats.split_brain_write_count,
        stats.stopped_healthy_primaries,
    ];
    let undetected = detections.iter().filter(|count| **count == 0).count();
    let [lost, beyond, split_brain, _] = detections;
    let note =
        format!("seen: {lost} writes lost, {beyond} beyond the bound, {split_brain} too late");
    table.add_row("canary.unseen", "kinds", undetected as f64, None).set_limit(0.0).set_note(note);
    let note =
        format!("of {} acknowledged at the service address", stats.service_address_write_count);
    let passed = stats.split_brain_service_writes as f64;
    table
        .add_row("canary.two-writers.service", "writes", passed, None)
        .set_limit(0.0)
        .set_note(note);
    Ok(())
}
