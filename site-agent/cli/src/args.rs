//! The top level of the command line. Each group of commands defines its options in its own file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use tierce_output::args::GlobalOptions;
use tierce_output::lab::DemoArgs;

use crate::{
    alerts, cib, cluster, config, data, dns, doctor, drill, fence, nodes, pki, plan, report, route,
    sbd, setup, sites, status, tickets, top, trace, web,
};

/// Fails services over between sites, and lets only one site run each service at a time.
#[derive(Debug, Parser)]
#[command(
    name = "tierce",
    version,
    after_help = "Exit codes: 0 done, 1 error, 64 usage, 69 unavailable, 75 try again, 78 invalid \
                  file, 102 no daemon, 105 not found, 106 no majority, 107 unsafe without force, \
                  110 expired, 112 outcome unknown, 113 refused in this state, 124 timed out, 130 \
                  interrupted, 190 degraded."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Shows whether the services run. If one does not, it says why and what to type next.
    Status(status::StatusArgs),
    /// Looks for faults that would spoil a failover: disk, network, certificates, fence devices.
    Doctor(doctor::DoctorArgs),
    /// Shows tickets, sites and decisions live in the terminal.
    Top(top::TopArgs),
    /// Serves the same view as a read-only web page.
    Web(web::WebArgs),
    /// Shows whether the alerts work, or tests them.
    Alerts(alerts::AlertsArgs),
    /// Sets up the first machine of a cluster, and prints invitations for the others.
    Init(setup::InitArgs),
    /// Creates an invitation for a site, an arbitrator or a node, or a borrower's credential.
    Invite(setup::InviteArgs),
    /// Sets up this machine from an invitation, and starts its daemon.
    Join(setup::JoinArgs),
    /// Lists the tickets, and grants, moves or revokes them.
    Tickets(tickets::TicketsArgs),
    /// Runs a command while this site holds a ticket.
    Run(tierce_run::RunArgs),
    /// Sets a database up, and pauses, restarts or upgrades its copies.
    #[command(subcommand)]
    Data(data::DataCommand),
    /// Lists the sites and arbitrators, and admits, changes, evacuates or removes them.
    Sites(sites::SitesArgs),
    /// Lists the nodes of this site, and puts them on standby or fences them.
    Nodes(nodes::NodesArgs),
    /// Shows and manages the resources on the nodes of this site.
    Cluster(cluster::ClusterArgs),
    /// Tests the fence devices, or shows past fencings. To fence a node, use `tierce nodes fence`.
    #[command(subcommand)]
    Fence(fence::FenceCommand),
    /// Prepares and inspects the shared disks over which nodes fence each other (SBD).
    Sbd(sbd::SbdArgs),
    /// Checks, shows, reloads or imports agent.toml.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Shows, compares or checks a configuration in Pacemaker's format (a CIB).
    #[command(subcommand)]
    Cib(CibCommand),
    /// Shows what the nodes would do, now or after a failure, and why. Changes nothing.
    Plan(plan::PlanArgs),
    /// Lists the certificates, and renews or revokes them.
    Pki(pki::PkiArgs),
    /// Shows which site each DNS name points to, or tests the name servers.
    Dns(dns::DnsArgs),
    /// Shows which routers have each route, or tests the routers.
    Route(route::RouteArgs),
    /// Shows the members' flight recordings as one timeline, with causes before effects.
    Trace(trace::TraceArgs),
    /// Collects the recordings, logs and configuration of all members, with secrets removed.
    Report(report::ReportArgs),
    /// Lists or runs drills. A drill rehearses a failover and reports the result.
    Drill(drill::DrillArgs),
    /// Runs a test cluster on this machine through nine scenarios, and checks each result.
    Demo(DemoArgs),
    /// Runs a test network of real routers, name servers and sites on this machine.
    #[command(disable_help_flag = true)]
    Lab(PassthroughArgs),
    /// Takes the options of Pacemaker's `crm_simulate`.
    #[command(hide = true, disable_help_flag = true)]
    CrmSimulate(PassthroughArgs),
    /// Prints the completion script for a shell.
    #[command(hide = true)]
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Prints the manual page, or writes all of them.
    #[command(hide = true)]
    Man {
        /// Write one page per command into this directory.
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
}

/// The commands of `tierce cib`. This enum is not in the `cib` module, because `Explain` comes from
/// `plan`, which itself depends on `cib`.
#[derive(Debug, Subcommand)]
pub(crate) enum CibCommand {
    #[command(flatten)]
    Document(cib::DocumentCommand),
    /// Explains why a resource runs where it does: constraints, scores, tickets and failures.
    Explain(plan::ExplainArgs),
}

/// Arguments that are passed on to another program.
#[derive(Clone, Debug, Args)]
pub(crate) struct PassthroughArgs {
    /// The arguments of that program. --help lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    pub(crate) args: Vec<OsString>,
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use clap::CommandFactory as _;
    use tierce_tests::fuzz;

    use super::*;
    use crate::failure::Failure;

    /// Command lines that must parse, including those that the agent recommends to operators. They
    /// also seed the fuzzer.
    const SAMPLE_COMMAND_LINES: &[&str] = &[
        "tierce status",
        "tierce status -w",
        "tierce doctor --config /etc/tierce/agent.toml",
        "tierce top",
        "tierce top --once",
        "tierce web --listen 127.0.0.1:9934 --observer /run/rome.sock",
        "tierce sites",
        "tierce config diff",
        "tierce config check --config /etc/tierce/agent.toml",
        "tierce trace",
        "tierce report --to /tmp/report.tar.gz",
        "tierce cluster",
        "tierce cluster push cib.xml --dry-run",
        "tierce nodes standby n1",
        "tierce tickets set web",
        "tierce tickets show web",
        "tierce tickets move --plan web --to rome",
        "tierce tickets grant web --to rome",
        "tierce tickets move web --to rome",
        "tierce tickets resume web",
        "tierce sites confirm-off rome --note burnt",
        "tierce plan --check",
        "tierce dns test web",
        "tierce dns show --server 192.0.2.53:53 --zone example.net --name web.example.net",
        "tierce route test web --config /etc/tierce/agent.toml",
        "tierce route",
        "tierce route setup web",
        "tierce cib explain web cib.xml --node n1",
        "tierce drill run switch-over --check --ticket web",
        "tierce drill run plan --site paris",
        "tierce drill run lab --fault cut --fault arbitrator-lost",
        "tierce drill run switch-over --ticket web --to rome --hold 30s --yes",
        "tierce drill run observe --ticket web",
        "tierce drill run canary --ticket web --resolver 192.0.2.53:53 --errors 9",
        "tierce drill run web-monthly",
        "tierce drill run /etc/tierce/drills/web-monthly.toml --kept /tmp/drills --even-blocked",
        "tierce drill run --check web-monthly",
        "tierce drill --dir /etc/tierce/drills",
        "tierce drill schedule",
        "tierce drill run-due",
        "tierce drill report web-monthly",
        "tierce drill report /tmp/drill -o junit",
        "tierce lab up --detach",
        "tierce lab exec paris tierce status",
        "tierce lab exec paris tierce tickets move web --to rome",
        "tierce lab fault delay paris:eth0 20ms",
        "tierce lab template",
    ];

    fn usage_failure(line: &str) -> Failure {
        let argv: Vec<&str> = line.split(' ').collect();
        let e = Cli::try_parse_from(&argv).expect_err("the command line should be rejected");
        Failure::from_clap_error::<Cli>(&e, &argv)
    }

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn sample_command_lines_parse() {
        for line in SAMPLE_COMMAND_LINES {
            let parsed = Cli::try_parse_from(line.split(' '));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }

    /// An action must be a subcommand. As a flag, such as `--undo` or `--delete`, it would make a
    /// command do something other than its name says.
    #[test]
    fn flags_are_not_verbs_and_commands_have_no_aliases() {
        const VERBS_FORBIDDEN_AS_FLAGS: &str = "apply back cancel clear delete diff dump history \
             list off on power-on remove replay run setup test undo unset upgrade";
        let mut pending = Vec::from(crate::shell::other_program_cli_definitions());
        pending.push(Cli::command());
        while let Some(command) = pending.pop() {
            assert_eq!(command.get_all_aliases().next(), None, "{command}");
            for flag in command.get_arguments().filter_map(clap::Arg::get_long) {
                assert!(
                    VERBS_FORBIDDEN_AS_FLAGS.split(' ').all(|verb| verb != flag),
                    "{command} --{flag}"
                );
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }

    /// Returns the `tierce*` commands in the shell blocks of `page`, split into arguments.
    fn commands_in_markdown(page: &str) -> Vec<Vec<String>> {
        let mut blocks = String::new();
        let mut in_shell_block = false;
        for line in page.lines() {
            match line.strip_prefix("```") {
                Some(kind) => in_shell_block = !in_shell_block && matches!(kind, "" | "sh"),
                None if in_shell_block => blocks = blocks + line + "\n",
                None => {}
            }
        }
        let mut commands = Vec::new();
        for line in blocks.replace("\\\n", " ").lines() {
            let argv = shlex::split(&line.replace("; ", " ; ")).unwrap_or_default();
            let is_separator =
                |w: &String| matches!(w.as_str(), ";" | "|" | "&&" | "||" | ">" | ">>" | "<");
            commands.extend(argv.split(is_separator).map(<[String]>::to_vec));
        }
        commands.retain(|argv| argv.first().is_some_and(|w| w.starts_with("tierce")));
        commands
    }

    #[test]
    fn documented_command_lines_parse() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let folders = ["", "tutorials", "how-to", "reference", "explanation"].into_iter();
        let docs = folders.flat_map(|name| root.join("docs").join(name).read_dir().unwrap());
        let docs = docs.map(|entry| entry.unwrap().path());
        let pages =
            docs.chain([root.join("README.md")]).filter(|p| p.extension() == Some("md".as_ref()));
        let mut parsed_count = 0;
        for page in pages {
            for argv in commands_in_markdown(&std::fs::read_to_string(&page).unwrap()) {
                let others = crate::shell::other_program_cli_definitions().into_iter();
                let mut programs = others.chain([Cli::command()]);
                // `tierce lab` forwards its arguments to `tierce-lab`.
                let mut argv = argv;
                if argv.starts_with(&["tierce", "lab"].map(str::to_owned)) {
                    argv[0] += "-lab";
                }
                let Some(program) = programs.find(|p| p.get_name() == argv[0]) else { continue };
                if let Err(e) = program.try_get_matches_from(&argv) {
                    panic!("{}: {argv:?}: {e}", page.display());
                }
                parsed_count += 1;
            }
        }
        assert!(parsed_count > 60, "{parsed_count} commands were found");
    }

    /// The fuzzer's input is split into arguments at line feeds, so that an argument may be empty
    /// or contain spaces.
    #[test]
    fn fuzzed_args_parse_or_yield_four_part_error() {
        let lines: Vec<Vec<u8>> =
            SAMPLE_COMMAND_LINES.iter().map(|line| line.replace(' ', "\n").into_bytes()).collect();
        bolero::check!().for_each(|bytes: &[u8]| {
            for line in fuzz::raw_and_mutated(&lines, bytes) {
                let argv: Vec<&OsStr> =
                    line.split(|b| *b == b'\n').map(OsStr::from_bytes).collect();
                let Err(e) = Cli::try_parse_from(&argv) else { continue };
                if e.use_stderr() {
                    let text = Failure::from_clap_error::<Cli>(&e, &argv).to_text();
                    let parts: Vec<&str> =
                        text.lines().filter_map(|l| Some(l.split_once(": ")?.0)).collect();
                    assert_eq!(parts, ["error", "effect", "inspect", "safer"], "{text}");
                    let control = |c: char| c.is_control() && c != '\n';
                    assert!(!text.contains(control), "{text:?}");
                }
            }
        });
    }

    #[test]
    fn misspelt_command_suggests_correction() {
        let failure = usage_failure("tierce statsu");
        assert_eq!(failure.view.exit_code, crate::codes::USAGE);
        assert!(failure.view.error.contains("statsu"), "{failure:?}");
        assert!(failure.view.safer_alternative.contains("'status'"), "{failure:?}");
        assert_eq!(failure.view.inspect, "tierce --help");
        let failure = usage_failure("tierce tickets grnat web");
        assert!(failure.view.safer_alternative.contains("'grant'"), "{failure:?}");
        assert_eq!(failure.view.inspect, "tierce tickets --help");
    }

    #[test]
    fn misspelt_flag_or_missing_argument_shows_correct_usage() {
        let failure = usage_failure("tierce tickets grant web --too rome");
        assert_eq!(failure.view.exit_code, crate::codes::USAGE);
        assert!(failure.view.safer_alternative.contains("'--to'"), "{failure:?}");
        let failure = usage_failure("tierce tickets grant web");
        assert!(failure.view.error.contains("--to <SITE>"), "{failure:?}");
        assert!(failure.view.safer_alternative.starts_with("tierce tickets grant"), "{failure:?}");
        assert_eq!(failure.view.inspect, "tierce tickets grant --help");
    }

    #[test]
    fn invalid_value_points_to_subcommand_help_and_usage() {
        for (line, command) in [
            ("tierce config import booth --profile fast", "tierce config import booth"),
            ("tierce tickets move web --to rome --timeout 5", "tierce tickets move"),
            ("tierce invite rome --ca ca --role boss", "tierce invite"),
        ] {
            let failure = usage_failure(line);
            assert_eq!(*failure.view.inspect, format!("{command} --help"));
            assert!(
                failure.view.safer_alternative.starts_with(&format!("{command} ")),
                "{failure:?}"
            );
        }
    }

    #[test]
    fn missing_subcommand_is_usage_error() {
        let failure = usage_failure("tierce config");
        assert_eq!(failure.view.exit_code, crate::codes::USAGE);
        assert!(!failure.view.error.is_empty(), "{failure:?}");
    }
}
