//! Sites of three machines with real agents, each machine on a real BMC that can switch it off.

mod adopt;
mod alerts;
mod cables;
mod changes;
mod ctdb;
mod daily;
mod guard;
mod guest_dumps;
mod handover;
mod machines;
mod pacemaker;
mod pair;
mod planned;
mod redis;
mod repairs;
mod sbd;
mod service;
mod sites;
