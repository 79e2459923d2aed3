//! End-to-end tests of the `tierce` command: against real and scripted daemons, and on files.
#![allow(clippy::unwrap_used, reason = "tests; clippy knows only the functions marked so")]

mod alerts;
mod booth_migration;
mod browser;
mod cib;
mod cluster;
mod compat;
mod dashboards;
mod data;
mod dns;
mod doctor;
mod drill;
mod drill_files;
mod evacuate;
mod fence;
mod golden;
mod lab;
mod ldap;
mod loopback;
mod offline;
mod overview;
mod plan;
mod probes;
mod recovery;
mod report;
mod requests;
mod route;
mod sbd;
mod setup;
mod status_accuracy;
mod support;
mod trail;
mod twenty_years;
