//! An attacker on a member's machine. It has that member's certificate, store and signing key, and
//! can send any message, with any sender ID, at any rate.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use tierce_link::{Identity, Link, LinkEvent, PeerToDial, QuicLinkSettings, Role, TenantQuota};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::poll_until;
use tierce_rig::tierce::{ARBITRATOR, DEFAULT_MEMBER_PORT, MEMBER_NAMES, TENANT, TwoSiteRig};
use tierce_store::{Owner, Store};
use tierce_tests::wait::wait_for;
use tierce_ticket::configuration;
use tierce_ticket::durable::{MemberRecord, StoreProgress};
use tierce_ticket::entry::{Entry, EntryPayload, Op};
use tierce_ticket::ids::{
    ClusterId, ConfigIndex, Incarnation, LogIndex, MemberId, RaftTerm, StoreId,
};
use tierce_ticket::ledger::{AppendEntries, LedgerMessage, ReadRound};
use tierce_ticket::message::{Envelope, Hello, Message};
use tierce_ticket::signature::{PublicKey, Signature, SignatureScheme, SignedStatement, Statement};
use tokio::runtime::{Builder, Runtime};

use super::WAIT_TIMEOUT;

pub(super) struct HostileMember {
    pub(super) member_id: MemberId,
    pub(super) hello: Hello,
    cluster_id: ClusterId,
    signing_key: StolenKey,
    link: Link,
    received_messages: Arc<Mutex<Vec<(Identity, Message)>>>,
    _runtime: Runtime,
}

fn member_identity(member: usize) -> Identity {
    let role = if member == ARBITRATOR { Role::Arbitrator } else { Role::Site };
    Identity::new(TENANT, role, MEMBER_NAMES[member]).unwrap()
}

impl HostileMember {
    /// Kills the member's daemon and connects to the other members with its identity.
    pub(super) fn kill_and_impersonate(rig: &mut TwoSiteRig, member: usize) -> Self {
        rig.kill_daemon(member);
        let (dir, role) = match rig.shared_path(MEMBER_NAMES[member]) {
            dir if member == ARBITRATOR => {
                (dir.join("tenants").join(TENANT), configuration::Role::Arbitrator)
            }
            dir => (dir, configuration::Role::Site),
        };
        let owner = Owner { tenant: TENANT.to_owned(), member: MEMBER_NAMES[member].to_owned() };
        let (_, store) = wait_for("the store opens", WAIT_TIMEOUT, || {
            Store::open(&dir.join("store"), &owner).ok()
        });
        let (mut ids, mut key) = (None, None);
        for record in &store.records {
            match postcard::take_from_bytes(&record.payload).unwrap() {
                (MemberRecord::Identity { cluster, member_id: me }, _) => ids = Some((cluster, me)),
                (MemberRecord::SigningKey, seed) => {
                    key = Ed25519KeyPair::from_seed_unchecked(seed).ok();
                }
                _ => {}
            }
        }
        let ((cluster, member_id), key) = (ids.unwrap(), StolenKey(key.unwrap()));

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let bind = || {
            let _runtime_guard = runtime.enter();
            let settings = QuicLinkSettings::for_renewal_period(Duration::from_millis(100), 20);
            Link::bind((VirtualNetwork::address(member), DEFAULT_MEMBER_PORT).into(), settings)
                .unwrap()
        };
        let (link, mut events) = rig.net().namespace(member).run_inside(bind).unwrap();
        link.add_tenant(&dir.join("pki"), TenantQuota::default()).unwrap();
        if member != ARBITRATOR {
            let addresses =
                vec![format!("{}:{DEFAULT_MEMBER_PORT}", VirtualNetwork::address(ARBITRATOR))];
            link.add_peer(PeerToDial { identity: member_identity(ARBITRATOR), addresses }).unwrap();
        }
        let received = Arc::new(Mutex::new(Vec::new()));
        let log = received.clone();
        runtime.spawn(async move {
            while let Some(event) = events.recv().await {
                if let LinkEvent::Frame { peer, bytes } | LinkEvent::Datagram { peer, bytes } =
                    event
                    && let Ok(decoded) = tierce_wire::decode_envelope(&bytes)
                {
                    log.lock().unwrap().push((peer, decoded.envelope.message));
                }
            }
        });
        let hello = Hello {
            role,
            store: StoreId(store.store_id.0),
            key: key.public_key(),
            store_open_count: store.incarnation,
            incarnation: Incarnation([6; 16]),
            config_digest: [0; 16],
            config_index: ConfigIndex::default(),
            wall_ms: 0,
            reply: None,
        };
        let hostile = Self {
            member_id,
            hello,
            cluster_id: cluster,
            signing_key: key,
            link,
            received_messages: received,
            _runtime: runtime,
        };
        hostile.broadcast_as(member_id, &Message::Hello(hostile.hello.clone()));
        hostile.wait_for_message(|message| {
            matches!(message, Message::Ledger(LedgerMessage::Append(_)))
        });
        hostile
    }

    /// Waits until both other members are connected, then sends them `message` with the sender ID
    /// `from`, which may be forged.
    pub(super) fn broadcast_as(&self, from: MemberId, message: &Message) {
        poll_until(WAIT_TIMEOUT, || (self.link.connected_peers().len() == 2).then_some(()))
            .expect("both are connected");
        let (cluster, age, message) = (self.cluster_id, StoreProgress::default(), message.clone());
        let envelope =
            Envelope { cluster, from, age, age_signature: Signature::default(), message };
        assert_eq!(self.broadcast_frame(&tierce_wire::encode_envelope(0, &envelope).unwrap()), 2);
    }

    /// Returns the number of peers whose send queue accepted the frame.
    pub(super) fn broadcast_frame(&self, bytes: &[u8]) -> usize {
        let send = |to: Identity| self.link.send_frame(&to.tenant, &to.name, bytes.to_vec().into());
        self.link.connected_peers().into_iter().filter_map(|peer| send(peer.identity).ok()).count()
    }

    /// Poses as the leader of a higher Raft term and commits `ops` after the entry `last`.
    pub(super) fn forge_commit(&self, from: MemberId, last: LogIndex, ops: &[Op]) {
        let max_raft_term = self.received_messages.lock().unwrap().iter().fold(
            0,
            |max, (_, message)| match message {
                Message::Ledger(message) => max.max(message.raft_term().0),
                _ => max,
            },
        );
        let (raft_term, index) = (RaftTerm(max_raft_term + 10), last.next());
        // The Raft term of the last entry is unknown, so try every candidate.
        for prev_raft_term in (0..raft_term.0).map(RaftTerm) {
            let payload = EntryPayload::Batch(ops.to_vec());
            let entries = vec![Entry { index, raft_term, wall_ms: 0, payload }];
            let (prev_index, commit, round) = (last, index, ReadRound(1));
            let append = AppendEntries {
                raft_term,
                prev_index,
                prev_raft_term,
                entries,
                commit_index: commit,
                round,
            };
            self.broadcast_as(from, &Message::Ledger(LedgerMessage::Append(append)));
        }
    }

    /// Uses the stolen key even if `by` names another member.
    pub(super) fn sign_as(&self, by: MemberId, statement: Statement) -> SignedStatement {
        SignedStatement::new(&self.signing_key, self.cluster_id, by, statement)
    }

    pub(super) fn last_hello_from(&self, member: usize) -> Hello {
        let find_hello = || {
            let received = self.received_messages.lock().unwrap();
            received.iter().rev().find_map(|(from, message)| match message {
                Message::Hello(hello) if *from == member_identity(member) => Some(hello.clone()),
                _ => None,
            })
        };
        poll_until(WAIT_TIMEOUT, find_hello).expect("the hello comes")
    }

    /// Messages received before this call count too.
    #[track_caller]
    pub(super) fn wait_for_message(&self, predicate: impl Fn(&Message) -> bool) {
        let received = || {
            self.received_messages.lock().unwrap().iter().any(|(_, m)| predicate(m)).then_some(())
        };
        poll_until(WAIT_TIMEOUT, received).expect("the message comes");
    }
}

#[derive(Debug)]
struct StolenKey(Ed25519KeyPair);

impl SignatureScheme for StolenKey {
    fn public_key(&self) -> PublicKey {
        PublicKey(self.0.public_key().as_ref().try_into().unwrap())
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        let mut signature = Signature::default();
        signature.0.as_flattened_mut().copy_from_slice(self.0.sign(bytes).as_ref());
        signature
    }

    fn verify(&self, _: &PublicKey, _: &[u8], _: &Signature) -> bool {
        unreachable!("an intruder checks nothing")
    }
}
