//! Decides how to emulate an intercepted Pacemaker, corosync or booth command line.

use tierce_remedy::{Remedy, Tierce, Verb, remedy};

/// Classifies the changes that a program makes to the status section of its CIB copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusSectionEdits {
    Intended,
    /// The changes are only a side effect of replacing the whole CIB with a file whose status
    /// section is outdated. They are discarded if the configuration has changed too.
    FromOutdatedFile,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EmulationMode {
    /// Executes the real program, without involving the site.
    OriginalProgram,
    /// Runs the real program on a temporary copy of the site's CIB, and submits its changes to the
    /// site.
    OriginalOnCibCopy(StatusSectionEdits),
    /// Tierce's own implementation of the command, which resource agents also use.
    BuiltinCommand,
    /// Runs the real pcs with a `corosync.conf` that describes the site.
    Pcs,
    CrmResource,
    Crmadmin,
    StonithAdmin,
    Quorumtool,
    CfgtoolLinkStatus,
    Cmapctl,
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
pub(super) fn select_emulation_mode(
    name: &str,
    args: &[String],
    uses_other_cib: bool,
) -> EmulationMode {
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
        _ if has("--help --help-all --version -? -$") => EmulationMode::OriginalProgram,
        "pcs" if args.first().is_none_or(|command| command != "booth") => EmulationMode::Pcs,
        "pcs" | "booth" => EmulationMode::Unsupported(remedy!(
            "{}; for the members: {}",
            Tierce::Tickets,
            Tierce::Sites
        )),
        "corosync-quorumtool" => EmulationMode::Quorumtool,
        "corosync-cmapctl" => EmulationMode::Cmapctl,
        "corosync-cfgtool" if args == ["-s"] => EmulationMode::CfgtoolLinkStatus,
        "corosync-cfgtool" => {
            EmulationMode::Unsupported(remedy!("{}, or {}", Tierce::Nodes, Tierce::ConfigReload))
        }
        "stonith_admin" if has("-M --metadata -I --list-installed -K --validate") => {
            EmulationMode::OriginalProgram
        }
        // These options would start a resource without checking its ticket, or stop it in the mount
        // namespace of pcs alone.
        "crm_resource" if has("--force-start --force-promote --force-stop --force-demote") => {
            EmulationMode::Unsupported(Verb::ClusterTry.into())
        }
        _ if uses_other_cib => EmulationMode::OriginalProgram,
        "stonith_admin" => EmulationMode::StonithAdmin,
        "crm_node" if has("-R --remove") => EmulationMode::Unsupported(Verb::NodesRemove.into()),
        "crm_node" | "attrd_updater" => EmulationMode::BuiltinCommand,
        "crmadmin" if !has("-N --nodes") => EmulationMode::Crmadmin,
        "crm_ticket" if has("-g --grant -r --revoke -s --standby -a --activate") => {
            EmulationMode::BuiltinCommand
        }
        // The next three cases need the running site. On a copy of the CIB, the original
        // `crm_resource` would report success without doing anything.
        "crm_resource" if has("-C --cleanup -R --refresh") => EmulationMode::BuiltinCommand,
        "crm_resource" if has("--restart --wait") => EmulationMode::CrmResource,
        "crm_resource" if has("-F --fail") => {
            EmulationMode::Unsupported(Verb::ClusterRestart.into())
        }
        "crm_mon" if has("-d --daemonize") => EmulationMode::Unsupported(Tierce::Web.into()),
        // Without `--batch`, `crm_shadow` starts a shell that would keep using the temporary copy.
        "crm_shadow"
            if has("-c --create -e --create-empty -r --reset -s --switch")
                && !has("-b --batch") =>
        {
            EmulationMode::Unsupported(remedy!("add --batch, or use {}", Verb::ClusterPush))
        }
        "crm_shadow" => EmulationMode::OriginalOnCibCopy(StatusSectionEdits::FromOutdatedFile),
        "cibadmin" if has("-R --replace") => {
            EmulationMode::OriginalOnCibCopy(StatusSectionEdits::FromOutdatedFile)
        }
        _ => EmulationMode::OriginalOnCibCopy(StatusSectionEdits::Intended),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_option_is_detected_in_any_form_but_not_in_values() {
        let route = |line: &str| {
            select_emulation_mode(
                "crm_resource",
                &line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
                false,
            )
        };
        for line in ["-QCr web", "-r web -C", "-rweb -R", "--resource=web --cleanup"] {
            assert_eq!(route(line), EmulationMode::BuiltinCommand, "{line}");
        }
        for line in ["-rCRM -W", "-p x -v -FC", "-p x --parameter-value -FC"] {
            assert_eq!(
                route(line),
                EmulationMode::OriginalOnCibCopy(StatusSectionEdits::Intended),
                "{line}"
            );
        }
    }
}
