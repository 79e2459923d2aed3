//! Whole members on virtual time: stories, seeds, duties, and runs that are played again.

mod alone;
mod copies;
mod duties;
mod hostile;
mod membership;
mod replay;
mod root;
mod scenarios;
mod schedule;
mod signatures;
mod site;
