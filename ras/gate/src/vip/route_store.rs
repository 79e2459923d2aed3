//! Remembers the static routes that cannot exist without a service address, until it is back.
//!
//! A stop records the routes that it deletes. The holder also records those of an interface that
//! has only service addresses, because the addresses expire without a stop if the agent fails.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use tierce_sys::fs::AtomicWrite;

use super::static_routes::{NextHop, StaticRoute, list_static_routes};
use super::{Link, VipManager};

/// Something that the operator should find in the log. None of them fails a start or a stop.
#[derive(Debug, thiserror::Error)]
pub enum RouteWarning {
    #[error("the route {0} is not restored, because its destination has got a new route")]
    Superseded(String),
    #[error("cannot restore the route {0} ({1}); check `ip route`, and add it if it is needed")]
    NotRestored(String, Errno),
    #[error("cannot write {0} ({1}); a restart of the agent would forget the saved routes")]
    NotSaved(PathBuf, std::io::Error),
}

#[derive(Debug)]
struct SavedRoute {
    route: StaticRoute,
    /// False for a copy of a route that the kernel still had.
    is_deleted: bool,
    has_substitute: bool,
    /// The next hops that its destination had. Another one means that somebody has rerouted it.
    known_next_hops: Vec<NextHop>,
}

impl SavedRoute {
    fn encode(&self) -> Vec<u8> {
        let count = self.known_next_hops.len().to_ne_bytes();
        let next_hops = self.known_next_hops.as_flattened().as_flattened();
        let flags = [self.is_deleted, self.has_substitute].map(u8::from);
        [&flags[..], &count, next_hops, &self.route.encode()].concat()
    }

    /// Takes the first route off `input`.
    fn decode(input: &mut &[u8]) -> Option<Self> {
        let is_deleted = *input.split_off_first()? != 0;
        let has_substitute = *input.split_off_first()? != 0;
        let count = usize::from_ne_bytes(input.split_off(..size_of::<usize>())?.try_into().ok()?);
        let next_hops = input.split_off(..count.checked_mul(size_of::<NextHop>())?)?;
        let known_next_hops = next_hops.as_chunks().0.as_chunks().0.to_vec();
        Some(Self {
            is_deleted,
            has_substitute,
            known_next_hops,
            route: StaticRoute::decode(input)?,
        })
    }

    /// A new route on another interface with another metric is a fallback, and replaces nothing.
    fn is_superseded_by(&self, other: &StaticRoute) -> bool {
        let route = &self.route;
        route.has_same_destination(other)
            && !self.known_next_hops.contains(&other.next_hop())
            && (route.link_index() == other.link_index() || route.competes_with(other))
    }
}

#[derive(Debug, Default)]
struct StoreState {
    path: Option<PathBuf>,
    routes: Vec<SavedRoute>,
    /// What the file holds.
    content: Vec<u8>,
    warnings: Vec<RouteWarning>,
}

impl StoreState {
    fn insert(&mut self, route: StaticRoute, table: &[StaticRoute]) -> &mut SavedRoute {
        let others = table.iter().chain(self.routes.iter().map(|saved| &saved.route));
        let rivals = others.filter(|other| other.has_same_destination(&route));
        let known_next_hops = rivals.map(StaticRoute::next_hop).collect();
        self.routes.push_mut(SavedRoute {
            route,
            is_deleted: false,
            has_substitute: false,
            known_next_hops,
        })
    }

    fn remove_copies(&mut self, link: Link) {
        self.routes.retain(|saved| saved.is_deleted || !saved.route.is_on(link));
    }

    /// The guard's emergency stop is another process, and writes the same file.
    fn reload(&mut self) {
        let Some(path) = &self.path else { return };
        let content = std::fs::read(path).unwrap_or_default();
        if content != self.content {
            let mut rest = content.as_slice();
            self.routes = std::iter::from_fn(|| SavedRoute::decode(&mut rest)).collect();
            self.content = content;
        }
    }

    fn persist(&mut self) {
        let content: Vec<u8> = self.routes.iter().flat_map(SavedRoute::encode).collect();
        let Some(path) = self.path.as_ref().filter(|_| content != self.content) else { return };
        let _ = path.parent().map(std::fs::create_dir_all); // the write reports a failure
        if let Err(error) = AtomicWrite::volatile().write(path, &content) {
            self.warnings.push(RouteWarning::NotSaved(path.clone(), error));
            self.path = None; // or the old file would replace the routes in memory
        }
        self.content = content;
    }
}

/// The saved routes of one network namespace. Clones share them. The default store has no file.
#[derive(Clone, Debug, Default)]
pub struct RouteStore(Arc<Mutex<StoreState>>);

impl RouteStore {
    /// Keeps the routes in `path`, which must not outlast a reboot.
    pub fn open(path: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(StoreState { path: Some(path), ..StoreState::default() })))
    }

    /// Copies the static routes of `link`, in case its addresses expire. Call it every few seconds
    /// while the link has service addresses, and no other IPv4 address.
    pub fn save_link_routes(&self, link: Link) {
        let table = list_static_routes();
        let mut state = self.lock_current();
        state.remove_copies(link);
        for route in table.iter().filter(|route| route.is_configured_on(link)) {
            state.insert(route.clone(), &table);
        }
        state.persist();
    }

    /// Call it instead of `save_link_routes` once `link` has an IPv4 address of its own.
    pub fn forget_link_routes(&self, link: Link) {
        let mut state = self.lock_current();
        state.remove_copies(link);
        state.persist();
    }

    /// Returns the warnings since the last call.
    pub fn take_warnings(&self) -> Vec<RouteWarning> {
        std::mem::take(&mut self.lock().warnings)
    }

    /// Records the `routes` that have gone with an address of `link`. `table` had them all.
    pub(super) fn save_deleted_routes(
        &self,
        link: Link,
        routes: Vec<StaticRoute>,
        substitutes: &[StaticRoute],
        table: &[StaticRoute],
    ) {
        let mut state = self.lock_current();
        state.remove_copies(link);
        for route in routes {
            let saved = state.insert(route, table);
            saved.is_deleted = true;
            saved.has_substitute = substitutes.iter().any(|s| s.is_substitute_for(&saved.route));
        }
        state.persist();
    }

    /// Returns true if a deleted route stood before `route`, and will do so again.
    pub(super) fn has_predecessor_of(&self, route: &StaticRoute) -> bool {
        self.lock().routes.iter().any(|saved| saved.is_deleted && saved.route.precedes(route))
    }

    pub(super) fn warn(&self, warning: RouteWarning) {
        self.lock().warnings.push(warning);
    }

    fn lock_current(&self) -> MutexGuard<'_, StoreState> {
        let mut state = self.lock();
        state.reload();
        state
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl VipManager {
    /// Makes this manager save routes in `route_store` instead of in a store of its own.
    #[must_use]
    pub fn with_route_store(self, route_store: RouteStore) -> Self {
        Self { route_store, ..self }
    }

    pub fn route_store(&self) -> &RouteStore {
        &self.route_store
    }

    /// Adds the saved routes that the present addresses allow. Call it after a start has added its
    /// addresses, but not after a renewal.
    pub fn restore_saved_routes(&mut self) {
        let store = self.route_store.clone();
        if store.lock_current().routes.is_empty() {
            return;
        }
        let (table, addresses) = (list_static_routes(), self.list_addresses().unwrap_or_default());
        let mut state = store.lock();
        let StoreState { routes, warnings, .. } = &mut *state;
        routes.sort_by_key(|saved| Reverse(saved.route.scope()));
        routes.retain_mut(|saved| {
            let route = &saved.route;
            if table.iter().any(|other| saved.is_superseded_by(other)) {
                warnings.push(RouteWarning::Superseded(route.to_string()));
                return false;
            }
            // A substitute that stayed would come to light when the operator changes the original.
            let has_source = addresses.iter().any(|a| route.source().is_some_and(|ip| ip == a.ip));
            let substitute = table.iter().find(|other| other.is_substitute_for(route));
            let substitute = substitute.filter(|_| saved.has_substitute && has_source);
            let removed = substitute.filter(|substitute| self.delete_route(substitute).is_ok());
            let result = self.add_route(route);
            if let (Err(_), Some(substitute)) = (result, removed) {
                let _ = self.add_route(substitute);
            }
            match result {
                Ok(()) | Err(Errno::EEXIST) => !saved.is_deleted,
                // Its gateway or its source needs another address, or its link is down.
                Err(Errno::ENETUNREACH | Errno::EINVAL | Errno::ENETDOWN) => {
                    saved.is_deleted = true;
                    true
                }
                Err(errno) => {
                    warnings.push(RouteWarning::NotRestored(route.to_string(), errno));
                    false
                }
            }
        });
        state.persist();
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    const SERVICE_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 9, 0, 100));

    /// Acts as a new agent that starts the service.
    fn start(directory: &tempfile::TempDir) -> (VipManager, Link) {
        let store = RouteStore::open(directory.path().join("routes"));
        let mut vip = VipManager::open().unwrap().with_route_store(store);
        let link = vip.find_link("v0").unwrap();
        vip.add_address(link, SERVICE_IP, 24, Duration::from_secs(50)).unwrap();
        vip.restore_saved_routes();
        (vip, link)
    }

    fn list_default_routes() -> String {
        run_ip("-4 route show default").replace(" linkdown", "")
    }

    #[test]
    fn routes_return_after_a_restart_and_after_an_expiry() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        let directory = tempfile::tempdir().unwrap();
        let (mut vip, link) = start(&directory);
        run_ip("route add default via 10.9.0.254");
        run_ip("route append default via 10.9.0.253 src 10.9.0.100");
        let expected = list_default_routes();
        vip.delete_address(link, SERVICE_IP, 24).unwrap();
        assert_eq!(list_default_routes(), "");
        start(&directory);
        assert_eq!(list_default_routes(), expected);

        run_ip("route del default via 10.9.0.253");
        let (mut vip, _) = start(&directory);
        let expected = list_default_routes();
        assert_eq!(expected.lines().count(), 1, "a restart has restored a deleted route");
        vip.route_store().save_link_routes(link);
        run_ip("address flush dev v0");
        vip.delete_address(link, SERVICE_IP, 24).unwrap();
        let (vip, _) = start(&directory);
        assert_eq!(list_default_routes(), expected);
        assert!(vip.route_store().take_warnings().is_empty());
    }

    #[test]
    fn start_removes_the_substitutes_of_another_process() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.1/24"]);
        let directory = tempfile::tempdir().unwrap();
        let (mut agent, link) = start(&directory);
        for destination in ["default", "172.21.0.0/16"] {
            run_ip(&format!("route add {destination} via 10.9.0.254 src 10.9.0.100"));
        }
        let list_routes = || run_ip("-4 route show").replace(" linkdown", "");
        let expected = list_routes();
        start(&directory).0.delete_address(link, SERVICE_IP, 24).unwrap();
        assert_eq!(list_routes().matches("via 10.9.0.254").count(), 2);
        agent.add_address(link, SERVICE_IP, 24, Duration::from_secs(50)).unwrap();
        agent.restore_saved_routes();
        assert_eq!(list_routes(), expected);

        run_ip("route add default via 10.9.0.253 proto bgp metric 20");
        agent.delete_address(link, SERVICE_IP, 24).unwrap();
        assert!(list_default_routes().starts_with("default via 10.9.0.253"));
    }

    #[test]
    fn new_gateway_supersedes_a_saved_route_but_a_fallback_does_not() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.1/24"]);
        run_ip("address add 10.7.0.1/24 dev v1");
        let directory = tempfile::tempdir().unwrap();
        let (mut vip, link) = start(&directory);
        run_ip("route add default via 10.9.0.254 src 10.9.0.100");
        vip.delete_address(link, SERVICE_IP, 24).unwrap();
        run_ip("route add default via 10.7.0.254 metric 100");
        let (mut vip, _) = start(&directory);
        assert!(list_default_routes().starts_with("default via 10.9.0.254 dev v0 src 10.9.0.100"));

        vip.delete_address(link, SERVICE_IP, 24).unwrap();
        run_ip("route replace default via 10.9.0.253");
        let (vip, _) = start(&directory);
        assert!(!list_default_routes().contains("10.9.0.254"), "{}", list_default_routes());
        let warnings = vip.route_store().take_warnings();
        assert!(warnings[0].to_string().contains("0.0.0.0/0 via 10.9.0.254 is not restored"));
    }
}
