//! Integration tests of Debian's and Tierce's fence agents, against BMC simulators, recordings and
//! shared disks.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod native_ipmi;
mod native_redfish;
mod real_agents;
mod replayed_ipmi;
mod replayed_redfish;
mod sbd;
