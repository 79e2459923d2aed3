//! Pacemaker's Cluster Information Base: the document, its rules, versions and patches.
//!
//! A site can keep its configuration unchanged. This crate reads, checks and edits what Pacemaker's
//! tools write, and writes it back so that they can read it. Unedited parts stay the same, byte for
//! byte. All functions are pure: the time, the node and everything else that a result depends on
//! are arguments. Storage is the job of `site-agent/cluster/daemon/src/store.rs`.
//!
//! Pacemaker silently ignores some mistakes, such as a constraint on a missing resource, a misspelt
//! option or an invalid date. This crate reports each with its line and the most similar name.
//! docs/evidence/cib.md says what is compared with the real tools, and where we differ on purpose.
//!
//! | module | what it does |
//! |---|---|
//! | [`xml`] | reads documents, edits them in place, and writes them back byte for byte |
//! | [`values`] | parses scores, booleans and durations |
//! | [`time`] | dates, calendar spans, and the calendar fields of a moment |
//! | [`ids`] | finds elements by id, and resolves an id-ref |
//! | [`version`] | `admin_epoch.epoch.num_updates` |
//! | [`patch`] | makes and applies patchsets |
//! | [`canonical`] | computes Pacemaker's digests |
//! | [`schema`] | validates a document, and lists all errors |
//! | [`upgrade`] | translates configurations of older schemas |
//! | [`refs`] | checks that references resolve |
//! | [`xpath`] | evaluates XPath queries |
//! | [`order_cycles`] | finds cycles of orderings |
//! | [`lint`] | finds invalid values that the schema accepts |
//! | [`durations`] | finds the invalid durations that a change introduces |
//! | [`duplicates`] | finds services that several resources manage |
//! | [`agents`] | checks resources against the meta-data of their agents |
//! | [`fencing`] | checks that there is a way to fence |
//! | [`support`] | finds what Tierce's own nodes do not carry out |
//! | [`verify`] | runs the checks that need only the document |
//! | [`views`] | typed views of options, resources, constraints and tags |
//! | [`rules`] | evaluates a `rule` for a moment, a node and a resource |
//! | [`nvset`] | finds the value of a name in attribute sets |

#![forbid(unsafe_code)]

pub mod agents;
pub mod canonical;
pub mod duplicates;
pub mod durations;
pub mod fencing;
mod format;
pub mod ids;
pub mod lint;
mod nvpair_lint;
pub mod nvset;
pub mod order_cycles;
pub mod patch;
pub mod refs;
pub mod rules;
pub mod schema;
pub mod support;
pub mod time;
pub mod upgrade;
pub mod values;
pub mod verify;
pub mod version;
pub mod views;
pub mod xml;
pub mod xpath;
