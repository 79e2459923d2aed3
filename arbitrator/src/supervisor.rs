//! Starts, watches and stops the tenants. Each has one member, and fails independently of the
//! others.
//!
//! Adding a tenant reads its directory, opens its store and starts its member. The daemon then
//! watches the member's events until the tenant is removed. A tenant's failure is recorded in its
//! `TenantState`. Tenants are started and stopped one at a time, but readers of their state never
//! wait for that.
//!
//! A tenant's `run_id` changes whenever the daemon starts or stops the member. A member that exits
//! under the current run id has therefore failed. An exit under an older one is ignored.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use tierce_link::memory::MemoryAccount;
use tierce_link::pki::KeyList;
use tierce_link::{CertInfo, LinkError, PkiError};
use tierce_member::{
    Host, HostError, MemberEvent, MemberHandle, MemberOptions, store_rollback_advice,
};
use tierce_store::StoreError;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::InconsistentJournal;
use tierce_ticket::member::Alarm;
use tierce_trace::contain_panic;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::admin::format_removal_message;
use crate::data_dir::{DataDir, Quota, TenantDir};
use crate::fault_isolation::ArbitratorError;
use crate::limits::{
    CRL_FETCH_DELAY_AFTER_RECONFIG, MEMBER_START_ATTEMPTS, MEMBER_START_RETRY_INTERVAL,
    MEMBER_STOP_TIMEOUT, STOP_ALL_MEMBERS_TIMEOUT,
};
use crate::tenant::{PkiStamp, RunState, STORE_LOCKED_HINT, StopCause, TenantState};
use crate::time_format;

pub(crate) struct TenantSupervisor {
    pub(crate) host: Host,
    pub(crate) data_dir: DataDir,
    tenant_states: Mutex<BTreeMap<String, TenantState>>,
    /// Serializes starting, stopping and removing tenants.
    start_stop_lock: tokio::sync::Mutex<()>,
    next_run_id: AtomicU64,
    is_shutting_down: AtomicBool,
}

impl TenantSupervisor {
    pub(crate) fn new(host: Host, data_dir: DataDir) -> Arc<Self> {
        Arc::new(Self {
            host,
            data_dir,
            tenant_states: Mutex::default(),
            start_stop_lock: tokio::sync::Mutex::default(),
            next_run_id: AtomicU64::new(1),
            is_shutting_down: AtomicBool::new(false),
        })
    }

    pub(crate) fn lock_tenant_states(&self) -> MutexGuard<'_, BTreeMap<String, TenantState>> {
        self.tenant_states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the tenant is unknown.
    pub(crate) fn with_tenant_state<T>(
        &self,
        name: &str,
        f: impl FnOnce(&mut TenantState) -> T,
    ) -> Option<T> {
        self.lock_tenant_states().get_mut(name).map(f)
    }

    pub(crate) fn status_line(&self) -> String {
        let entries = self.lock_tenant_states();
        let serving = entries.values().filter(|e| matches!(e.run_state, RunState::Serving)).count();
        let stopped = entries.len() - serving;
        format!("{} tenants: {serving} served, {stopped} stopped", entries.len())
    }

    /// Successive values of `round` cycle through the running members.
    pub(crate) fn pick_running_member(&self, round: usize) -> Option<MemberHandle> {
        let entries = self.lock_tenant_states();
        let running: Vec<_> = entries.values().filter_map(|e| e.member.as_ref()).collect();
        running.get(round % running.len().max(1)).map(|m| (*m).clone())
    }
}

struct StartedMember {
    member: MemberHandle,
    events: mpsc::Receiver<MemberEvent>,
    certificate: CertInfo,
}

impl TenantSupervisor {
    /// Rereads the data directory. Adds new tenants, removes missing ones, retries stopped ones and
    /// applies new quotas. One tenant's failure does not affect the others.
    pub(crate) async fn reconcile_with_data_dir(self: &Arc<Self>) -> Result<(), ArbitratorError> {
        let (names, invalid) = self.data_dir.list_valid_and_invalid_tenant_names()?;
        for name in invalid {
            tracing::warn!(name, "ignoring an entry of tenants/ with an invalid name");
        }
        let known: Vec<String> = self.lock_tenant_states().keys().cloned().collect();
        for missing in known.iter().filter(|k| !names.contains(k)) {
            let _guard = self.start_stop_lock.lock().await;
            self.stop_member(missing, MEMBER_STOP_TIMEOUT).await;
            self.lock_tenant_states().remove(missing);
            tracing::info!(tenant = missing, "tenant unloaded: its directory was removed");
        }
        for name in names {
            if self.is_shutting_down.load(Ordering::Relaxed) {
                break;
            }
            let _guard = self.start_stop_lock.lock().await;
            self.reconcile_tenant(&name).await;
        }
        Ok(())
    }

    /// Starts the tenant if it is new or stopped. A running tenant gets the quota that is on disk,
    /// and is restarted only if the limits for its network link have changed.
    async fn reconcile_tenant(self: &Arc<Self>, name: &str) {
        let serving = self.with_tenant_state(name, |e| matches!(e.run_state, RunState::Serving));
        if serving == Some(true) {
            match self.data_dir.tenant_dir(name).read_quota() {
                Ok(quota) if self.with_tenant_state(name, |e| e.quota) == Some(quota) => return,
                Ok(quota) => {
                    let link_quota_unchanged = self
                        .with_tenant_state(name, |e| e.quota.link_quota() == quota.link_quota());
                    if link_quota_unchanged == Some(true) {
                        self.set_quota(name, quota);
                        return;
                    }
                    tracing::info!(tenant = name, "restarting the tenant to apply new quotas");
                }
                Err(e) => {
                    tracing::error!(tenant = name, "keeping the previous quotas: {e}");
                    return;
                }
            }
        }
        let _ = self.start_tenant(name).await;
    }

    fn set_quota(&self, name: &str, quota: Quota) {
        MemoryAccount::for_tenant(name).set_budget(quota.memory_bytes);
        self.with_tenant_state(name, |e| e.quota = quota);
    }

    /// Starts serving a new tenant. `DataDir::commit_staged_tenant` must already have put its
    /// directory in place.
    pub(crate) async fn add_tenant(self: &Arc<Self>, name: &str) -> Result<(), ArbitratorError> {
        if !self.data_dir.tenant_dir(name).exists() {
            return Err(ArbitratorError::TenantNotFound(name.to_owned()));
        }
        let _guard = self.start_stop_lock.lock().await;
        if self.with_tenant_state(name, |e| matches!(e.run_state, RunState::Serving)) == Some(true)
        {
            return Err(ArbitratorError::TenantExists(name.to_owned()));
        }
        self.start_tenant(name).await
    }

    pub(crate) async fn restart_if_stopped(self: &Arc<Self>, name: &str) {
        let _guard = self.start_stop_lock.lock().await;
        if self.with_tenant_state(name, |e| matches!(e.run_state, RunState::Stopped { .. }))
            == Some(true)
        {
            let _ = self.start_tenant(name).await;
        }
    }

    /// Stops the tenant's current member first, if any. The caller must hold `start_stop_lock`.
    async fn start_tenant(self: &Arc<Self>, name: &str) -> Result<(), ArbitratorError> {
        self.lock_tenant_states().entry(name.to_owned()).or_insert_with(TenantState::new);
        self.stop_member(name, MEMBER_STOP_TIMEOUT).await;
        if self.is_shutting_down.load(Ordering::Relaxed) {
            return Err(ArbitratorError::TenantNotFound(name.to_owned()));
        }
        let dir = self.data_dir.tenant_dir(name);
        let pki_stamp = PkiStamp::read(&dir.pki_dir());
        let started = match dir.read_quota() {
            Ok(quota) => {
                self.set_quota(name, quota);
                self.start_member(name, &dir, quota).await
            }
            Err(e) => Err(e),
        };
        let run_id = self.next_run_id.fetch_add(1, Ordering::Relaxed);
        let result = match started {
            Ok(started) => {
                let events = started.events;
                self.with_tenant_state(name, |e| {
                    e.run_id = run_id;
                    e.run_state = RunState::Serving;
                    e.member = Some(started.member);
                    e.not_admitted_reason = None;
                    e.certificate = Some(started.certificate);
                    e.restart_at = None;
                    e.served_since = Some(Instant::now());
                });
                tracing::info!(tenant = name, "tenant started");
                tierce_trace::record("tenant-served", &[("tenant", name.into())]);
                tokio::spawn(handle_member_events(self.clone(), name.to_owned(), run_id, events));
                Ok(())
            }
            Err(error) => {
                let certificate = dir.load_certificate(name).ok();
                self.with_tenant_state(name, |e| e.certificate = certificate);
                if is_locked_by_this_process(&error) {
                    self.with_tenant_state(name, TenantState::mark_store_locked);
                    tracing::error!(tenant = name, "cannot reopen the tenant: {STORE_LOCKED_HINT}");
                    return Err(error);
                }
                let reason = format_with_advice(&error);
                self.with_tenant_state(name, |e| {
                    e.mark_stopped(classify_stop_cause(&error), &reason);
                });
                self.raise_stop_alarm(name, &reason);
                Err(error)
            }
        };
        self.with_tenant_state(name, |e| {
            e.pki_stamp = pki_stamp;
            e.next_expiry_warning_at = None;
        });
        result
    }

    /// Opens the store on a blocking thread, so that other members keep running. Retries while the
    /// tenant's previous member still locks the store or is still registered with the host or the
    /// link.
    async fn start_member(
        &self,
        name: &str,
        dir: &TenantDir,
        quota: Quota,
    ) -> Result<StartedMember, ArbitratorError> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let (host, dir, tenant) = (self.host.clone(), dir.clone(), name.to_owned());
            let account = MemoryAccount::for_tenant(name);
            let start = move || start_member_blocking(&host, &dir, &tenant, quota);
            let work = move || contain_panic(|| account.charge_allocations(start));
            let result = match tierce_sys::task::spawn_blocking(work).await {
                Ok(Ok(result)) => result,
                Ok(Err(panic)) => {
                    let message = format!("its records break an invariant: {panic}");
                    Err(ArbitratorError::Host(InconsistentJournal(message).into()))
                }
                Err(e) => Err(ArbitratorError::Host(HostError::InvalidName(format!(
                    "starting failed: {e}"
                )))),
            };
            let is_busy = matches!(
                &result,
                Err(ArbitratorError::Host(
                    HostError::DuplicateTenant(_)
                        | HostError::Link(LinkError::TenantExists(_))
                        | HostError::Store(StoreError::Locked { .. })
                ))
            );
            if !is_busy || attempt >= MEMBER_START_ATTEMPTS {
                return result;
            }
            tokio::time::sleep(MEMBER_START_RETRY_INTERVAL).await;
        }
    }

    fn raise_stop_alarm(&self, name: &str, reason: &str) {
        tracing::error!(tenant = name, "tenant stopped: {reason}");
        self.raise_alarm(name, &format!("stopped: {reason}"));
    }

    /// Records an alarm for the tenant and dumps the flight recorder. Each tenant causes at most
    /// one dump per `MIN_RECORDER_DUMP_INTERVAL`.
    pub(crate) fn raise_alarm(&self, name: &str, text: &str) {
        let should_dump = self.with_tenant_state(name, |e| e.record_alarm(text));
        tierce_trace::record("alarm", &[("tenant", name.into()), ("text", text.into())]);
        if should_dump != Some(true) {
            return;
        }
        let (reason, dir) = (format!("alarm-{name}"), self.data_dir.recorder_dumps_dir());
        tierce_sys::task::spawn_blocking(move || match tierce_trace::dump(&reason, &dir) {
            Ok(path) => tracing::info!(path = %path.display(), "flight recording saved"),
            Err(e) => tracing::debug!("no recording kept: {e}"),
        });
    }
}

fn start_member_blocking(
    host: &Host,
    dir: &TenantDir,
    tenant: &str,
    quota: Quota,
) -> Result<StartedMember, ArbitratorError> {
    let certificate = dir.load_certificate(tenant)?;
    let is_listed = || KeyList::load(&dir.pki_dir()).is_some_and(|l| l.is_listed(&certificate));
    if certificate.not_after <= SystemTime::now() && !is_listed() {
        let expired_at = time_format::format_utc(certificate.not_after);
        return Err(ArbitratorError::CertificateExpired { tenant: tenant.to_owned(), expired_at });
    }
    let name = certificate.identity.name.as_str();
    let name = name
        .parse()
        .map_err(|_| HostError::InvalidName(format!("{name} is not a member's name")))?;
    let (member, events) = host.add_member(MemberOptions {
        tenant: tenant.to_owned(),
        name,
        role: Role::Arbitrator,
        store_dir: dir.store_dir(),
        pki_dir: dir.pki_dir(),
        shared_settings_digest: [0; 16],
        has_services_on_other_nodes: false,
        founding_plan: None,
        peers: Vec::new(),
        quota: quota.link_quota(),
    })?;
    Ok(StartedMember { member, events, certificate })
}

fn is_locked_by_this_process(error: &ArbitratorError) -> bool {
    let local_pid = Some(std::process::id());
    matches!(
        error,
        ArbitratorError::Host(HostError::Store(StoreError::Locked { pid })) if *pid == local_pid
    )
}

fn classify_stop_cause(error: &ArbitratorError) -> StopCause {
    match error {
        ArbitratorError::Host(
            HostError::Store(
                StoreError::Full { .. }
                | StoreError::InsufficientSpace { .. }
                | StoreError::Io { .. },
            )
            | HostError::Io { .. },
        ) => StopCause::DiskOrMemberFailure,
        ArbitratorError::WrongIdentity { .. }
        | ArbitratorError::CertificateExpired { .. }
        | ArbitratorError::Pki(PkiError::Io { .. } | PkiError::InvalidFile { .. })
        | ArbitratorError::Host(
            HostError::CertificateMismatch { .. }
            | HostError::InsecureKeyFile(_)
            | HostError::Link(_),
        ) => StopCause::UnusablePkiFiles,
        _ => StopCause::Other,
    }
}

/// Formats `error`. For a problem with the store, appends the effect and the operator's next step,
/// which `Display` omits.
fn format_with_advice(error: &ArbitratorError) -> String {
    match error {
        ArbitratorError::Host(HostError::Store(e)) => {
            format!("{e}; {}; {}", e.effect(), e.next_step())
        }
        ArbitratorError::Host(HostError::InconsistentRecords(e)) => {
            format!(
                "{e}; this store can no longer vote (R5a); move it away and re-admit the member"
            )
        }
        ArbitratorError::Host(e @ HostError::StoreRolledBack { .. }) => {
            let (effect, next) = store_rollback_advice();
            format!("{e}; {effect}; {next}")
        }
        other => other.to_string(),
    }
}

/// Runs until the member exits. This task never waits for a reply from the member, so the two
/// cannot deadlock.
async fn handle_member_events(
    tenants: Arc<TenantSupervisor>,
    name: String,
    run_id: u64,
    mut events: mpsc::Receiver<MemberEvent>,
) {
    let mut fatal_error = None;
    while let Some(event) = events.recv().await {
        match event {
            MemberEvent::Alarm(alarm) => {
                let text = alarm.to_string();
                if matches!(alarm, Alarm::NotAdmitted { .. }) {
                    tenants
                        .with_tenant_state(&name, |e| e.not_admitted_reason = Some(text.clone()));
                }
                tenants.raise_alarm(&name, &text);
            }
            MemberEvent::Fatal(reason) => fatal_error = Some(reason),
            MemberEvent::EntryApplied { index, events, .. } => {
                for event in events {
                    let text = format!("{event:?}");
                    tracing::debug!(tenant = name, index = index.0, "decided: {text}");
                }
            }
            // An arbitrator never holds a ticket, so a command for a holder means a bug in the
            // protocol core.
            MemberEvent::HolderCommand(command) => {
                tenants
                    .raise_alarm(&name, &format!("an arbitrator was given an order: {command:?}"));
            }
            MemberEvent::LeaderChanged(leader) => {
                let leader = leader.map_or("none".to_owned(), |l| l.to_string());
                tracing::debug!(tenant = name, leader, "leader");
            }
            MemberEvent::PeerUp { name: peer, .. } => {
                tracing::debug!(tenant = name, %peer, "peer up");
            }
            MemberEvent::PeerDown { name: peer, reason } => {
                tracing::debug!(tenant = name, %peer, reason, "peer down");
            }
            // The daemon ignores these events. It keeps no copy of the registry, has no fence
            // devices, and dials no peer that could refuse its certificate as revoked.
            MemberEvent::RegistryReplaced
            | MemberEvent::PowerOffSite { .. }
            | MemberEvent::OwnCertificateReportedRevoked => {}
            MemberEvent::Reconfigured => {
                let fetch_at = Instant::now() + CRL_FETCH_DELAY_AFTER_RECONFIG;
                tenants.with_tenant_state(&name, |e| e.next_crl_fetch_at = Some(fetch_at));
            }
        }
    }
    tenants.handle_member_exit(&name, run_id, fatal_error);
}

impl TenantSupervisor {
    /// Marks the tenant as failed if `run_id` is still current. A deliberate stop changes the
    /// tenant's run id first, so the exit that follows it is ignored.
    fn handle_member_exit(&self, name: &str, run_id: u64, fatal_error: Option<String>) {
        let reason =
            fatal_error.unwrap_or_else(|| "its member exited unexpectedly: see the log".to_owned());
        let current = self.with_tenant_state(name, |e| {
            let current = e.run_id == run_id;
            if current {
                e.take_member();
                e.mark_stopped(StopCause::DiskOrMemberFailure, &reason);
            }
            current
        });
        if current == Some(true) {
            self.raise_stop_alarm(name, &reason);
        }
    }
}

impl TenantSupervisor {
    /// Waits up to `stop_timeout` for the member's last journal write.
    async fn stop_member(&self, name: &str, stop_timeout: Duration) {
        let member = self.with_tenant_state(name, TenantState::take_member).flatten();
        if let Some(member) = member
            && timeout(stop_timeout, member.shutdown()).await.is_err()
        {
            tracing::error!(
                tenant = name,
                timeout_ms = stop_timeout.as_millis() as u64,
                "tenant shutdown timed out"
            );
        }
    }

    pub(crate) async fn stop_with_alarm(&self, name: &str, cause: StopCause, reason: &str) {
        let _guard = self.start_stop_lock.lock().await;
        self.stop_member(name, MEMBER_STOP_TIMEOUT).await;
        self.with_tenant_state(name, |e| e.mark_stopped(cause, reason));
        self.raise_stop_alarm(name, reason);
    }

    /// Stops the tenant and archives or purges its data. Returns the message for the operator.
    pub(crate) async fn remove_tenant(
        &self,
        name: &str,
        purge: bool,
    ) -> Result<String, ArbitratorError> {
        let _guard = self.start_stop_lock.lock().await;
        self.stop_member(name, MEMBER_STOP_TIMEOUT).await;
        self.lock_tenant_states().remove(name);
        let (data_dir, tenant) = (self.data_dir.clone(), name.to_owned());
        let removal =
            tierce_sys::task::spawn_blocking(move || data_dir.remove_tenant(&tenant, purge)).await;
        let archive_path = removal.map_err(|e| {
            ArbitratorError::Host(HostError::InvalidName(format!(
                "removing tenant {name} failed: {e}"
            )))
        })??;
        tracing::info!(tenant = name, purge, "tenant removed");
        Ok(format_removal_message(name, archive_path.as_deref()))
    }

    /// Stops the members concurrently, and waits at most `STOP_ALL_MEMBERS_TIMEOUT`.
    pub(crate) async fn stop_all_members(self: &Arc<Self>) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        let mut members: Vec<MemberHandle> = Vec::new();
        for entry in self.lock_tenant_states().values_mut() {
            members.extend(entry.take_member());
        }
        let all = async {
            let tasks: Vec<_> = members
                .into_iter()
                .map(|m| tokio::spawn(async move { m.shutdown().await }))
                .collect();
            for task in tasks {
                let _ = task.await;
            }
        };
        if timeout(STOP_ALL_MEMBERS_TIMEOUT, all).await.is_err() {
            tracing::warn!("shutdown of some tenants timed out; acknowledged writes are on disk");
        }
    }
}
