//! Repository-wide checks of conventions, dependencies and documentation.

mod book;
mod conventions;
mod cycles;
mod kit;
mod language;
mod latches;
mod remedies;
mod supply_chain;
