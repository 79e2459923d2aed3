//! Whole rings on virtual time: scenarios, random faults, and faulty members.

mod hostile;
mod scenarios;
mod sim;
mod simulator;
