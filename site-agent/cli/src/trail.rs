//! Records the changes that a command makes without a daemon, such as invitations.
//!
//! The record waits in the data directory, from where the agent delivers it to the ledger.

use std::os::unix::fs::MetadataExt as _;

use nix::unistd::geteuid;
use tierce_cluster::trail::{Spool, identify_this_process, new_record};
use tierce_config::Config;

use crate::args::Command;
use crate::local::default_config_path;

/// Returns the action for the audit trail, unless the command changes nothing or a daemon records
/// it. It must have no secret, because all members get it.
pub(crate) fn local_action(command: &Command) -> Option<String> {
    match command {
        Command::Invite(args) => args.local_action(),
        Command::Pki(args) => args.local_action(),
        _ => None,
    }
}

/// Does nothing on a machine that has no agent.
pub(crate) fn record(action: String) {
    let Ok(config) = Config::load(&default_config_path()) else { return };
    let Ok(data) = config.data.metadata() else { return };
    // An agent of another user could neither read the record nor add its own.
    if data.uid() != geteuid().as_raw()
        || Spool::in_dir(&config.data)
            .try_store(&new_record(identify_this_process(), action))
            .is_err()
    {
        eprintln!("warning: cannot add this change to the history in {}", config.data.display());
    }
}
