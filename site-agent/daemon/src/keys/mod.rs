//! Keeps the ledger's list of keys current (decision 0084).
//!
//! Each agent runs a [`KeyManager`], which prepares what this machine wants to have listed and
//! exchanges it with the other nodes of its site. The active agent writes these offers into the
//! ledger (`proposal`). All this runs in tasks of its own, and no failure here affects a lease.

pub(crate) mod proposal;
pub(crate) mod removal;
mod ring_key;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tierce_config::Config;
use tierce_link::link::{AuthorityOffer, NodeOffer, RingKeySuffix, TrustState};
use tierce_link::pki::{
    AuthorityLocation, CERT_FILE, Certificate, Fingerprint, KeyList, MemberCredentials,
};
use tierce_link::{Link, Role, Tenant};
use tierce_sys::task::spawn_blocking;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::ring_key::RingKeyRotation;
use crate::authority::{CertificateError, parse_tenant};

/// A round normally reads only memory.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// How soon an agent notices a key that an operator has replaced.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_EXCHANGE_INTERVAL: Duration = Duration::from_mins(10);
/// A node that was cut off during a removal cannot rejoin the ring before the next exchange.
const MAX_EXCHANGE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The wait after the authority has failed to renew a certificate, or has refused to.
const RENEWAL_RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct KeyManager {
    link: Link,
    tenant: Tenant,
    /// Signed by the local authority, and not in the ledger yet.
    pending_renewals: Vec<Certificate>,
    ring_key: RingKeyRotation,
    /// The offer, and for an active agent the list's version, that the last exchange has carried.
    last_exchanged: Option<(NodeOffer, u64)>,
    exchange_interval: Duration,
    next_exchange_at: Instant,
    next_file_check_at: Instant,
    next_renewal_at: Instant,
    last_error: String,
    are_files_unusable: bool,
}

/// Fails if an agent with these credentials would not start, or would get no connection.
pub(crate) fn check_credentials(config: &Config, stored: &MemberCredentials) -> Result<(), String> {
    check_identity(config, stored)?;
    if stored.is_from_foreign_authority() {
        let file = config.pki_dir().join(CERT_FILE);
        return Err(format!("{} comes from another authority", file.display()));
    }
    Ok(())
}

pub(crate) fn check_identity(config: &Config, stored: &MemberCredentials) -> Result<(), String> {
    let identity = &stored.cert_info.identity;
    if (identity.tenant.as_str(), identity.role, identity.name.as_str())
        == (config.tenant.as_str(), Role::Site, config.site.as_str())
    {
        return Ok(());
    }
    Err(format!("{} belongs to {identity}", config.pki_dir().join(CERT_FILE).display()))
}

impl KeyManager {
    pub(crate) fn new(link: Link, tenant: Tenant) -> Self {
        let now = Instant::now();
        Self {
            link,
            tenant,
            pending_renewals: Vec::new(),
            ring_key: RingKeyRotation::default(),
            last_exchanged: None,
            exchange_interval: ROUND_INTERVAL,
            next_exchange_at: now,
            next_file_check_at: now + FILE_CHECK_INTERVAL,
            next_renewal_at: now,
            last_error: String::new(),
            are_files_unusable: false,
        }
    }

    /// Runs for ever on an agent that stands by.
    pub(crate) async fn run_on_standby(link: &Link, config: &Config) {
        let Ok(tenant) = parse_tenant(config) else { return std::future::pending().await };
        let mut manager = Self::new(link.clone(), tenant);
        loop {
            if let Some(offer) = manager.prepare_offer(config).await {
                manager.exchange_if_due(config, offer, false).await;
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    /// Returns `None` if the link no longer serves the tenant.
    async fn prepare_offer(&mut self, config: &Config) -> Option<NodeOffer> {
        let reloaded = self.reload_changed_files(config).await;
        let trust = self.link.trust_state(&self.tenant)?;
        let certificate = trust.local_certificate();
        let site = certificate.info.identity.name.clone();
        let renewed = self.renew_due_certificates(&trust).await;
        let rotated = self.ring_key.advance(config, listed_ring_key(&trust)).await;
        self.log_new_error(reloaded.and(renewed).and(rotated));
        let authority = self.link.served_authority(&self.tenant).map(|ca| AuthorityOffer {
            location: AuthorityLocation { site, node: config.node.clone() },
            certificate: ca.certificate_der().to_vec(),
            renewals: self.pending_renewals.clone(),
        });
        let offer = NodeOffer { certificate, authority };
        self.link.set_node_offer(offer.clone(), self.ring_key.suffix());
        Some(offer)
    }

    fn log_new_error(&mut self, result: Result<(), CertificateError>) {
        if let Err(error) = result.map_err(|error| error.to_string())
            && error != self.last_error
        {
            tracing::warn!("cannot update keys and certificates: {error}");
            self.last_error = error;
        }
    }

    async fn reload_changed_files(&mut self, config: &Config) -> Result<(), CertificateError> {
        if Instant::now() < self.next_file_check_at {
            return Ok(());
        }
        self.next_file_check_at = Instant::now() + FILE_CHECK_INTERVAL;
        let dir = config.pki_dir();
        let stored = spawn_blocking(move || MemberCredentials::load(&dir)).await?;
        self.are_files_unusable =
            !stored.as_ref().is_ok_and(|stored| check_credentials(config, stored).is_ok());
        let stored = stored?;
        let is_loaded = self.link.trust_state(&self.tenant).is_some_and(|trust| {
            trust.local_certificate().info == stored.cert_info
                && trust.key_list().map(Arc::as_ref) == stored.key_list.as_ref()
        });
        if !is_loaded {
            self.link.reload_tenant_async(&self.tenant).await?;
        }
        Ok(())
    }

    /// Does nothing unless this machine has the authority.
    async fn renew_due_certificates(&mut self, trust: &TrustState) -> Result<(), CertificateError> {
        let (Some(ca), Some(list)) = (self.link.served_authority(&self.tenant), trust.key_list())
        else {
            self.pending_renewals.clear();
            return Ok(());
        };
        let now = SystemTime::now();
        let is_due = |c: &&Certificate| list.needs_renewal(c, now) && !trust.is_revoked(&c.info);
        let mut due: Vec<Certificate> = list.certificates().filter(is_due).cloned().collect();
        self.pending_renewals.retain(|renewed| {
            !list.needs_renewal(renewed, now) && due.iter().any(|c| c.info.key == renewed.info.key)
        });
        due.retain(|c| self.pending_renewals.iter().all(|renewed| renewed.info.key != c.info.key));
        if (due.is_empty() && !ca.is_own_renewal_due(now)) || Instant::now() < self.next_renewal_at
        {
            return Ok(());
        }
        self.next_renewal_at = Instant::now() + RENEWAL_RETRY_INTERVAL;
        let (link, due_count) = (self.link.clone(), due.len());
        let renew = move || -> Result<Vec<Certificate>, CertificateError> {
            if ca.is_own_renewal_due(now) {
                link.serve_joins(ca.renew_own_certificate()?)?;
                tracing::info!("the authority has renewed its own certificate");
            }
            let renewals = due.iter().filter_map(|c| ca.renew_listed_key(c).transpose());
            Ok(renewals.collect::<Result<_, _>>()?)
        };
        let renewals = spawn_blocking(renew).await??;
        if renewals.len() == due_count {
            self.next_renewal_at = Instant::now();
        }
        if !renewals.is_empty() {
            tracing::info!(count = renewals.len(), "certificates renewed");
        }
        self.pending_renewals.extend(renewals);
        Ok(())
    }

    /// An exchange follows each change, and is repeated ever less often until nothing is missing.
    /// Only the active agent passes a new list on, so that a change costs one exchange per node.
    async fn exchange_if_due(&mut self, config: &Config, offer: NodeOffer, is_active: bool) {
        let Some(site) = config.local_member().filter(|_| config.cluster.is_some()) else { return };
        let list = self.link.trust_state(&self.tenant).and_then(|t| t.key_list().cloned());
        let is_settled = list.as_ref().is_some_and(|list| list.is_listed(&offer.certificate.info))
            && self.pending_renewals.is_empty()
            && !self.ring_key.is_key_missing();
        let version = list.as_deref().filter(|_| is_active).map_or(0, KeyList::version);
        let current = Some((offer, version));
        if current != self.last_exchanged || self.ring_key.is_key_missing() {
            (self.last_exchanged, self.exchange_interval) = (current, ROUND_INTERVAL);
        } else if Instant::now() < self.next_exchange_at {
            return;
        }
        let (has_reached_all, suffixes) =
            exchange_with_nodes(&self.link, &self.tenant, &site.addresses).await;
        let fetched = self.use_ring_key_suffixes(config, suffixes).await;
        self.log_new_error(fetched);
        let is_idle = is_settled && has_reached_all;
        let interval = if is_idle { IDLE_EXCHANGE_INTERVAL } else { self.exchange_interval };
        self.next_exchange_at = Instant::now() + interval;
        self.exchange_interval = (self.exchange_interval * 3 / 2).min(MAX_EXCHANGE_RETRY_INTERVAL);
    }

    /// The exchange may have brought both a list and its key. A node that waited a round for each
    /// step would form a ring of its own meanwhile.
    async fn use_ring_key_suffixes(
        &mut self,
        config: &Config,
        suffixes: Vec<RingKeySuffix>,
    ) -> Result<(), CertificateError> {
        let wanted = self.link.trust_state(&self.tenant).as_ref().and_then(listed_ring_key);
        if !self.ring_key.is_missing_or_unknown(wanted) {
            return Ok(());
        }
        self.ring_key.advance(config, wanted).await?;
        self.ring_key.accept_suffixes(config, suffixes).await?;
        self.ring_key.advance(config, wanted).await
    }
}

fn listed_ring_key(trust: &TrustState) -> Option<Fingerprint> {
    trust.key_list()?.ring_key(&trust.local_certificate().info.identity.name)
}

/// Returns whether all nodes have answered, and the suffixes of their ring keys.
pub(crate) async fn exchange_with_nodes(
    link: &Link,
    tenant: &Tenant,
    addresses: &[String],
) -> (bool, Vec<RingKeySuffix>) {
    let mut exchanges = JoinSet::new();
    for address in addresses {
        let (link, tenant, address) = (link.clone(), tenant.clone(), address.clone());
        exchanges.spawn(async move {
            let result = link.exchange_keys(&tenant, &address).await;
            result.inspect_err(|error| tracing::debug!(address, "no exchange of keys: {error}"))
        });
    }
    let results = exchanges.join_all().await;
    (results.iter().all(Result::is_ok), results.into_iter().flatten().flatten().collect())
}
