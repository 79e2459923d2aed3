//! The words of the command line. Each group of commands has its own words in its own file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use tierce_console::args::Globals;
use tierce_console::lab::{DemoArgs, LabCommand};

use crate::{
    advise, attributes, cib, cluster, config, dns, doctor, drill, membership, pki, plan, report,
    resource, route, sites, status, tickets, top, trace, web,
};

/// Moves services between sites, one holder at a time.
#[derive(Debug, Parser)]
#[command(
    name = "tierce",
    version,
    after_help = "Exit codes: 0 done, 1 error, 64 usage, 69 unavailable, 75 try again, 78 file \
                  refused, 102 no daemon, 105 no such thing, 106 no majority, 107 unsafe without \
                  force, 110 expired, 112 outcome unknown, 113 not now, 124 not in time, 130 interrupted."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What the command can do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// How it is, why, and what to do next.
    Status(status::StatusArgs),
    /// Is this site set up as it should be? Looks at what would only show on a bad day.
    Doctor(doctor::DoctorArgs),
    /// The same all the time, on the whole terminal: tickets, sites, who held what, decisions.
    Top(top::TopArgs),
    /// The same as a page for browsers, which shows everything and changes nothing.
    Web(web::WebArgs),
    /// Tickets: who may run what.
    #[command(subcommand, alias = "ticket")]
    Tickets(tickets::TicketsCommand),
    /// Sites and other members.
    #[command(subcommand, alias = "site")]
    Sites(sites::SitesCommand),
    /// The nodes of a site: who is in its ring, who is not and why.
    Membership(membership::MembershipArgs),
    /// The nodes of this site and what runs on them, looked at and changed.
    Cluster(cluster::ClusterArgs),
    /// Resource agents: tried by hand, as a cluster would call them.
    #[command(subcommand)]
    Resource(resource::ResourceCommand),
    /// An operator's word on lost sites.
    #[command(subcommand)]
    Fence(sites::FenceCommand),
    /// Attributes that tickets may require.
    #[command(subcommand, alias = "attribute")]
    Attributes(attributes::AttributesCommand),
    /// The site's file.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Configurations in Pacemaker's format: shown, compared, checked, stored.
    #[command(subcommand)]
    Cib(cib::CibCommand),
    /// What a cluster would do with this CIB now: every step, and why.
    Plan(plan::PlanArgs),
    /// What a cluster would do after events, and what would be then.
    Simulate(plan::SimulateArgs),
    /// What a cluster would do, from its CIB, with the options of Pacemaker's `crm_simulate`.
    #[command(disable_help_flag = true)]
    CrmSimulate(Rest),
    /// Certificates: the tenant's authority, invitations, members' certificates.
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Names that follow tickets: who holds them, and whether a switch can write them.
    #[command(subcommand)]
    Dns(dns::DnsCommand),
    /// Routes that follow tickets: whom they reach, and whether a switch would bring them out.
    #[command(subcommand)]
    Route(route::RouteCommand),
    /// Flight recordings of all members, in the order of cause and effect.
    #[command(subcommand)]
    Trace(trace::TraceCommand),
    /// What all members can tell of what happened, in one file: recordings, logs, configurations,
    /// without secrets.
    Report(report::ReportArgs),
    /// Advice on sizes.
    #[command(subcommand)]
    Advise(advise::AdviseCommand),
    /// Runs a cluster on this machine, breaks it in eight ways, and shows that it held.
    Demo(DemoArgs),
    /// Drills: failover tried on purpose, judged, and taken back.
    #[command(subcommand)]
    Drill(drill::DrillCommand),
    /// A network of real routers, name servers and sites on this machine, to break it and look.
    #[command(subcommand)]
    Lab(LabCommand),
    /// Prints the completion of a shell.
    Completion {
        /// Which shell.
        shell: clap_complete::Shell,
    },
    /// Prints the manual page, or writes all of them.
    Man {
        /// Write one page per command into this folder.
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Acts as tierce-agent, the node daemon of a site.
    #[command(disable_help_flag = true)]
    Agent(Rest),
    /// Acts as tierce-arbitrator, the third site's daemon.
    #[command(disable_help_flag = true)]
    Arbitrator(Rest),
    /// Acts as tierce-guard, the node's own dead man.
    #[command(disable_help_flag = true)]
    Guard(Rest),
}

/// Words for a daemon.
#[derive(Clone, Debug, Args)]
pub(crate) struct Rest {
    /// Its own arguments; --help shows them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    pub(crate) args: Vec<OsString>,
}

/// `NAME=VALUE`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("write NAME=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use clap::CommandFactory as _;
    use tierce_tests::fuzz;

    use super::*;
    use crate::failure::Failure;

    /// What the agent recommends to operators, and more.
    const LINES: &[&str] = &[
        "tierce status",
        "tierce status -w",
        "tierce doctor --config /etc/tierce/agent.toml",
        "tierce top",
        "tierce top --once",
        "tierce web --listen 127.0.0.1:9934 --observer /run/rome.sock",
        "tierce sites list",
        "tierce config diff",
        "tierce config check --config /etc/tierce/agent.toml",
        "tierce trace show",
        "tierce report --to /tmp/report.tar.gz",
        "tierce cluster status",
        "tierce cluster push cib.xml --dry-run",
        "tierce cluster standby n1 --node-socket /run/tierce/site.sock",
        "tierce tickets set web",
        "tierce tickets show web",
        "tierce tickets plan web --to rome",
        "tierce tickets grant web --to rome",
        "tierce tickets move web --to rome",
        "tierce tickets resume web",
        "tierce fence confirm rome --note burnt",
        "tierce plan --check",
        "tierce dns test web",
        "tierce dns show --server 192.0.2.53:53 --zone example.net --name web.example.net",
        "tierce route test web --config /etc/tierce/agent.toml",
        "tierce route show",
        "tierce route setup web",
        "tierce cib explain web cib.xml --node n1",
        "tierce drill check --ticket web",
        "tierce drill run plan --site paris",
        "tierce drill run lab --fault cut --fault arbitrator-lost",
        "tierce drill run switch-over --ticket web --to rome --hold 30s --yes",
        "tierce drill run L2 --ticket web",
        "tierce drill run canary --ticket web --resolver 192.0.2.53:53 --errors 9",
        "tierce drill run web-monthly",
        "tierce drill run /etc/tierce/drills/web-monthly.toml --kept /tmp/drills --even-blocked",
        "tierce drill check web-monthly",
        "tierce drill list /etc/tierce/drills",
        "tierce drill schedule",
        "tierce drill due --run",
        "tierce drill report web-monthly",
        "tierce drill report /tmp/drill -o junit",
        "tierce lab up --detach",
        "tierce lab exec paris tierce status",
        "tierce lab exec paris tierce tickets move web --to rome",
        "tierce lab fault delay paris:eth0 20ms",
        "tierce lab graph --file",
    ];

    fn usage(line: &str) -> Failure {
        let words: Vec<&str> = line.split(' ').collect();
        let e = Cli::try_parse_from(&words).expect_err("it was accepted");
        Failure::usage::<Cli>(&e, &words)
    }

    #[test]
    fn the_words_do_not_contradict_each_other() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_that_the_agent_recommends_can_be_read() {
        for line in LINES {
            let read = Cli::try_parse_from(line.split(' '));
            assert!(read.is_ok(), "{line}: {}", read.unwrap_err());
        }
    }

    /// Commands in a page's code blocks, each with its words.
    fn shown(page: &str) -> Vec<Vec<String>> {
        let mut blocks = String::new();
        let mut inside = false;
        for line in page.lines() {
            match line.strip_prefix("```") {
                Some(kind) => inside = !inside && matches!(kind, "" | "sh"),
                None if inside => blocks = blocks + line + "\n",
                None => {}
            }
        }
        let mut commands = Vec::new();
        for line in blocks.replace("\\\n", " ").lines() {
            let words = shlex::split(&line.replace("; ", " ; ")).unwrap_or_default();
            let ends =
                |w: &String| matches!(w.as_str(), ";" | "|" | "&&" | "||" | ">" | ">>" | "<");
            commands.extend(words.split(ends).map(<[String]>::to_vec));
        }
        commands.retain(|words| words.first().is_some_and(|w| w.starts_with("tierce")));
        commands
    }

    #[test]
    fn every_command_that_a_page_shows_can_be_read() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let book = std::fs::read_dir(root.join("docs")).unwrap().map(|e| e.unwrap().path());
        let pages =
            book.chain([root.join("README.md")]).filter(|p| p.extension() == Some("md".as_ref()));
        let mut read = 0;
        for page in pages {
            for words in shown(&std::fs::read_to_string(&page).unwrap()) {
                let daemons = crate::daemons::commands().into_iter();
                let mut programs = daemons.chain([Cli::command()]);
                let Some(program) = programs.find(|p| p.get_name() == words[0]) else { continue };
                if let Err(e) = program.try_get_matches_from(&words) {
                    panic!("{}: {words:?}: {e}", page.display());
                }
                read += 1;
            }
        }
        assert!(read > 60, "{read} commands were found");
    }

    /// Whatever is typed: a command, or an error with its four parts. Words are separated by line
    /// feeds, so that an argument may have spaces in it or be empty.
    #[test]
    fn any_words_are_a_command_or_an_error_with_four_parts() {
        let lines: Vec<Vec<u8>> =
            LINES.iter().map(|line| line.replace(' ', "\n").into_bytes()).collect();
        bolero::check!().for_each(|bytes: &[u8]| {
            for line in fuzz::inputs(&lines, bytes) {
                let words: Vec<&OsStr> =
                    line.split(|b| *b == b'\n').map(OsStr::from_bytes).collect();
                let Err(e) = Cli::try_parse_from(&words) else { continue };
                if e.use_stderr() {
                    let text = Failure::usage::<Cli>(&e, &words).text();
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
    fn a_misspelt_command_is_usage_and_names_the_word_that_was_meant() {
        let f = usage("tierce statsu");
        assert_eq!(f.view.code, crate::codes::USAGE);
        assert!(f.view.error.contains("statsu"), "{f:?}");
        assert!(f.view.safer.contains("'status'"), "{f:?}");
        assert_eq!(f.view.inspect, "tierce --help");
        let f = usage("tierce tickets grnat web");
        assert!(f.view.safer.contains("'grant'"), "{f:?}");
        assert_eq!(f.view.inspect, "tierce tickets --help");
    }

    #[test]
    fn a_misspelt_flag_and_a_missing_argument_are_usage_with_the_way_to_write_it() {
        let f = usage("tierce tickets grant web --too rome");
        assert_eq!(f.view.code, crate::codes::USAGE);
        assert!(f.view.safer.contains("'--to'"), "{f:?}");
        let f = usage("tierce tickets grant web");
        assert!(f.view.error.contains("--to <SITE>"), "{f:?}");
        assert!(f.view.safer.starts_with("tierce tickets grant"), "{f:?}");
        assert_eq!(f.view.inspect, "tierce tickets grant --help");
    }

    #[test]
    fn a_refused_value_names_the_help_of_its_own_command_and_how_it_is_written() {
        for (line, command) in [
            ("tierce config import booth --profile fast", "tierce config import booth"),
            ("tierce ticket move web --to rome --timeout 5", "tierce tickets move"),
            ("tierce pki issue --ca ca --role boss", "tierce pki issue"),
        ] {
            let f = usage(line);
            assert_eq!(f.view.inspect, format!("{command} --help"));
            assert!(f.view.safer.starts_with(&format!("{command} ")), "{f:?}");
        }
    }

    #[test]
    fn a_line_without_a_command_is_usage() {
        let f = usage("tierce tickets");
        assert_eq!(f.view.code, crate::codes::USAGE);
        assert!(!f.view.error.is_empty(), "{f:?}");
    }
}
