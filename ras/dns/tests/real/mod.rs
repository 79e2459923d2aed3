//! The client against real name servers: BIND 9, Knot DNS and PowerDNS, each with TSIG.

mod crashes;
mod foreign_records;
mod latency;
mod preflight;
mod races;
mod refusals;
mod secondaries;
mod servers;
