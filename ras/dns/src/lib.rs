//! DNS switch-over: points a name at the addresses of the ticket's holder, and locks out earlier
//! holders.
//!
//! Other agents that set a DNS record after a failover share a flaw: the record does not say who
//! wrote it. So a site that was cut off, paused or just slow can overwrite the new holder's address
//! with its old one.
//!
//! Here every update puts the ticket's term into a *fence record* beside the name, and the name
//! server itself checks that record. One RFC 2136 message has the expected fence record as its
//! prerequisite, and the new fence record and addresses as its change. So the server refuses a
//! stale update, whatever the writer believes.
//!
//! - [`fence`]: the text of the fence record, and the rule that the newer term wins. It does no
//!   I/O.
//! - [`update`]: [`PreparedUpdate`] reads the fence record, does a compare-and-set, and reads back
//!   if the response is lost. The first read can happen before the grant, which leaves one round
//!   trip for the failover. [`client`] does all of it in one call.
//! - [`Primary`]: the compare-and-set goes to a name server, or to the API of Route 53.
//! - [`propagation`]: what each name server serves after an update, and when clients follow.
//! - [`mod@preflight`]: tests all of this before a failover needs it.
//! - [`test_storage`]: proves with a harmless write that the primary stores updates.
//! - [`key`], [`key_file`]: TSIG keys.
//! - [`probe`]: one query, with checks against forged answers. Probes and the preflight use it.
//!
//! Invariants:
//! - A name is never left empty: there is no call that deletes one.
//! - An older term never replaces a fence record.
//! - A CNAME at the name fails the update, and a wildcard is never taken for the fence record.
//! - A lost answer is never treated as a refusal.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod client;
pub mod error;
pub mod fence;
mod hosted_zone;
pub mod key;
pub mod key_file;
pub mod limits;
mod message;
mod pool;
pub mod preflight;
pub mod probe;
pub mod propagation;
mod refusal;
mod rfc2136;
mod route53;
mod settings;
mod storage;
mod transport;
pub mod update;

pub use client::FencedUpdate;
pub use error::{DnsEndpoint, DnsError};
pub use fence::{DnsTerm, FenceRecord, Nonce, SiteName, fence_record_name};
pub use hickory_proto::op::ResponseCode;
pub use hickory_proto::rr::{Name, RData, Record, RecordType};
pub use hosted_zone::{AccessKey, Credentials, HostedZone};
pub use key::TsigKey;
pub use preflight::{CheckResult, Severity, preflight, preflight_with_term_check};
pub use probe::{QueryResponse, query, query_recursive};
pub use propagation::{
    PropagationResult, ServedRecords, format_client_delay, query_served_records, verify_propagation,
};
pub use route53::https::load_root_certs;
pub use settings::{NameServer, Primary, Settings, canonical_name};
pub use storage::{
    LaggingSecondary, NOTIFY_DELAY, StorageTestOutcome, ZONE_TRANSFER_TIMEOUT,
    find_lagging_secondary, may_have_secondaries, test_storage,
};
pub use update::{AppliedUpdate, PreparedUpdate, query_primary};
