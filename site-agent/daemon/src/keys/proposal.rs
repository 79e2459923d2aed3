//! How the active agent writes the key list into the ledger.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tierce_config::Config;
use tierce_link::link::NodeOffer;
use tierce_link::pki::{Certificate, KeyList, KeyListSource};
use tierce_link::{Name, Tenant};
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::limits::MAX_KEY_LIST_BYTES;
use tierce_ticket::member::{Member, Participation};
use tierce_ticket::signature::{EncodedKeyList, KeyListUpdate, Statement};
use tokio::time::{sleep, timeout};

use super::removal::replace_known_secrets;
use super::{KeyManager, ROUND_INTERVAL};
use crate::authority::{KeyListError, parse_tenant};
use crate::shared::AgentContext;

const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// A change fails if another site has made one at the same time.
const MAX_ATTEMPTS: usize = 5;

/// What the ledger says, if this site may write to it.
struct CommittedKeyList {
    list: EncodedKeyList,
    members: Vec<Name>,
}

fn read_ledger(member: &Member) -> Option<CommittedKeyList> {
    let (registry, ledger) = (member.registry()?, member.ledger()?);
    let (_, local_id) = member.cluster_and_member_id()?;
    let may_write = *member.participation() == Participation::Active
        && ledger.leader().is_some()
        && registry.configuration().is_voter(local_id);
    let members = registry.configuration().members();
    may_write.then(|| CommittedKeyList {
        list: registry.key_list().clone(),
        members: members.filter_map(|(_, m)| Name::new(m.name.as_str()).ok()).collect(),
    })
}

/// Commits the changes that `edit` makes to the newest list, and enforces the result at once.
/// `edit` also gets the ledger's members. Without a change, nothing is written.
pub(crate) async fn change_key_list(
    shared: &AgentContext,
    tenant: &Tenant,
    edit: impl Fn(&mut KeyList, &[Name]),
) -> Result<(), KeyListError> {
    let (link, mut reason) = (shared.host.link(), String::new());
    for _ in 0..MAX_ATTEMPTS {
        let ledger = shared.member.inspect(|member, _| read_ledger(member)).await.flatten();
        let (ledger, trust) =
            ledger.zip(link.trust_state(tenant)).ok_or(KeyListError::NoMajority)?;
        let committed = KeyList::decode(&ledger.list.bytes);
        // The stored list is ahead if the cluster was founded again, or has lost a generation. Or
        // it comes from a removed node, and must be replaced.
        let stored = trust.key_list().map(Arc::as_ref);
        let ahead = stored.filter(|stored| {
            committed.as_ref().map_or(stored.version() >= ledger.list.version, |committed| {
                let is_copy =
                    stored.version() == committed.version() && stored.has_same_content(committed);
                stored.version() >= committed.version() && !is_copy
            })
        });
        let is_trusted = |stored: &&KeyList| committed.iter().all(|c| c.trusts_endorser_of(stored));
        let mut list = ahead.filter(is_trusted).or(committed.as_ref()).map_or_else(
            || KeyList::new(trust.authority_der().to_vec()).next_version(),
            KeyList::next_version,
        );
        list.raise_version_above(ledger.list.version);
        edit(&mut list, &ledger.members);
        if let Some(committed) = committed.filter(|c| ahead.is_none() && c.has_same_content(&list))
        {
            // A node that was away may know none of the machines that have acted since.
            let local_key = trust.local_certificate().info.key;
            let is_endorsed_here = stored.is_some_and(|stored| {
                stored.version() == committed.version() && stored.endorser_key() == Some(local_key)
            });
            if !is_endorsed_here {
                link.adopt_key_list(tenant, committed, KeyListSource::Ledger).await?;
            }
            return Ok(());
        }
        let encoded = EncodedKeyList { version: list.version(), bytes: list.encode() };
        if encoded.bytes.len() > MAX_KEY_LIST_BYTES {
            return Err(KeyListError::TooLarge);
        }
        let update = Box::new(KeyListUpdate { replaces: ledger.list.version, list: encoded });
        let signed = shared.member.inspect(|m, _| m.sign(Statement::SetKeyList(update))).await;
        let statements = vec![signed.flatten().ok_or(KeyListError::NoMajority)?];
        let command = Command::Signed { statements, note: String::new() };
        match shared.member.execute_command(command).await {
            CommandOutcome::Done { .. } => {
                let source = if ahead.is_some() {
                    KeyListSource::LocalCommit
                } else {
                    KeyListSource::Ledger
                };
                return Ok(link.adopt_key_list(tenant, list, source).await?);
            }
            CommandOutcome::Refused(refusal) => reason = refusal.reason,
            CommandOutcome::Unknown { reason } => return Err(KeyListError::NotCommitted(reason)),
        }
        sleep(MIN_ROUND_INTERVAL).await;
    }
    Err(KeyListError::NotCommitted(reason))
}

/// All that one round of the active agent wants to have in the list.
struct KeyListInputs<'a> {
    config: &'a Config,
    site: Name,
    offers: &'a [NodeOffer],
    arbitrators: Vec<Certificate>,
    connected: Vec<Name>,
    /// Two sites with copies of the authority must not take turns at claiming it.
    may_claim_authority: bool,
}

impl KeyListInputs<'_> {
    fn apply(&self, list: &mut KeyList, members: &[Name]) {
        let (site, now) = (&self.site, SystemTime::now());
        // A member is absent from the configuration for a moment while it is admitted again.
        list.retain_members(|name| members.contains(name) || self.connected.contains(name));
        list.set_has_nodes(site, self.config.cluster.is_some());
        let nodes = self.config.local_site_nodes();
        let is_configured =
            |name: &String| nodes.is_empty() || nodes.iter().any(|n| n.name == *name);
        let offered = self.offers.iter().map(|offer| &offer.certificate);
        let offered = offered.filter(|offered| offered.info.node.iter().all(is_configured));
        for certificate in offered.chain(&self.arbitrators) {
            if members.contains(&certificate.info.identity.name) {
                list.add_key(certificate);
            }
        }
        for authority in self.offers.iter().filter_map(|offer| offer.authority.as_ref()) {
            if !list.has_authority(&authority.certificate) {
                continue;
            }
            list.apply_authority_renewal(&authority.certificate, now);
            authority.renewals.iter().for_each(|renewed| list.apply_renewal(renewed));
            let is_vacant = list
                .authority_location
                .as_ref()
                .is_none_or(|at| self.may_claim_authority && !self.connected.contains(&at.site));
            if is_vacant || !authority.renewals.is_empty() {
                list.authority_location = Some(authority.location.clone());
            }
        }
        let keys = || list.certificates_of(site);
        let has_own_key = |name: &String| keys().any(|key| key.node.as_ref() == Some(name));
        let is_shared_key_unused = !nodes.is_empty()
            && nodes.iter().all(|node| has_own_key(&node.name))
            && keys().any(|key| key.node.is_none());
        if is_shared_key_unused && list.is_shared_key_exposed(site) {
            // Until now, a removed node could fetch the ring's new key with it.
            list.remove_nodes(site, |node| node.is_none());
        } else if is_shared_key_unused {
            list.retire_keys(site, |key| key.node.is_none());
        }
    }
}

/// Runs for as long as this agent is active.
pub(crate) async fn maintain_key_list(shared: Arc<AgentContext>) {
    let Ok(tenant) = parse_tenant(&shared.config()) else { return };
    let link = shared.host.link();
    let mut manager = KeyManager::new(link.clone(), tenant.clone());
    let mut changes = shared.state_change_counter.subscribe();
    let (mut offers, mut may_claim_authority) = (Vec::<NodeOffer>::new(), true);
    loop {
        let config = shared.config();
        let Some(local_offer) = manager.prepare_offer(&config).await else { return };
        shared.state().are_key_files_unusable = manager.are_files_unusable;
        for offer in link.take_node_offers().into_iter().chain([local_offer.clone()]) {
            offers.retain(|old| old.certificate.info.key != offer.certificate.info.key);
            offers.push(offer);
        }
        let peers = shared.host.connected_peers(&config.tenant).into_iter();
        let inputs = KeyListInputs {
            config: &config,
            site: local_offer.certificate.info.identity.name.clone(),
            offers: &offers,
            arbitrators: link.arbitrator_certificates(&tenant),
            connected: peers.map(|peer| peer.identity.name).collect(),
            may_claim_authority,
        };
        let edit = |list: &mut KeyList, members: &[Name]| inputs.apply(list, members);
        match change_key_list(&shared, &tenant, edit).await {
            Ok(()) => {
                may_claim_authority &= offers.iter().all(|offer| offer.authority.is_none());
                offers.clear();
                let scope = (&tenant, &local_offer.certificate.info.identity.name);
                let replaced =
                    replace_known_secrets(&shared, &config, scope, &manager.ring_key).await;
                manager.log_new_error(replaced);
            }
            Err(error @ KeyListError::TooLarge) => manager.log_new_error(Err(error.into())),
            Err(error) => tracing::trace!("the list of keys is unchanged: {error}"),
        }
        manager.exchange_if_due(&config, local_offer, true).await;
        // While keys are missing, each new connection and leader may allow progress.
        let is_complete = link.trust_state(&tenant).is_some_and(|trust| {
            let is_listed = |list: &KeyList, name: &str| {
                list.certificates().any(|c| c.info.identity.name.as_str() == name)
            };
            trust.key_list().is_some_and(|l| config.members.iter().all(|m| is_listed(l, &m.name)))
        });
        if is_complete {
            sleep(ROUND_INTERVAL).await;
        } else {
            let _ = timeout(ROUND_INTERVAL, changes.changed()).await;
            sleep(MIN_ROUND_INTERVAL).await;
        }
    }
}
