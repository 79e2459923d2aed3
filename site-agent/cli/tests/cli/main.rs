//! The real command: against a daemon that speaks the control socket, and on files.
#![allow(clippy::unwrap_used, reason = "tests; clippy knows only the functions marked so")]

mod alerts;
mod alone;
mod asking;
mod browser;
mod cib;
mod cluster;
mod compat;
mod data;
mod dns;
mod doctor;
mod drill;
mod evacuate;
mod fence;
mod files;
mod lab;
mod ldap;
mod library;
mod moving;
mod plan;
mod report;
mod route;
mod sbd;
mod screens;
mod setup;
mod support;
mod truth;
mod world;
