//! Restores the service addresses that somebody removes or changes, and reports that to the
//! reconciler.
//!
//! Only a lease renewal restores an address. So a repair cannot outlast the lease, and the
//! `AddressRefresher` orders it with a stop like any other refresh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_gate::vip::{AssignedAddress, Link, VipError, VipManager, permanent_addresses};
use tierce_reconciler::{ReconcileReport, Repair, RepairSubject, RepairTarget};
use tierce_remedy::remedy;
use tierce_ticket::time::HolderTime;

use super::address_refresher::AddressRefresh;
use super::clock;
use super::placeholders::set_placeholder;

/// The address lifetime under loss policy `freeze`, where the address must outlive the lease.
pub(super) const INFINITE_ADDRESS_LIFETIME: Duration = Duration::from_secs(u32::MAX as u64);
/// The kernel rounds a shorter lifetime up to this.
const MIN_ADDRESS_LIFETIME: Duration = Duration::from_secs(1);
/// A neighbour that misses an announcement, or a change of our MAC address, keeps its stale entry
/// for up to hours. So renewals repeat the announcement.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
const ROUTE_SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// A flush has ended when no address has gone missing for this long.
const FLUSH_SETTLE_TIME: Duration = Duration::from_millis(250);

#[derive(Clone, Default)]
struct HeldAddress {
    checked_at: HolderTime,
    /// After this time, a missing address has expired with its lease, which is no drift.
    expires_at: HolderTime,
    error: Option<String>,
}

impl HeldAddress {
    /// True if only another program can have removed the address.
    fn should_exist(&self, now: HolderTime) -> bool {
        self.error.is_none() && now < self.expires_at
    }
}

#[derive(Default)]
struct AddressRecords {
    held: BTreeMap<IpAddr, HeldAddress>,
    /// The addresses that Tierce sets, and that no gate would silence at a standby.
    ungated: BTreeSet<IpAddr>,
    restored: Vec<IpAddr>,
    listing_error: Option<String>,
}

/// The runner and the refresher's thread record in it what they have set.
#[derive(Clone, Default)]
pub(super) struct AddressRepairTarget(Arc<Mutex<AddressRecords>>);

impl AddressRepairTarget {
    fn records(&self) -> MutexGuard<'_, AddressRecords> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record_assignment(&self, ip: IpAddr, lifetime: Duration) {
        let checked_at = clock::now();
        let expires_at = checked_at + lifetime.max(MIN_ADDRESS_LIFETIME);
        self.records().held.insert(ip, HeldAddress { checked_at, expires_at, error: None });
    }

    pub(super) fn record_removal(&self, ip: IpAddr) {
        self.records().held.remove(&ip);
    }

    pub(super) fn set_ungated_addresses(&self, ungated: BTreeSet<IpAddr>) {
        self.records().ungated = ungated;
    }
}

impl RepairTarget for AddressRepairTarget {
    const KIND: &'static str = "address";

    async fn reconcile(&mut self) -> ReconcileReport {
        let mut report = ReconcileReport::default();
        let released: BTreeSet<IpAddr> = {
            let records = &mut *self.records();
            let repair = |ip| Repair { subject: RepairSubject::Address(ip), tickets: Vec::new() };
            report.repairs.extend(records.restored.drain(..).map(repair));
            report.unrepaired_faults.extend(records.held.iter().filter_map(|(ip, held)| {
                let text =
                    format!("the service address {ip} cannot be set: {}", held.error.as_ref()?);
                Some(Finding::site_fault(text, remedy!("ip address show")))
            }));
            // Without a held address, no renewal would clear the error.
            if !records.held.is_empty()
                && let Some(error) = &records.listing_error
            {
                let text = format!("the service addresses cannot be checked: {error}");
                report
                    .unrepaired_faults
                    .push(Finding::site_fault(text, remedy!("ip address show")));
            }
            records.ungated.iter().filter(|ip| !records.held.contains_key(ip)).copied().collect()
        };
        // Such an address is left in place, because the machine's own network may depend on it.
        if !released.is_empty()
            && let Ok(Ok(permanent)) = tierce_sys::task::spawn_blocking(permanent_addresses).await
        {
            report.unrepaired_faults.extend(permanent.intersection(&released).map(|ip| {
                Finding::site_fault(
                    format!("the service address {ip} answers without its ticket: it has no gate"),
                    remedy!(
                        "delete it from its interface, which this shows: ip address show to {ip}"
                    ),
                )
            }));
        }
        report
    }
}

/// `ip address flush` repeats up to ten times until the interface is empty. Restoring addresses
/// meanwhile would prolong the flush, and with it the outage.
#[derive(Default)]
struct FlushDetector {
    missing_count: usize,
    settles_at: HolderTime,
    is_flushing: bool,
}

impl FlushDetector {
    fn observe(&mut self, now: HolderTime, missing_count: usize) {
        if std::mem::replace(&mut self.missing_count, missing_count) != missing_count {
            self.settles_at = now + FLUSH_SETTLE_TIME;
        }
        self.is_flushing = missing_count > 1 && now < self.settles_at;
    }
}

/// Carries out the refreshes on the refresher's thread.
pub(super) struct AddressWriter {
    vip: VipManager,
    /// Tests replace it, because they cannot make the kernel fail.
    list_addresses: fn(&mut VipManager) -> Result<Vec<AssignedAddress>, VipError>,
    target: AddressRepairTarget,
    /// One listing serves all addresses of a renewal.
    assigned: Vec<AssignedAddress>,
    listed_at: HolderTime,
    flush_detector: FlushDetector,
    next_announcements: BTreeMap<IpAddr, HolderTime>,
    next_route_saves: BTreeMap<IpAddr, HolderTime>,
}

impl AddressWriter {
    pub(super) fn new(vip: VipManager, target: AddressRepairTarget) -> Self {
        Self {
            vip,
            list_addresses: VipManager::list_addresses,
            target,
            assigned: Vec::new(),
            listed_at: HolderTime::default(),
            flush_detector: FlushDetector::default(),
            next_announcements: BTreeMap::new(),
            next_route_saves: BTreeMap::new(),
        }
    }

    pub(super) fn apply(&mut self, refresh: &AddressRefresh) {
        let Some(interface) = &refresh.interface else {
            let _ = self.announce_system_address(refresh); // a later renewal repeats it
            return;
        };
        if refresh.is_placeholder {
            // A later renewal repeats it, and the start has logged a lasting error.
            let _ = set_placeholder(&mut self.vip, interface, refresh.ip, refresh.deadline);
        } else if let Err(error) = self.refresh_or_restore(refresh, interface) {
            let mut records = self.target.records();
            let held = records.held.entry(refresh.ip).or_default();
            (held.checked_at, held.error) = (clock::now(), Some(error.to_string()));
        }
    }

    fn update_listing(&mut self) -> Result<(), VipError> {
        let now = clock::now();
        // After a failure, no repair may rely on the previous listing.
        self.assigned.clear();
        self.listed_at = HolderTime::default();
        let listing = (self.list_addresses)(&mut self.vip);
        self.target.records().listing_error = listing.as_ref().err().map(ToString::to_string);
        self.assigned = listing?;
        self.listed_at = now;
        let present: BTreeSet<IpAddr> = self.assigned.iter().map(|address| address.ip).collect();
        let records = self.target.records();
        let expected = records.held.iter().filter(|(_, held)| held.should_exist(now));
        let missing = expected.filter(|(ip, _)| !present.contains(*ip)).count();
        self.flush_detector.observe(now, missing);
        Ok(())
    }

    /// True if a flush has removed `ip`, and has further service addresses to remove on `link`.
    fn is_being_flushed(&self, link: Link, ip: IpAddr) -> bool {
        let mut remaining =
            self.assigned.iter().filter(|a| a.is_on(link) && a.ip.is_ipv4() == ip.is_ipv4());
        self.flush_detector.is_flushing
            && remaining.clone().all(|a| a.ip != ip)
            && remaining.any(|a| self.target.records().held.contains_key(&a.ip))
    }

    fn announce_system_address(&mut self, refresh: &AddressRefresh) -> Result<(), VipError> {
        let (ip, now) = (refresh.ip, clock::now());
        let announce_at = self.next_announcements.entry(ip).or_insert(now + ANNOUNCE_INTERVAL);
        if now < *announce_at {
            return Ok(());
        }
        let due_at = std::mem::replace(announce_at, now + ANNOUNCE_INTERVAL);
        if self.listed_at < due_at {
            self.update_listing()?;
        }
        let links = self.vip.find_ethernet_links(&self.assigned, ip)?;
        self.announce_while_leased(&links, refresh);
        Ok(())
    }

    fn announce_while_leased(&self, links: &[Link], refresh: &AddressRefresh) {
        for &link in links {
            if clock::now() < refresh.deadline {
                let _ = self.vip.announce_to_neighbours(link, refresh.ip);
            }
        }
    }

    fn refresh_or_restore(
        &mut self,
        refresh: &AddressRefresh,
        interface: &str,
    ) -> Result<(), VipError> {
        let AddressRefresh { ip, prefix_len, .. } = *refresh;
        let link = self.vip.find_link_of_address(interface, ip)?;
        let previous = self.target.records().held.get(&ip).cloned();
        // Only the search for drift needs the listing. Without a renewal, the address expires.
        let has_listing = previous.as_ref().is_some_and(|held| held.checked_at < self.listed_at)
            || self.update_listing().is_ok();
        let now = clock::now();
        if now >= refresh.deadline {
            return Ok(());
        }
        let lifetime = if refresh.outlives_lease {
            INFINITE_ADDRESS_LIFETIME
        } else {
            refresh.deadline.since(now)
        };
        let should_exist = previous.as_ref().is_some_and(|held| held.should_exist(now));
        if should_exist && self.is_being_flushed(link, ip) {
            // The next renewal then lists the addresses again, and counts this one as drift.
            self.target.record_assignment(ip, lifetime);
            return Ok(());
        }
        let mut copies = self.assigned.iter().filter(|a| a.ip == ip && a.is_on(link));
        let mut is_intact = copies.clone().any(|a| {
            a.prefix_len == prefix_len && !a.is_permanent && !a.blocks_assignment(prefix_len)
        });
        // Once it is added again, the service address comes after the host's own one.
        let displaces_host_address = |copy: &AssignedAddress| {
            let mut secondaries = self.assigned.iter().filter(|other| copy.is_primary_for(other));
            secondaries.any(|other| !self.target.records().held.contains_key(&other.ip))
        };
        let needs_second_copy = copies.clone().all(|a| a.prefix_len != 32);
        let mut has_second_copy = false;
        if let Some(copy) = copies.find(|a| displaces_host_address(a)) {
            // With an address's last copy, the kernel deletes the routes that have it as `src`.
            // After an error or a crash, the second copy expires.
            if needs_second_copy {
                self.vip.add_address(link, ip, 32, MIN_ADDRESS_LIFETIME)?;
                has_second_copy = true;
            }
            self.vip.delete_address(link, ip, copy.prefix_len)?;
            is_intact = false;
        }
        if let Some(lost_route) = self.vip.add_address(link, ip, prefix_len, lifetime)? {
            tracing::warn!(%ip, "{lost_route}");
        }
        if !is_intact && has_listing {
            self.vip.restore_saved_routes();
        }
        self.target.record_assignment(ip, lifetime);
        if has_second_copy && prefix_len != 32 {
            let _ = self.vip.delete_address(link, ip, 32); // otherwise it expires
        }
        let announce_at = self.next_announcements.entry(ip).or_insert(now + ANNOUNCE_INTERVAL);
        if has_listing
            && !is_intact
            && previous.is_some_and(|held| now < held.expires_at || held.error.is_some())
        {
            self.target.records().restored.push(ip);
            *announce_at = now;
        }
        if now >= *announce_at && clock::now() < refresh.deadline {
            *announce_at = now + ANNOUNCE_INTERVAL;
            if let Ok(links) = self.vip.find_answering_links(&self.assigned, link, ip) {
                self.announce_while_leased(&links, refresh);
            }
        }
        if self.next_route_saves.get(&ip).is_none_or(|at| now >= *at) {
            self.next_route_saves.insert(ip, now + ROUTE_SAVE_INTERVAL);
            self.save_routes(link, ip);
        }
        super::endpoints::log_route_warnings(&self.vip);
        Ok(())
    }

    /// Acts only for the first IPv4 address of `link`, so that one listing serves all of them.
    fn save_routes(&self, link: Link, ip: IpAddr) {
        let addresses = || self.assigned.iter().filter(|a| a.is_ipv4_on(link));
        let is_held = |a: &&AssignedAddress| self.target.records().held.contains_key(&a.ip);
        if addresses().find(is_held).is_none_or(|first| first.ip != ip) {
            return;
        }
        if addresses().all(|a| is_held(&a)) {
            self.vip.route_store().save_link_routes(link);
        } else {
            self.vip.route_store().forget_link_routes(link);
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use super::*;

    #[test]
    fn a_flush_lasts_while_addresses_keep_going_missing() {
        let mut detector = FlushDetector::default();
        for (millis, missing, expected) in
            [(0, 1, false), (400, 9, true), (410, 9, true), (800, 10, true), (1200, 10, false)]
        {
            detector.observe(HolderTime::default() + Duration::from_millis(millis), missing);
            assert_eq!(detector.is_flushing, expected, "at {millis} ms");
        }
    }

    /// Returns a writer in a new network namespace.
    fn isolated_writer() -> AddressWriter {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        AddressWriter::new(VipManager::open().unwrap(), AddressRepairTarget::default())
    }

    fn assert_renewal_sets(writer: &mut AddressWriter, ip: IpAddr) {
        writer.apply(&AddressRefresh {
            ip,
            prefix_len: 32,
            interface: Some("lo".into()),
            deadline: clock::now() + Duration::from_secs(50),
            outlives_lease: false,
            is_placeholder: false,
        });
        assert!(writer.vip.list_addresses().unwrap().iter().any(|a| a.ip == ip), "{ip}");
    }

    #[tokio::test]
    async fn a_failed_listing_is_reported_and_does_not_stop_renewals() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        let mut writer = isolated_writer();
        writer.list_addresses = |_| Err(VipError::NotPermitted);
        let ip = IpAddr::from([10, 9, 0, 1]);
        for _ in 0..2 {
            assert_renewal_sets(&mut writer, ip);
        }
        let report = writer.target.reconcile().await;
        assert_eq!((report.unrepaired_faults.len(), report.repairs.len()), (1, 0));
        writer.list_addresses = VipManager::list_addresses;
        assert_renewal_sets(&mut writer, ip);
        assert!(writer.target.reconcile().await.unrepaired_faults.is_empty());
    }

    #[test]
    fn renewal_follows_a_renamed_interface() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        let (mut writer, ip) = (isolated_writer(), IpAddr::from([10, 9, 0, 1]));
        assert_renewal_sets(&mut writer, ip);
        for arguments in ["link set lo down", "link set lo name renamed"] {
            let status = std::process::Command::new("ip").args(arguments.split(' ')).status();
            assert!(status.unwrap().success());
        }
        assert_renewal_sets(&mut writer, ip);
        assert_eq!(writer.target.records().held[&ip].error, None);
    }

    #[test]
    fn expired_addresses_are_neither_a_flush_nor_drift() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        let mut writer = isolated_writer();
        let [present, expired @ ..] = [1_u8, 2, 3].map(|host| IpAddr::from([10, 9, 0, host]));
        assert_renewal_sets(&mut writer, present);
        let held = HeldAddress { checked_at: clock::now(), ..HeldAddress::default() };
        writer.target.records().held.extend(expired.map(|ip| (ip, held.clone())));
        for ip in expired {
            assert_renewal_sets(&mut writer, ip);
        }
        assert!(writer.target.records().restored.is_empty());
    }
}
