//! Periodic work: certificates, quotas, and retries of stopped tenants.
//!
//! An operator or the daemon itself can replace a certificate while the daemon runs. A changed file
//! is loaded within two seconds, or at once on SIGHUP. In the last third of a certificate's
//! lifetime, the daemon renews it. The ledger's configuration gives the addresses of the tenant's
//! sites, and the site with the authority answers. A warning appears in the log first, and stays in
//! the metrics and in `tenant list` until the renewal succeeds.
//!
//! A certificate that expires does not stop a running member. Open connections continue, and peers
//! accept no new ones. Stopping would only lose the connections that are left. But a member is not
//! *started* with an expired certificate.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tierce_link::{CertInfo, CountersSnapshot, JoinError, PkiError, Refusal, Tenant};
use tierce_member::HostError;
use tierce_store::check_room;
use tierce_ticket::configuration::Role;
use tierce_ticket::member::Input;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::layout::Quota;
use crate::limits::{
    LOOK_AT_ONCE, LOOK_PAUSE, MAINTENANCE_EVERY, MAX_RENEWING, MEASURE_EVERY, MEMBER_ANSWER,
    REFUSALS_EVERY, RENEW_WAIT, REVOKED_EVERY, STORE_STOP_FACTOR,
};
use crate::notify;
use crate::tenant::{Cause, Condition, Stamp, TenantState};
use crate::tenants::Tenants;
use crate::times;
use crate::trouble::Trouble;

/// What was measured of a tenant's folder.
struct Measured {
    name: String,
    files: Stamp,
    store_bytes: Option<u64>,
    /// Whether its disk has room, where it is to be tried again.
    has_room: bool,
}

/// Looks after all tenants for as long as the process runs.
pub(crate) async fn keep(tenants: Arc<Tenants>) {
    let renewing = Arc::new(Semaphore::new(MAX_RENEWING));
    let mut ticks = interval(MAINTENANCE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut round: u32 = 0;
    let mut said = String::new();
    let mut refused = tenants.host.link().counters();
    loop {
        ticks.tick().await;
        look(&tenants, round.is_multiple_of(MEASURE_EVERY)).await;
        renew_due(&tenants, &renewing);
        revocations_due(&tenants, &renewing);
        if round.is_multiple_of(REFUSALS_EVERY) {
            refused = say_refused(&tenants, &refused);
        }
        round = round.wrapping_add(1);
        let summary = tenants.summary();
        if summary != said {
            notify::status(&summary);
            said = summary;
        }
    }
}

/// Says in one line what was refused since the last time.
fn say_refused(tenants: &Tenants, before: &CountersSnapshot) -> CountersSnapshot {
    let now = tenants.host.link().counters();
    let grown = Refusal::ALL.into_iter().filter_map(|reason| {
        let more = now.refused(reason).saturating_sub(before.refused(reason));
        (more > 0).then(|| format!("{} {more}", reason.as_str()))
    });
    let grown: Vec<String> = grown.collect();
    if !grown.is_empty() {
        tracing::warn!("connections refused within a minute: {}", grown.join(", "));
    }
    now
}

/// One look at all folders; `measure`: at the stores, too.
pub(crate) async fn look(tenants: &Arc<Tenants>, measure: bool) {
    let now = Instant::now();
    let due = |e: &TenantState| e.retry_at.is_some_and(|at| at <= now);
    let names: Vec<(String, bool)> =
        tenants.entries().iter().map(|(name, e)| (name.clone(), due(e))).collect();
    let data = tenants.data.clone();
    let measuring = tokio::task::spawn_blocking(move || {
        let of = |(name, due): (String, bool)| {
            let dir = data.tenant(&name);
            let store_bytes = measure.then(|| dir.store_bytes());
            let has_room = due && check_room(&dir.store()).is_ok();
            Measured { files: Stamp::of(&dir.pki()), store_bytes, has_room, name }
        };
        let mut measured = Vec::with_capacity(names.len());
        for (n, name) in names.into_iter().enumerate() {
            if n % LOOK_AT_ONCE == LOOK_AT_ONCE - 1 {
                // On one core this thread and the protocol's share it.
                std::thread::sleep(LOOK_PAUSE);
            }
            measured.push(of(name));
        }
        measured
    });
    let Ok(measured) = measuring.await else { return };
    for (n, m) in measured.into_iter().enumerate() {
        if n % LOOK_AT_ONCE == 0 {
            tokio::task::yield_now().await;
        }
        certificate_files(tenants, &m).await;
        if m.has_room {
            second_chance(tenants, &m.name).await;
        }
        if measure {
            quotas(tenants, &m).await;
        }
    }
}

// --- certificates ---------------------------------------------------------------------------

/// Handles changed files: reloads a running tenant, or retries one that its files had stopped.
async fn certificate_files(tenants: &Arc<Tenants>, m: &Measured) {
    let seen = tenants.with(&m.name, |e| {
        let changed = e.files != m.files;
        e.files = m.files.clone();
        (changed, e.condition.clone())
    });
    match seen {
        Some((true, Condition::Serving)) => reload(tenants, &m.name).await,
        Some((true, Condition::Stopped { cause: Cause::Files, .. })) => {
            tenants.retry(&m.name).await;
        }
        _ => {}
    }
}

/// Reads the folder of a running tenant again.
async fn reload(tenants: &Arc<Tenants>, name: &str) {
    let Ok(tenant) = Tenant::new(name) else { return };
    let (link, dir) = (tenants.host.link().clone(), tenants.data.tenant(name));
    let reading = move || {
        dir.certificate(tenant.as_str())?;
        Ok::<_, Trouble>(link.reload_tenant(&tenant).map_err(HostError::from)?)
    };
    match tokio::task::spawn_blocking(reading).await {
        Ok(Ok(info)) => taken_up(tenants, name, info),
        Ok(Err(e)) => {
            tracing::error!(tenant = name, "its changed certificate is not taken up: {e}");
            tenants.alarm(name, &format!("its changed certificate is not taken up: {e}"));
        }
        Err(e) => tracing::error!(tenant = name, "reading its certificate failed: {e}"),
    }
}

fn taken_up(tenants: &Arc<Tenants>, name: &str, info: CertInfo) {
    let ends = times::utc(info.not_after);
    tracing::info!(tenant = name, ends, "certificate taken up");
    tierce_trace::record("certificate", &[("tenant", name.into()), ("ends", ends.as_str().into())]);
    tenants.with(name, |e| {
        e.certificate = Some(info);
        e.renew_at = None;
    });
}

/// Starts renewals that are due, and warns.
fn renew_due(tenants: &Arc<Tenants>, renewing: &Arc<Semaphore>) {
    let (now, wall) = (Instant::now(), SystemTime::now());
    let due: Vec<(String, CertInfo)> = tenants
        .entries()
        .iter_mut()
        .filter(|(_, e)| e.member.is_some() && e.renew_at.is_none_or(|at| at <= now))
        .filter_map(|(name, e)| {
            let info = e.certificate.clone().filter(|c| c.is_expiring(wall))?;
            e.renew_at = Some(now + renew_wait(info.left(wall)));
            Some((name.clone(), info))
        })
        .collect();
    for (name, info) in due {
        let left = info.left(wall);
        let ends = times::utc(info.not_after);
        if left.is_zero() {
            tracing::error!(
                tenant = name,
                ends,
                "its certificate has ended: peers refuse new connections"
            );
        } else {
            tracing::warn!(
                tenant = name,
                ends,
                "its certificate ends in {}; renewing",
                times::span(left)
            );
        }
        let (tenants, renewing) = (tenants.clone(), renewing.clone());
        tokio::spawn(async move {
            // A closed semaphore cannot be: nobody closes it.
            let Ok(_turn) = renewing.acquire().await else { return };
            renew(&tenants, &name).await;
        });
    }
}

/// Time until the next attempt: a twentieth of what is left, within bounds.
fn renew_wait(left: Duration) -> Duration {
    (left / 20).clamp(RENEW_WAIT.0, RENEW_WAIT.1)
}

/// Addresses of the tenant's sites, as the ledger has them: one of them has the authority.
async fn addresses_of_sites(tenants: &Arc<Tenants>, name: &str) -> Vec<String> {
    let Some(member) = tenants.with(name, |e| e.member.clone()).flatten() else { return vec![] };
    let asked = member.read(|m, _| {
        let sites = m.ledger().map(|l| l.configuration().0.clone());
        let addresses = |c: tierce_ticket::configuration::Configuration| {
            let of_sites = c.members().filter(|(_, m)| m.role == Role::Site);
            of_sites.flat_map(|(_, m)| m.addresses.clone()).collect::<Vec<_>>()
        };
        sites.map(addresses).unwrap_or_default()
    });
    let mut addresses = timeout(MEMBER_ANSWER, asked).await.ok().flatten().unwrap_or_default();
    addresses.truncate(tierce_link::limits::MAX_ADDRESSES);
    addresses
}

async fn renew(tenants: &Arc<Tenants>, name: &str) {
    let Ok(tenant) = Tenant::new(name) else { return };
    let addresses = addresses_of_sites(tenants, name).await;
    if addresses.is_empty() {
        tracing::warn!(
            tenant = name,
            "no address of a site is known yet; rotate the certificate by hand"
        );
        return;
    }
    match tenants.host.link().renew_tenant(&tenant, &addresses).await {
        Ok(info) => {
            let files = Stamp::of(&tenants.data.tenant(name).pki());
            taken_up(tenants, name, info);
            tenants.with(name, |e| e.files = files);
        }
        Err(e) => tracing::warn!(tenant = name, "its certificate was not renewed: {e}"),
    }
}

/// Fetches the authorities' revocation lists. If one does not answer, its old list stays in force
/// until its next turn.
fn revocations_due(tenants: &Arc<Tenants>, asking: &Arc<Semaphore>) {
    let now = Instant::now();
    let due: Vec<String> = tenants
        .entries()
        .iter_mut()
        .filter(|(_, e)| e.member.is_some() && e.revoked_at.is_none_or(|at| at <= now))
        .map(|(name, e)| {
            e.revoked_at = Some(now + REVOKED_EVERY);
            name.clone()
        })
        .collect();
    for name in due {
        let (tenants, asking) = (tenants.clone(), asking.clone());
        tokio::spawn(async move {
            let Ok(_turn) = asking.acquire().await else { return };
            let addresses = addresses_of_sites(&tenants, &name).await;
            let Ok(tenant) = Tenant::new(&name) else { return };
            if addresses.is_empty() {
                return;
            }
            match tenants.host.link().update_revocations(&tenant, &addresses).await {
                Ok(true) => {
                    let files = Stamp::of(&tenants.data.tenant(&name).pki());
                    tenants.with(&name, |e| e.files = files);
                    tracing::info!(
                        tenant = name,
                        "a newer list of revoked certificates is enforced"
                    );
                }
                Ok(false) => {}
                Err(JoinError::Pki(e @ PkiError::Forgotten { .. })) => {
                    tracing::error!(tenant = name, "{e}");
                    tenants.alarm(&name, &e.to_string());
                }
                Err(e) => tracing::debug!(tenant = name, "no list of revoked certificates: {e}"),
            }
            if tenants.host.link().is_revoked(&tenant) {
                let member = tenants.with(&name, |e| e.member.clone()).flatten();
                let _ = member.map(|m| m.input(Input::Revoked));
            }
        });
    }
}

// --- second chances -------------------------------------------------------------------------

/// Reopens a tenant that a disk fault has stopped, as soon as the disk has room. This restarts its
/// voter from the disk, with the usual consequences (R2, R4, R5c). It is not tried on a full disk,
/// where the voter would only fail again at its next decision.
async fn second_chance(tenants: &Arc<Tenants>, name: &str) {
    let due = tenants.with(name, |e| e.retry_at.is_some_and(|at| at <= Instant::now()));
    if due == Some(true) {
        tracing::info!(tenant = name, "trying again");
        tenants.retry(name).await;
    }
}

// --- quotas ---------------------------------------------------------------------------------

async fn quotas(tenants: &Arc<Tenants>, m: &Measured) {
    let Some((member, quota, before)) =
        tenants.with(&m.name, |e| (e.member.clone(), e.quota, e.over_quota.is_some()))
    else {
        return;
    };
    let store_bytes = m.store_bytes.unwrap_or(0);
    tenants.with(&m.name, |e| e.store_bytes = store_bytes);
    let Some(member) = member else { return };
    let counted = member.read(|member, _| member.registry().map_or(0, |d| d.tickets().count()));
    let tickets = timeout(MEMBER_ANSWER, counted).await.ok().flatten().unwrap_or(0);
    let tickets = u32::try_from(tickets).unwrap_or(u32::MAX);
    let over = over(&quota, tickets, store_bytes);
    tenants.with(&m.name, |e| e.over_quota.clone_from(&over));
    let Some(over) = over else { return };
    if store_bytes / STORE_STOP_FACTOR > quota.store_bytes {
        let why = format!(
            "{over}, twice what it may: its vote is withdrawn so that the disk stays everybody's; \
             give it more (tenant quota) or remove it"
        );
        tenants.stop_for(&m.name, Cause::Quota, &why).await;
    } else if !before {
        tracing::warn!(tenant = m.name, "over quota: {over}");
        tenants.alarm(&m.name, &format!("over quota: {over}"));
    }
}

/// What is beyond the quota, in words.
fn over(quota: &Quota, tickets: u32, store_bytes: u64) -> Option<String> {
    let mut parts = Vec::new();
    if tickets > quota.max_tickets {
        parts.push(format!("{tickets} tickets of {}", quota.max_tickets));
    }
    if store_bytes > quota.store_bytes {
        parts.push(format!("{store_bytes} bytes of store of {}", quota.store_bytes));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_tried_more_often_as_the_end_comes_near() {
        assert_eq!(renew_wait(Duration::from_hours(30 * 24)), RENEW_WAIT.1);
        assert_eq!(renew_wait(Duration::from_mins(20)), Duration::from_mins(1));
        assert_eq!(renew_wait(Duration::ZERO), RENEW_WAIT.0);
    }

    #[test]
    fn what_is_over_quota_is_named_with_its_numbers() {
        let quota = Quota { max_tickets: 10, store_bytes: 1 << 20, ..Quota::default() };
        assert_eq!(over(&quota, 10, 1 << 20), None);
        assert_eq!(over(&quota, 12, 0).unwrap(), "12 tickets of 10");
        assert!(over(&quota, 12, 1 << 21).unwrap().contains(", 2097152 bytes"));
    }
}
