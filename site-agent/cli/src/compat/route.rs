//! Selects the handler for an intercepted Pacemaker, corosync or booth command line.

use tierce_remedy::{Remedy, Tierce, Verb, remedy};

/// Classifies the changes that a program makes to the status section of its CIB copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusEdits {
    Intended,
    /// The changes are only a side effect of replacing the whole CIB with a file whose status
    /// section is outdated. They are discarded if the configuration has changed too.
    Stale,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Handler {
    /// Executes the real program, without involving the site.
    OriginalProgram,
    /// The original program, on a copy of the site's CIB.
    OriginalOnSnapshot(StatusEdits),
    /// Tierce's own implementation of the command, which resource agents also use.
    NodeCommand,
    CrmResource,
    Crmadmin,
    StonithAdmin,
    Quorumtool,
    LinkStatus,
    /// Rejects the command line, and suggests this alternative.
    Unsupported(Remedy),
}

/// Expands bundled short options and skips values. `short_with_value` lists the letters of the
/// short options that take a value.
fn option_names(args: &[String], short_with_value: &str) -> Vec<String> {
    let (mut names, mut args) = (Vec::new(), args.iter());
    while let Some(arg) = args.next() {
        if arg.starts_with("--") {
            names.extend(arg.split('=').next().map(str::to_owned));
            // Skip the value of an option such as `--parameter-value`. It may begin with a dash, as
            // `-INFINITY` does, and would then be mistaken for short options.
            if arg.ends_with("-value") && !arg.contains('=') {
                args.next();
            }
        } else if let Some(letters) = arg.strip_prefix('-') {
            for (index, letter) in letters.char_indices() {
                names.push(format!("-{letter}"));
                if short_with_value.contains(letter) {
                    if index + 1 == letters.len() {
                        args.next();
                    }
                    break;
                }
            }
        }
    }
    names
}

/// `uses_other_cib` means that the environment selects a file, a shadow copy or another cluster.
pub(super) fn select_handler(name: &str, args: &[String], uses_other_cib: bool) -> Handler {
    let short_with_value = match name {
        "crm_resource" => "rgpduNtvnIsiTx",
        "crm_ticket" => "tGSDvdnix",
        "cibadmin" => "tUXxoAN",
        "crm_shadow" => "ceCDrs",
        "stonith_admin" => "RDrdlsQHhFUBCaoeTvity",
        _ => "",
    };
    let options = option_names(args, short_with_value);
    let has = |candidates: &str| {
        candidates.split(' ').any(|candidate| options.iter().any(|given| given == candidate))
    };
    match name {
        _ if has("--help --help-all --version -? -$") => Handler::OriginalProgram,
        "booth" => {
            Handler::Unsupported(remedy!("{}; for the members: {}", Tierce::Tickets, Tierce::Sites))
        }
        "corosync-quorumtool" => Handler::Quorumtool,
        "corosync-cfgtool" if args == ["-s"] => Handler::LinkStatus,
        "corosync-cfgtool" => {
            Handler::Unsupported(remedy!("{}, or {}", Tierce::Nodes, Tierce::ConfigReload))
        }
        "stonith_admin" if has("-M --metadata -I --list-installed -K --validate") => {
            Handler::OriginalProgram
        }
        // These options would start a resource without checking its ticket.
        "crm_resource" if has("--force-start --force-promote") => {
            Handler::Unsupported(Verb::ClusterTry.into())
        }
        _ if uses_other_cib => Handler::OriginalProgram,
        "stonith_admin" => Handler::StonithAdmin,
        "crm_node" if has("-R --remove") => Handler::Unsupported(Verb::NodesRemove.into()),
        "crm_node" | "attrd_updater" => Handler::NodeCommand,
        "crmadmin" if !has("-N --nodes") => Handler::Crmadmin,
        "crm_ticket" if has("-g --grant -r --revoke -s --standby -a --activate") => {
            Handler::NodeCommand
        }
        // The next three cases need the running site. On a copy of the CIB, the original
        // `crm_resource` would report success without doing anything.
        "crm_resource" if has("-C --cleanup -R --refresh") => Handler::NodeCommand,
        "crm_resource" if has("--restart --wait") => Handler::CrmResource,
        "crm_resource" if has("-F --fail") => Handler::Unsupported(Verb::ClusterRestart.into()),
        "crm_mon" if has("-d --daemonize") => Handler::Unsupported(Tierce::Web.into()),
        // Without `--batch`, `crm_shadow` starts a shell that would keep using the temporary copy.
        "crm_shadow"
            if has("-c --create -e --create-empty -r --reset -s --switch")
                && !has("-b --batch") =>
        {
            Handler::Unsupported(remedy!("add --batch, or use {}", Verb::ClusterPush))
        }
        "crm_shadow" => Handler::OriginalOnSnapshot(StatusEdits::Stale),
        "cibadmin" if has("-R --replace") => Handler::OriginalOnSnapshot(StatusEdits::Stale),
        _ => Handler::OriginalOnSnapshot(StatusEdits::Intended),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_option_is_detected_in_any_form_but_not_in_values() {
        let route = |line: &str| {
            select_handler(
                "crm_resource",
                &line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
                false,
            )
        };
        for line in ["-QCr web", "-r web -C", "-rweb -R", "--resource=web --cleanup"] {
            assert_eq!(route(line), Handler::NodeCommand, "{line}");
        }
        for line in ["-rCRM -W", "-p x -v -FC", "-p x --parameter-value -FC"] {
            assert_eq!(route(line), Handler::OriginalOnSnapshot(StatusEdits::Intended), "{line}");
        }
    }
}
