//! Simulator tests: scripted scenarios, random fault plans, rule tests and replay.

mod availability;
mod commands;
mod grey_failures;
mod hostile;
mod membership;
mod no_quorum;
mod random_faults;
mod replay;
mod replication;
mod rule_tests;
mod scenarios;
mod shared_root;
mod signatures;
mod site;
