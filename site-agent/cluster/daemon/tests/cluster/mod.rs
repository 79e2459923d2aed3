//! Tests of multi-node sites with real processes and resource agents. Each machine has a simulated
//! IPMI BMC that can switch it off.

mod adopt;
mod alerts;
mod ctdb;
mod guard;
mod guest_dumps;
mod handover;
mod harness;
mod link_failures;
mod node_loss;
mod operator_commands;
mod pacemaker;
mod pair;
mod planned_moves;
mod redis;
mod reload;
mod repairs;
mod sbd;
mod service;
mod site_file;
mod sites;
mod two_nodes;
