//! The data driver for DRBD 8.4 with two copies and protocol C. `tierce-drbd-rules` has its
//! decisions. It runs as root, because only root can control DRBD.

#![warn(clippy::disallowed_methods)]

mod device;
mod handler;
mod records;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use tierce_drbd_rules::{
    Authority, Confirmation, ConnectionState, DiskFacts, DiskState, FenceDecision, ResourceState,
    Settings, Stamp, decide_fencing, version_problem,
};
use tierce_driver_api::tools::{blocking, is_same_file, run, sibling, timestamp};
use tierce_driver_api::{
    Context as _, DetachOutcome, Driver, HelperClient, Peer, Profile, Result, SavedData, StoreSpec,
    Urgency, async_trait, bail, ensure,
};
use tierce_driver_protocol::OWNER_ENV_VAR;
use tierce_sys::clock::unix_time;
use tierce_ticket::data::{CopyRole, StandbyName, StoreHealth, StoreObservation, Unit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::device::{DiskProbe, read_proc_drbd, read_state};
pub use crate::handler::{FENCE_PEER_COMMAND, run_fence_peer_handler};
use crate::records::{Permit, Record, Records, StampProgress};

/// Reading the settings starts programs, so observations share the result for this long.
const SETTINGS_MAX_AGE: Duration = Duration::from_secs(5);
/// A handler that has the ledger's consent needs much less than this to thaw the writes.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);
/// By this time, the driver's own attempts to thaw the writes have failed too.
const MAX_SUSPENSION: Duration = Duration::from_secs(20);
/// After this time, the periodic write of the stamp continues in the background.
const STAMP_TIMEOUT: Duration = Duration::from_secs(2);
/// A planned demotion waits for its last stamp until only this much of its time is left.
const DEMOTION_RESERVE: Duration = Duration::from_secs(2);
/// A stamp's write or udev can hold a device open for a moment.
const DEMOTION_RETRY_DELAY: Duration = Duration::from_millis(100);
const DEMOTION_ATTEMPTS: u32 = 10;
/// DRBD has a reason if it gives up this many connections in a row.
const MAX_REFUSED_CONNECTIONS: u32 = 3;
const BROKEN_FILES_MESSAGE: &str = "drbdadm cannot read its files; for the line: drbdadm dump";

/// The kernel's settings of the resource, and the first unsafe one.
#[derive(Clone)]
struct LiveSettings {
    settings: Settings,
    problem: Option<String>,
    /// No handler can run. That loses no write, but DRBD promotes no disk without its peer.
    are_files_broken: bool,
    read_at: Instant,
}

pub struct Drbd {
    spec: StoreSpec,
    resource: String,
    records: Records,
    live: RefCell<Option<LiveSettings>>,
    /// Since when the writes are frozen although the ledger has dropped the peer.
    suspended_since: Cell<Option<Instant>>,
    connection_attempts: Cell<u32>,
    disk_probe: RefCell<DiskProbe>,
}

fn resource_name(spec: &StoreSpec) -> Result<&str> {
    spec.param("resource").context("params.resource is missing")
}

async fn drbdsetup(action: &[&str], minor: u32) -> Result<String> {
    run(Command::new("drbdsetup").args(action).arg(minor.to_string())).await
}

/// Writes the primary's stamp, after a step if a period alone has begun (B2).
fn refresh_stamp(records: &Records) -> Result<()> {
    let _lock = records.lock(Record::StampWriteLock)?;
    let Some(Permit { minors, .. }) = records.read(Record::Permit)? else { return Ok(()) };
    let now = unix_time().as_secs();
    let state = read_state(&minors)?.filter(|state| state.is_primary && !state.is_suspended);
    let (Some(state), Some(minor)) = (state, minors.last()) else { return Ok(()) };
    let stamp = records.advance(|stamp| stamp.refreshed(&state, now))?;
    device::write_stamp(*minor, &stamp)?;
    records.confirm_written(stamp.position)
}

impl Drbd {
    async fn drbdadm(&self, action: &[&str]) -> Result<String> {
        run(Command::new("drbdadm").args(action).arg(&self.resource)).await
    }

    async fn with_records<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Records) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let records = self.records.clone();
        blocking(move || work(&records)).await
    }

    async fn read_kernel_settings(&self) -> Result<Settings> {
        if read_proc_drbd()?.is_none() {
            return Ok(Settings::default());
        }
        Ok(Settings::parse_live(&run(Command::new("drbdsetup").arg("show")).await?, &self.resource))
    }

    async fn read_file_settings(&self) -> Result<Settings> {
        Ok(Settings::parse_dry_run(&self.drbdadm(&["--dry-run", "up"]).await?))
    }

    /// The kernel does not know the handler: `drbdadm` looks it up in the files at each call.
    async fn handler_problem(&self) -> Result<Option<String>> {
        let program = tierce_driver_protocol::program_path();
        let output = self.drbdadm(&["--dry-run", "fence-peer"]).await?;
        let words: Vec<_> = output.split([' ', '\\', '\n']).filter(|w| !w.is_empty()).collect();
        let is_ours = matches!(words[..], [_, "-c", path, FENCE_PEER_COMMAND]
            if path.starts_with('/') && is_same_file(path.as_ref(), &program));
        Ok((!is_ours).then(|| {
            format!(
                "DRBD lacks Tierce's handler; write handlers {{ fence-peer \"{} \
                 {FENCE_PEER_COMMAND}\"; }}",
                program.display()
            )
        }))
    }

    async fn find_problems(&self, settings: &Settings) -> Result<Vec<String>> {
        let mut problems = Vec::from_iter(read_proc_drbd()?.as_deref().and_then(version_problem));
        problems.extend(settings.problems());
        problems.extend(self.handler_problem().await?);
        Ok(problems)
    }

    /// Returns `None` if the resource is down.
    async fn inspect(&self, max_age: Duration) -> Result<Option<(LiveSettings, ResourceState)>> {
        let cached = self.live.borrow().clone().filter(|live| {
            let mut volumes = live.settings.volumes.values();
            live.read_at.elapsed() < max_age && volumes.all(|volume| volume.disk.is_some())
        });
        let live = if let Some(live) = cached {
            live
        } else {
            let settings = self.read_kernel_settings().await?;
            // Another version prints its state in another form, so it may hide a primary.
            if let Some(problem) = read_proc_drbd()?.as_deref().and_then(version_problem) {
                bail!(problem);
            }
            if settings.volumes.is_empty() {
                return Ok(None);
            }
            let handler_problem = self.handler_problem().await;
            let are_files_broken = handler_problem.is_err();
            let problem =
                settings.problems().into_iter().next().or(handler_problem.unwrap_or(None));
            let live =
                LiveSettings { settings, problem, are_files_broken, read_at: Instant::now() };
            self.live.replace(Some(live.clone()));
            live
        };
        Ok(read_state(&live.settings.minors())?.map(|state| (live, state)))
    }

    async fn inspect_running(&self) -> Result<(LiveSettings, ResourceState)> {
        self.inspect(SETTINGS_MAX_AGE).await?.context("the DRBD resource is down")
    }

    /// Reads the stamp of the local disk, and applies a pending step.
    async fn read_stamp(&self, settings: &Settings) -> Result<StampProgress> {
        let volume = settings.stamp_volume().with_context(|| settings.problems().join("; "))?;
        let disk = volume.disk.clone().context("the stamp's disk is detached")?;
        let read =
            move |records: &Records| Ok((device::read_stamp(&disk)?, records.read_pending()?));
        let (on_disk, pending) = self.with_records(read).await?;
        let on_disk = match (on_disk, pending) {
            (Some(stamp), _) => stamp,
            (None, Some(pending)) => Stamp::initial(pending.stamp.data_set),
            // Both copies need the same identity before the first stamp. DRBD's generation
            // identifier is random and shared, apart from its last bit, which shows the role.
            (None, None) => {
                let identifiers = drbdsetup(&["get-gi"], volume.minor).await?;
                let current = identifiers.split(':').next().unwrap_or_default();
                Stamp::initial(u64::from_str_radix(current, 16).context("drbdsetup get-gi")? & !1)
            }
        };
        let current = pending.map_or(on_disk, |pending| pending.apply_to(on_disk));
        Ok(StampProgress { current, written: on_disk.position })
    }

    /// Returns a problem that only a series of observations shows.
    fn lasting_problem(&self, facts: &DiskFacts) -> Option<String> {
        let (state, resource) = (&facts.state, &self.resource);
        let is_overdue = state.is_primary && state.is_suspended && !facts.awaits_peer;
        self.suspended_since.update(|since| is_overdue.then(|| since.unwrap_or_else(Instant::now)));
        if state.connection == ConnectionState::Connected {
            self.connection_attempts.take();
        } else if state.connection == ConnectionState::StandAlone && !state.is_consistent() {
            // Such a copy counts as stopped, and its start runs in another process.
            self.connection_attempts.update(|count| count.saturating_add(1));
        }
        if self.is_resume_overdue() {
            return Some(format!("the writes of {resource} are suspended; dmesg says why"));
        }
        (self.connection_attempts.get() >= MAX_REFUSED_CONNECTIONS).then(|| {
            "DRBD does not connect, as after a split brain or with unequal disks; dmesg says why"
                .to_owned()
        })
    }

    fn is_resume_overdue(&self) -> bool {
        self.suspended_since.get().is_some_and(|since| since.elapsed() > RESUME_TIMEOUT)
    }

    /// Takes the place of a handler that has failed, by the same rules. DRBD never calls it again.
    async fn resume_if_allowed(&self, permit: &Permit) -> Result<()> {
        let is_allowed = || -> Result<bool> {
            let awaits_peer = self.records.exists(Record::AwaitsPeer)?;
            Ok(read_state(&permit.minors)?.is_some_and(|state| {
                state.is_suspended
                    && state.peer_disk == DiskState::Unknown
                    && decide_fencing(&state, permit.authority(), awaits_peer)
                        == FenceDecision::StepAndResume
            }))
        };
        if is_allowed()? {
            self.with_records(|records| records.advance(Stamp::alone)).await?;
            if is_allowed()? {
                for minor in &permit.minors {
                    drbdsetup(&["resume-io"], *minor).await?;
                }
            }
        }
        Ok(())
    }

    /// A connection takes its settings from the files, and a split-brain policy acts at once (B5).
    async fn require_safe_files(&self) -> Result<()> {
        match self.find_problems(&self.read_file_settings().await?).await?.pop() {
            Some(problem) => bail!(problem),
            None => Ok(()),
        }
    }

    async fn promote_volumes(&self, minors: &[u32], may_force: bool) -> Result<()> {
        let mut action = vec!["primary"];
        if may_force {
            // Without a link, no resync can make the disk inconsistent after this check.
            self.drbdadm(&["disconnect", "--force"]).await?;
            ensure!(read_state(minors)?.is_some_and(|s| s.is_consistent()), "it is inconsistent");
            action.push("--force");
        }
        for minor in minors {
            drbdsetup(&action, *minor).await?;
        }
        Ok(())
    }

    async fn connect_if_standalone(&self, minors: &[u32]) -> Result<bool> {
        let is_standalone =
            read_state(minors)?.is_some_and(|s| s.connection == ConnectionState::StandAlone);
        if is_standalone {
            self.require_safe_files().await?;
            self.drbdadm(&["connect"]).await?;
        }
        Ok(is_standalone)
    }

    async fn take_down(&self) -> Result<()> {
        self.records.set(Record::Confirmation, false)?;
        self.live.take();
        self.drbdadm(&["down"]).await.map(drop)
    }
}

#[async_trait(?Send)]
impl Driver for Drbd {
    fn profile(spec: &StoreSpec) -> Result<Profile> {
        let directory = Records::new(resource_name(spec)?)?.durable_dir;
        Ok(Profile { user: "root".to_owned(), directory, ..Profile::default() })
    }

    fn new(spec: StoreSpec, _helper: HelperClient) -> Result<Self> {
        let resource = resource_name(&spec)?.to_owned();
        Ok(Self {
            records: Records::new(&resource)?,
            spec,
            resource,
            live: RefCell::default(),
            suspended_since: Cell::default(),
            connection_attempts: Cell::default(),
            disk_probe: RefCell::default(),
        })
    }

    async fn observe(&self) -> Result<StoreObservation> {
        let records = &self.records;
        let Some((live, before)) = self.inspect(SETTINGS_MAX_AGE).await? else {
            records.set(Record::Confirmation, false)?;
            return Ok(StoreObservation { role: CopyRole::Stopped, ..StoreObservation::default() });
        };
        let progress = if before.is_primary && records.exists(Record::Permit)? {
            Some(records.read_progress()?)
        } else if before.is_consistent() {
            Some(self.read_stamp(&live.settings).await?)
        } else {
            None
        };
        // A resync may have begun, and brought a stamp that is newer than the data.
        let state = read_state(&live.settings.minors())?.context("the DRBD resource is down")?;
        let stamp = progress.map(|progress| progress.current);
        let previous: Confirmation = records.read(Record::Confirmation)?.unwrap_or_default();
        let confirmation = previous.update(&state, stamp.as_ref());
        if confirmation != previous {
            records.write(Record::Confirmation, &confirmation)?;
        }
        let file_problem = live.are_files_broken.then(|| BROKEN_FILES_MESSAGE.to_owned());
        let facts = DiskFacts {
            state,
            stamp,
            written_offset: progress.map_or(0, |progress| progress.written.offset),
            confirmation,
            peer: self.spec.other_copies().next().context("no other site has a copy")?.clone(),
            follows_peer: records.exists(Record::FollowsPeer)?,
            awaits_peer: records.exists(Record::AwaitsPeer)?,
            unsafe_setting: live.problem.or(file_problem.clone().filter(|_| !state.is_primary)),
        };
        let mut observation = facts.to_observation(&self.resource);
        observation.problem = self.lasting_problem(&facts).or(observation.problem).or(file_problem);
        let disks = live.settings.volumes.into_values().filter_map(|volume| volume.disk).collect();
        if self.disk_probe.borrow_mut().stall_time(disks) >= self.spec.stuck_timeout
            || self.suspended_since.get().is_some_and(|since| since.elapsed() > MAX_SUSPENSION)
        {
            observation.health = StoreHealth::Stuck;
        }
        Ok(observation)
    }

    async fn check(&self) -> Result<Vec<String>> {
        let settings = match self.read_file_settings().await {
            Ok(settings) => settings,
            Err(error) => return Ok(vec![format!("{error:#}")]),
        };
        let mut problems = self.find_problems(&settings).await?;
        if let Some(disk) = settings.stamp_volume().and_then(|volume| volume.disk.clone()) {
            let stamp = blocking(move || device::read_stamp(&disk)).await;
            problems.extend(stamp.err().map(|error| format!("{error:#}")));
        }
        let kernel = self.read_kernel_settings().await?;
        if problems.is_empty() && !kernel.volumes.is_empty() {
            let adjust = |problem| format!("{problem}, then: drbdadm adjust {}", self.resource);
            problems.extend(kernel.problems().into_iter().map(adjust));
        }
        Ok(problems)
    }

    async fn reconcile(&self) -> Result<()> {
        let Some(permit) = self.records.read::<Permit>(Record::Permit)? else { return Ok(()) };
        if self.is_resume_overdue() {
            self.resume_if_allowed(&permit).await?;
        }
        // A frozen write must not keep later calls from thawing it.
        if !self.records.is_locked(Record::StampWriteLock)?
            && let Ok(result) = timeout(STAMP_TIMEOUT, self.with_records(refresh_stamp)).await
        {
            result?;
        }
        // A returning peer would thaw the writes (B4).
        if permit.authority() == Authority::LeaseHeld {
            self.connect_if_standalone(&permit.minors).await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<()> {
        if read_proc_drbd()?.is_none() {
            run(Command::new("modprobe").arg("drbd")).await?;
        }
        self.require_safe_files().await?;
        self.with_records(Records::create_durable_dir).await?;
        self.records.set(Record::Confirmation, false)?;
        self.drbdadm(&["adjust"]).await.map(drop)
    }

    async fn restart(&self) -> Result<()> {
        ensure!(!self.inspect_running().await?.1.is_primary, "it is the primary");
        self.take_down().await?;
        self.start().await
    }

    async fn follow(&self, _upstream: &Peer) -> Result<()> {
        let (live, _) = self.inspect_running().await?;
        self.records.set(Record::FollowsPeer, true)?;
        if self.connect_if_standalone(&live.settings.minors()).await? {
            self.connection_attempts.update(|count| count.saturating_add(1));
        }
        Ok(())
    }

    /// This is DRBD's `disconnect`, not its `detach`. It keeps the link to a demoted peer, so that
    /// a planned move needs no resync.
    async fn detach(&self) -> Result<DetachOutcome> {
        self.records.set(Record::FollowsPeer, false)?;
        if self.inspect(SETTINGS_MAX_AGE).await?.is_some_and(|(_, state)| state.is_peer_primary) {
            // Without the flag, DRBD would wait for the peer and mark this disk as outdated.
            self.drbdadm(&["disconnect", "--force"]).await?;
        }
        Ok(DetachOutcome::Detached)
    }

    async fn promote(&self, timeline: u32) -> Result<()> {
        let (live, state) = self.inspect_running().await?;
        if let Some(problem) = live.problem {
            bail!(problem);
        }
        ensure!(state.is_consistent(), "its disk is {}", state.disk);
        let variable = |name| std::env::var(name).context("only the agent, as root, can promote");
        let minors = live.settings.minors();
        let permit = Permit {
            owner: variable(OWNER_ENV_VAR)?,
            ticket: variable("TIERCE_TICKET")?,
            minors: minors.clone(),
        };
        // The ledger allows the promotion of an outdated disk only for an operator (B3, B5).
        let was_reported_stale =
            self.records.read(Record::Confirmation)? != Some(Confirmation::Confirmed);
        let may_force = state.disk == DiskState::Outdated
            && state.connection != ConnectionState::Connected
            && was_reported_stale;
        self.records.write(Record::Progress, &self.read_stamp(&live.settings).await?)?;
        let step = move |records: &Records| {
            let earlier = records.read_pending()?;
            records.advance(|stamp| stamp.promoted(timeline)).map(|_| earlier)
        };
        let earlier_step = self.with_records(step).await?;
        self.records.set(Record::AwaitsPeer, false)?; // the promotion has emptied the ledger's set
        self.records.write(Record::Permit, &permit)?;
        if let Err(error) = self.promote_volumes(&minors, may_force).await {
            if read_state(&minors)?.is_some_and(|state| !state.is_primary) {
                // The unused timeline must not keep the peer from taking over (D5).
                self.records.set(Record::Permit, false)?;
                self.with_records(move |records| records.set_pending(earlier_step)).await?;
                self.connect_if_standalone(&minors).await?;
            }
            return Err(error);
        }
        self.with_records(refresh_stamp).await?;
        let _ = self.connect_if_standalone(&minors).await; // `reconcile` retries, and reports
        Ok(())
    }

    async fn demote(&self, urgency: Urgency, deadline: Instant) -> Result<()> {
        if urgency == Urgency::Planned {
            // The successor must reach the final position, which may still be pending. If the
            // link has just failed, this write holds the device open, and needs the permit to thaw.
            let _ = timeout_at(deadline - DEMOTION_RESERVE, self.with_records(refresh_stamp)).await;
        }
        self.records.set(Record::Permit, false)?;
        // The kernel finishes a cancelled promotion first, so even a secondary gets the request.
        for minor in self.read_kernel_settings().await?.minors() {
            let mut attempts = 1;
            while let Err(error) = drbdsetup(&["secondary"], minor).await {
                if attempts == DEMOTION_ATTEMPTS {
                    let holders = device::list_holders(minor).join(", ");
                    ensure!(
                        holders.is_empty(),
                        "{holders} holds drbd{minor}; see docs/how-to/drbd.md"
                    );
                    bail!("{error:#}; to find who has it open: fuser -vm /dev/drbd{minor}");
                }
                attempts += 1;
                sleep(DEMOTION_RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    async fn synchronize(&self, standbys: &BTreeSet<StandbyName>) -> Result<()> {
        self.records.set(Record::AwaitsPeer, !standbys.is_empty())
    }

    fn synchronizes_concurrently(&self) -> bool {
        true
    }

    async fn rewind(&self, _source: &Peer, _shared_offset: u64) -> Result<SavedData> {
        bail!("a disk has no log to rewind")
    }

    /// New metadata makes DRBD copy the whole disk from its peer, whatever their histories are.
    async fn seed(&self, _source: &Peer) -> Result<SavedData> {
        if let Some((_, state)) = self.inspect(Duration::ZERO).await? {
            ensure!(!state.is_primary, "it is the primary");
            let is_only_disk =
                state.connection == ConnectionState::Connected && state.peer_disk < state.disk;
            ensure!(!is_only_disk, "the primary depends on this disk");
        }
        let volumes = self.read_file_settings().await?.volumes.into_values();
        let disks: Vec<_> = volumes.filter_map(|volume| volume.disk).collect();
        let directory = &self.records.durable_dir;
        let target = sibling(directory, &format!("saved-{}", timestamp()));
        let target = (!self.records.exists(Record::Discard)?).then_some(target);
        self.records.create_durable_dir()?;
        let missing = device::missing_space(&disks, directory)?;
        ensure!(
            missing == 0 || target.is_none(),
            "{} lacks {} to save the disk; to lose its own writes instead: touch {}",
            directory.display(),
            Unit::Bytes.amount(missing),
            self.records.path(Record::Discard).display()
        );
        self.take_down().await?;
        if let Some(target) = target.clone() {
            blocking(move || device::save_images(&disks, &target)).await?;
        }
        self.records.set(Record::Discard, false)?;
        self.records.set_pending(None)?;
        self.drbdadm(&["create-md", "--force"]).await?;
        self.start().await?;
        Ok(SavedData::after_seed(target))
    }
}
