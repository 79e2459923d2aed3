//! Sites of three machines with real agents, each machine on a real BMC that can switch it off.

mod adopt;
mod alerts;
mod ctdb;
mod guard;
mod guest_dumps;
mod handover;
mod harness;
mod link_failures;
mod operator_commands;
mod pacemaker;
mod pair;
mod planned_moves;
mod redis;
mod reload;
mod repairs;
mod sbd;
mod service;
mod sites;
