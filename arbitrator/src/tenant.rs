//! The daemon's state for one tenant: its member, stop reason, retry backoff and alarms.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use tierce_link::CertInfo;
use tierce_link::pki::{CA_FILE, CERT_FILE, CRL_FILE, KEY_FILE};
use tierce_member::{MemberCountersSnapshot, MemberHandle};

use crate::data_dir::Quota;
use crate::limits::{
    BACKOFF_RESET_UPTIME, INITIAL_TENANT_RESTART_DELAY, MAX_ALARM_OR_REASON_BYTES,
    MAX_ALARMS_PER_TENANT, MAX_TENANT_RESTART_DELAY, MIN_RECORDER_DUMP_INTERVAL,
};

/// File metadata by which a change in a member's PKI directory is detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PkiStamp([Option<FileStamp>; 4]);

#[derive(Clone, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    mtime: i64,
    mtime_nsec: i64,
    size: u64,
}

impl PkiStamp {
    pub(crate) fn read(pki: &Path) -> Self {
        Self([CA_FILE, CERT_FILE, KEY_FILE, CRL_FILE].map(|file| {
            let m = fs::metadata(pki.join(file)).ok()?;
            Some(FileStamp {
                inode: m.ino(),
                mtime: m.mtime(),
                mtime_nsec: m.mtime_nsec(),
                size: m.size(),
            })
        }))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct AlarmRecord {
    pub(crate) raised_at: SystemTime,
    pub(crate) text: String,
}

/// Determines when a stopped tenant is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StopCause {
    /// The member exited unexpectedly, or could not start because of a full disk or an I/O error.
    /// The tenant is restarted automatically, with backoff, once there is free space.
    DiskOrMemberFailure,
    /// The certificate or key is unusable. Retried when the files change.
    UnusablePkiFiles,
    /// The store exceeds twice its quota. The operator has to raise the quota.
    StoreOverQuota,
    /// Retried only on the operator's request.
    Other,
}

#[derive(Clone, Debug)]
pub(crate) enum RunState {
    Serving,
    /// `store_locked` is set while this process still has the failed member's store open.
    Stopped {
        cause: StopCause,
        reason: String,
        store_locked: bool,
    },
}

#[derive(Debug)]
pub(crate) struct TenantState {
    pub(crate) run_id: u64,
    pub(crate) run_state: RunState,
    pub(crate) member: Option<MemberHandle>,
    pub(crate) certificate: Option<CertInfo>,
    pub(crate) quota: Quota,
    pub(crate) pki_stamp: PkiStamp,
    pub(crate) store_bytes: u64,
    pub(crate) quota_excess: Option<String>,
    /// The text of the `NotAdmitted` alarm, which the member raises if the tenant's cluster does
    /// not know the member's store.
    pub(crate) not_admitted_reason: Option<String>,
    pub(crate) alarms: VecDeque<AlarmRecord>,
    pub(crate) alarms_total: u64,
    last_recorder_dump_at: Option<Instant>,
    /// Totals of the tenant's earlier members, so that counters stay monotonic across restarts.
    pub(crate) earlier_runs_counters: MemberCountersSnapshot,
    pub(crate) restart_at: Option<Instant>,
    pub(crate) restart_delay: Duration,
    pub(crate) served_since: Option<Instant>,
    pub(crate) next_expiry_warning_at: Option<Instant>,
    pub(crate) next_crl_fetch_at: Option<Instant>,
}

impl TenantState {
    pub(crate) fn new() -> Self {
        Self {
            run_id: 0,
            run_state: RunState::Stopped {
                cause: StopCause::Other,
                reason: "starting".to_owned(),
                store_locked: false,
            },
            member: None,
            certificate: None,
            quota: Quota::default(),
            pki_stamp: PkiStamp::default(),
            store_bytes: 0,
            quota_excess: None,
            not_admitted_reason: None,
            alarms: VecDeque::new(),
            alarms_total: 0,
            last_recorder_dump_at: None,
            earlier_runs_counters: MemberCountersSnapshot::default(),
            restart_at: None,
            restart_delay: INITIAL_TENANT_RESTART_DELAY,
            served_since: None,
            next_expiry_warning_at: None,
            next_crl_fetch_at: None,
        }
    }

    pub(crate) fn cumulative_counters(&self) -> MemberCountersSnapshot {
        let current = self.member.as_ref().map_or_default(MemberHandle::counters);
        let previous = self.earlier_runs_counters;
        MemberCountersSnapshot {
            messages_in: previous.messages_in + current.messages_in,
            messages_out: previous.messages_out + current.messages_out,
            malformed_messages: previous.malformed_messages + current.malformed_messages,
            send_failures: previous.send_failures + current.send_failures,
            lease_renewals_received: previous.lease_renewals_received
                + current.lease_renewals_received,
            journal_writes: previous.journal_writes + current.journal_writes,
            avg_write_latency_us: current.avg_write_latency_us,
            core_steps: previous.core_steps + current.core_steps,
        }
    }

    /// Removes the member's handle and adds its counters to `earlier_runs_counters`. Also advances
    /// `run_id`, so that the supervisor does not treat the member's exit as a failure.
    pub(crate) fn take_member(&mut self) -> Option<MemberHandle> {
        self.earlier_runs_counters = self.cumulative_counters();
        self.run_id += 1;
        self.member.take()
    }

    pub(crate) fn mark_stopped(&mut self, cause: StopCause, reason: &str) {
        let uptime = self.served_since.take().map(|since| since.elapsed());
        if uptime.is_some_and(|uptime| uptime >= BACKOFF_RESET_UPTIME) {
            self.restart_delay = INITIAL_TENANT_RESTART_DELAY;
        }
        if cause == StopCause::DiskOrMemberFailure {
            self.schedule_restart();
        } else {
            self.restart_at = None;
        }
        self.run_state =
            RunState::Stopped { cause, reason: truncate_to_line(reason), store_locked: false };
    }

    fn schedule_restart(&mut self) {
        self.restart_at = Some(Instant::now() + self.restart_delay);
        self.restart_delay = (self.restart_delay * 2).min(MAX_TENANT_RESTART_DELAY);
    }

    /// Records that a restart failed because the previous member still locks the store. Keeps the
    /// original stop reason and schedules a retry, since the lock is released once the pending disk
    /// write ends.
    pub(crate) fn mark_store_locked(&mut self) {
        if let RunState::Stopped { store_locked, .. } = &mut self.run_state {
            *store_locked = true;
        }
        self.schedule_restart();
    }

    /// Returns `true` if the flight recorder should be dumped. Dumps are rate limited, so that one
    /// noisy tenant cannot evict the dumps of other tenants.
    pub(crate) fn record_alarm(&mut self, text: &str) -> bool {
        self.alarms_total += 1;
        self.alarms
            .push_front(AlarmRecord { raised_at: SystemTime::now(), text: truncate_to_line(text) });
        self.alarms.truncate(MAX_ALARMS_PER_TENANT);
        let should_dump =
            self.last_recorder_dump_at.is_none_or(|at| at.elapsed() >= MIN_RECORDER_DUMP_INTERVAL);
        if should_dump {
            self.last_recorder_dump_at = Some(Instant::now());
        }
        should_dump
    }
}

/// Appended to the stop reason while `store_locked` is set.
pub(crate) const STORE_LOCKED_HINT: &str =
    "this process still holds the failed store and tries again; if this stays, restart the daemon";

/// Replaces control characters with spaces, and cuts at a character boundary within
/// `MAX_ALARM_OR_REASON_BYTES`.
fn truncate_to_line(text: &str) -> String {
    let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let boundaries = line
        .char_indices()
        .map(|(i, c)| i + c.len_utf8())
        .take_while(|end| *end <= MAX_ALARM_OR_REASON_BYTES);
    let end = boundaries.last().unwrap_or(0);
    line[..end].to_owned()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn reasons_are_one_line_and_bounded() {
        assert_eq!(truncate_to_line("a\nb\tc"), "a b c");
        let long = "ä".repeat(MAX_ALARM_OR_REASON_BYTES);
        assert_eq!(truncate_to_line(&long).len(), MAX_ALARM_OR_REASON_BYTES);
    }

    #[test]
    fn disk_fault_retries_with_backoff_and_other_causes_do_not() {
        let mut entry = TenantState::new();
        let mut delays = Vec::new();
        for _ in 0..8 {
            delays.push(entry.restart_delay);
            entry.mark_stopped(StopCause::DiskOrMemberFailure, "full");
            assert!(entry.restart_at.is_some());
        }
        assert_eq!(delays[0], INITIAL_TENANT_RESTART_DELAY);
        assert!(delays.windows(2).all(|w| w[1] >= w[0]));
        assert_eq!(entry.restart_delay, MAX_TENANT_RESTART_DELAY);
        entry.mark_stopped(StopCause::Other, "damaged");
        assert!(entry.restart_at.is_none());
    }

    #[test]
    fn backoff_resets_after_sufficient_uptime() {
        let mut entry = TenantState::new();
        (0..8).for_each(|_| entry.mark_stopped(StopCause::DiskOrMemberFailure, "full"));
        entry.served_since = Some(Instant::now());
        entry.mark_stopped(StopCause::DiskOrMemberFailure, "full again at once");
        assert_eq!(entry.restart_delay, MAX_TENANT_RESTART_DELAY);
        entry.served_since = Instant::now().checked_sub(BACKOFF_RESET_UPTIME);
        entry.mark_stopped(StopCause::DiskOrMemberFailure, "full again after a while");
        assert_eq!(entry.restart_delay, INITIAL_TENANT_RESTART_DELAY * 2);
        // A failed start has no uptime, so it does not reset the backoff.
        entry.mark_stopped(StopCause::DiskOrMemberFailure, "still full");
        assert_eq!(entry.restart_delay, INITIAL_TENANT_RESTART_DELAY * 4);
    }

    #[test]
    fn locked_store_schedules_retry_and_keeps_reason() {
        let mut entry = TenantState::new();
        entry.mark_stopped(StopCause::DiskOrMemberFailure, "full");
        for _ in 0..3 {
            entry.restart_at = None;
            entry.mark_store_locked();
            assert!(entry.restart_at.is_some());
        }
        assert_matches!(entry.run_state,
            RunState::Stopped { reason, store_locked: true, .. } if reason == "full");
    }

    #[test]
    fn pki_stamp_detects_quick_same_size_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let replace_cert = |text: &str| {
            let temp = dir.path().join("temp");
            fs::write(&temp, text).unwrap();
            fs::rename(&temp, dir.path().join(CERT_FILE)).unwrap();
            PkiStamp::read(dir.path())
        };
        let first = replace_cert("aaaa");
        assert_eq!(first, PkiStamp::read(dir.path()));
        assert_ne!(first, replace_cert("bbbb"));
        assert_ne!(PkiStamp::read(dir.path()), PkiStamp::default());
    }

    #[test]
    fn alarms_are_counted_and_only_the_newest_are_kept() {
        let mut entry = TenantState::new();
        let dumps = (0..20).filter(|n| entry.record_alarm(&format!("alarm {n}"))).count();
        assert_eq!(dumps, 1, "recordings");
        assert_eq!(entry.alarms.len(), MAX_ALARMS_PER_TENANT);
        assert_eq!(entry.alarms[0].text, "alarm 19");
        assert_eq!(entry.alarms_total, 20);
    }
}
