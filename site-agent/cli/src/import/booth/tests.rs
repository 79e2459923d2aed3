use std::time::Duration;

use clap::Parser as _;
use tierce_config::DiagnosticLevel;
use tierce_tests::fuzz;

use super::super::Conversion;
use super::parser::{BoothConf, BoothParseError};
use super::{BoothArgs, convert_booth_conf};
use crate::args::{Cli, Command};
use crate::config::ConfigCommand;
use crate::import::{ImportCommand, export};

/// A realistic file with comments, defaults and most of booth's keys.
const FULL_BOOTH_CONF: &str = r#"# Geo cluster of the shop.
# Ask ops before you change it.

# the same on all machines
transport = UDP
port = 9929
authfile = /etc/booth/authkey
maxtimeskew = 600
site-user = "hacluster"
debug = 0

# Paris, hall 3
site = "10.0.0.1"   # paris
site = "10.0.0.2"   # Rome, near the river
arbitrator="10.0.0.3"

# tuned in 2021
ticket = "__defaults__"
  expire = 120
  timeout = 5
  acquire-after = 60

# the web shop
ticket = "web"
  # two minutes were too long
  expire = 114
  # databases stop slowly
  acquire-after = 20
  weights = 1,3
  before-acquire-handler = /usr/share/booth/service-runnable web
  attr-prereq = auto replica eq yes
  attr-prereq = auto broken ne yes
ticket="db/1"
  acquire-after = 90
  mode = MANUAL
# the end
"#;

fn parse_args(line: &str) -> BoothArgs {
    let line = format!("tierce config import booth {line}");
    match Cli::try_parse_from(line.split(' ')).unwrap().command {
        Command::Config(ConfigCommand::Import(ImportCommand::Booth(args))) => args,
        other => panic!("{other:?}"),
    }
}

fn import_conf(text: &str, line: &str) -> Conversion {
    convert_booth_conf(text, &parse_args(line)).unwrap_or_else(|e| panic!("{e:?}"))
}

fn note_at_line(conversion: &Conversion, line: usize) -> (&str, DiagnosticLevel) {
    let found = conversion.notes.iter().find(|f| f.line == Some(line)).expect("a finding");
    (&found.message, found.level)
}

#[test]
fn full_config_converts_and_drops_old_comments() {
    let conversion =
        import_conf(FULL_BOOTH_CONF, "/etc/booth/booth.conf --site paris --name 10.0.0.2=rome");
    insta::assert_snapshot!(conversion.generated_text, @r#"
    tenant = "booth"
    site = "paris"
    data = "/var/lib/tierce"
    # Here `tierce init` creates the authority, which renews all certificates.
    ca = "/etc/tierce/ca"
    listen = "0.0.0.0:9930"
    profile = "cautious"

    [cluster]
    manager = "pacemaker"

    [guard]
    last-resort = "sysrq"

    [[member]]
    name = "paris"
    role = "site"
    addresses = ["10.0.0.1:9930"]

    [[member]]
    name = "rome"
    role = "site"
    addresses = ["10.0.0.2:9930"]

    [[member]]
    name = "arbitrator-1"
    role = "arbitrator"
    addresses = ["10.0.0.3:9930"]

    [[ticket]]
    name = "web"
    mode = "auto"
    # booth moves a ticket whenever it is lost; without this line, once an hour at the most.
    one-move-per = "0s"
    stop-budget = "20s"
    require = { replica = "yes" }

    [[ticket.gate]]
    handler = ["/usr/share/booth/service-runnable", "web"]

    [[ticket]]
    name = "db/1"
    mode = "manual"
    "#);
    assert!(conversion.notes.iter().any(|f| f.message.contains("comments are not copied")));
    let rome = import_conf(FULL_BOOTH_CONF, "booth.conf --site 10.0.0.2").generated_text;
    assert!(!rome.contains("\nca ="), "one site has the authority: {rome}");
}

#[test]
fn reduced_partition_tolerance_warns() {
    let warned = |expire: &str, profile: &str| {
        let text = format!(
            "site=10.0.0.1\nsite=10.0.0.2\narbitrator=10.0.0.3\nticket=a\nexpire={expire}\n\
             timeout=1\nretries=3\n"
        );
        let conversion = import_conf(&text, &format!("b.conf --site site-1 --profile {profile}"));
        let warned = conversion
            .notes
            .iter()
            .any(|f| f.key == "longest cut" && f.level == DiagnosticLevel::Warning);
        let [ticket] = &conversion.failover_comparisons[..] else { panic!("{conversion:?}") };
        assert_eq!(
            warned,
            ticket.after.tolerated_partition < ticket.before.tolerated_partition,
            "{conversion:?}"
        );
        warned
    };
    assert!(warned("600", "cautious"));
    assert!(!warned("10", "cautious"));
    let manual = import_conf(FULL_BOOTH_CONF, "booth.conf --site paris");
    let note = manual.notes.iter().find(|f| f.key == "longest cut").unwrap();
    assert!(note.message.contains("db/1"), "with booth it never expires: {note:?}");
}

#[test]
fn every_key_gets_a_note_and_lost_settings_warn() {
    let conversion = import_conf(FULL_BOOTH_CONF, "booth.conf --site 10.0.0.1");
    let keys =
        FULL_BOOTH_CONF.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#'));
    let found = conversion.notes.iter().filter(|f| f.line.is_some()).count();
    assert_eq!(found, keys.count());
    assert!(conversion.notes.iter().all(|f| !f.message.is_empty()));
    let line =
        |needle: &str| 1 + FULL_BOOTH_CONF.lines().position(|l| l.contains(needle)).expect(needle);
    for (needle, level, expected) in [
        ("9929", DiagnosticLevel::Info, "listens on 9930"),
        ("authfile", DiagnosticLevel::Info, "tierce pki init"),
        ("maxtimeskew", DiagnosticLevel::Info, "wall clock"),
        ("arbitrator=", DiagnosticLevel::Info, "--name 10.0.0.3=NAME"),
        ("after = 60", DiagnosticLevel::Warning, "booth ignores it in __defaults__"),
        ("expire = 114", DiagnosticLevel::Info, "profile cautious"),
        ("after = 20", DiagnosticLevel::Info, "stop-budget = \"20s\""),
        ("weights", DiagnosticLevel::Info, r#"prefer = ["site-2", "paris"]"#),
        ("handler", DiagnosticLevel::Info, "[[ticket.gate]]"),
        (
            "replica",
            DiagnosticLevel::Info,
            "tierce sites set SITE --attribute replica=yes --ticket web",
        ),
        ("broken", DiagnosticLevel::Warning, "may get the ticket"),
        ("after = 90", DiagnosticLevel::Warning, "is more than the profile"),
        ("MANUAL", DiagnosticLevel::Warning, "never expires"),
    ] {
        let (message, actual_level) = note_at_line(&conversion, line(needle));
        assert!(
            actual_level == level && message.contains(expected),
            "{needle}: {actual_level}: {message}"
        );
    }
}

#[test]
fn default_profile_is_most_cautious_not_slower_than_booth() {
    let import_with = |expire: &str, extra_lines: &str| {
        let text = format!(
            "site=10.0.0.1\nsite=10.0.0.2\narbitrator=10.0.0.3\nticket=a\nexpire={expire}\n\
             retries=3\n{extra_lines}\n"
        );
        let conversion = import_conf(&text, "b.conf --site site-1");
        let profile = conversion
            .generated_text
            .lines()
            .find(|l| l.starts_with("profile"))
            .unwrap()
            .to_owned();
        let slower = conversion
            .notes
            .iter()
            .any(|f| f.key == "profile" && f.level == DiagnosticLevel::Warning);
        (profile, slower, conversion)
    };
    for (expire, timeout, profile, slower) in [
        ("600", "timeout=5", "cautious", false),
        ("60", "timeout=5", "cautious", false),
        ("57", "timeout=5", "wan", false),
        ("10", "timeout=1", "lan", false),
        ("2", "timeout=200ms", "metro-fast", false),
        ("500ms", "timeout=50ms", "metro-fast", true),
    ] {
        let (found, warned, conversion) = import_with(expire, timeout);
        assert_eq!((found, warned), (format!("profile = \"{profile}\""), slower), "{expire}");
        let [ticket] = &conversion.failover_comparisons[..] else { panic!("{conversion:?}") };
        assert_eq!(slower, ticket.after.worst_takeover > ticket.before.worst_takeover);
    }
    let (_, _, conversion) = import_with("600", "timeout=5\nacquire-after=60");
    let before = conversion.failover_comparisons[0].before;
    assert_eq!(before.worst_takeover, Some(Duration::from_secs(600 + 60 + 1 + 5)));
    assert_eq!(before.tolerated_partition, Some(Duration::from_secs(600 - 300 - 5)));
}

#[test]
fn invalid_site_or_name_option_lists_choices() {
    for (line, needle, choice) in [
        ("b.conf", "--site is missing", "paris (10.0.0.1), site-2 (10.0.0.2)"),
        ("b.conf --site lyon", "lyon is not a member", "paris (10.0.0.1)"),
        ("b.conf --site 10.0.0.3", "is an arbitrator", "tierce-arbitrator"),
        (
            "b.conf --site paris --name 10.0.0.9=a",
            "no member has the address",
            "10.0.0.1, 10.0.0.2",
        ),
        ("b.conf --site paris --name 10.0.0.2=Rome", "refused", "a-z"),
    ] {
        let e = convert_booth_conf(FULL_BOOTH_CONF, &parse_args(line)).expect_err(line).view;
        assert!(e.error.contains(needle) && e.safer_alternative.contains(choice), "{line}: {e:?}");
    }
}

#[test]
fn parse_errors_report_line_and_hint() {
    for (text, line, expected) in [
        ("sites=10.0.0.1\n", 1, "did you mean `site`"),
        ("\n# x\nticket=a\nexpires=600\n", 4, "did you mean `expire`"),
        ("ticket=a\nexpire=600 # ten minutes\n", 2, "needs quotes"),
        ("expire=600\n", 1, "below a ticket"),
        ("\nticket=a\nexpire=100\nticket=b\n", 2, "raise expire above 110, or lower timeout"),
        ("ticket=a\nretries=5\nrenewal-freq=30\n", 1, "raise renewal-freq above 30"),
        ("ticket=\"a;120\"\n", 1, "expire = 120 below it"),
        ("\u{feff}site=10.0.0.1\n", 1, "write nothing"),
        ("ticket=a\nexpire\u{a0}=\u{a0}600\n", 2, "write a blank"),
        ("site=\u{201c}10.0.0.1\u{201d}\n", 1, "write \" in its place"),
        ("port=x\n", 1, "write a number"),
        ("ticket=\"a\n", 1, "end the value with"),
    ] {
        let BoothParseError { line: error_line, message, hint } =
            BoothConf::parse(text).expect_err(text);
        assert!(
            error_line == line && hint.contains(expected),
            "{text:?}: {error_line}: {message}; {hint}"
        );
    }
}

/// Covers Red Hat's `enable-authfile` key, the IPv4-mapped addresses from booth's manual, and
/// trailing comments.
#[test]
fn vendor_syntax_variants_are_accepted() {
    let text = "port = 9929   # opened in the firewall
authfile = /etc/booth/booth.key
enable-authfile = yes
site = '192.0.2.1'  # the\u{a0}first
site = ::ffff:198.51.100.1
ticket = web\n";
    let conversion = import_conf(text, "b.conf --site 192.0.2.1");
    assert!(
        conversion.generated_text.contains("0.0.0.0:9930")
            && conversion.generated_text.contains("[\"198.51.100.1:9930\"]")
    );
    assert_eq!(note_at_line(&conversion, 3).1, DiagnosticLevel::Info);
    let note = conversion
        .notes
        .iter()
        .find(|f| f.key == "arbitrator")
        .expect("a note about the missing arbitrator");
    assert!(
        note.level == DiagnosticLevel::Warning && note.message.contains("third place"),
        "{note:?}"
    );
}

#[test]
fn two_site_manual_tickets_freeze_unless_cluster_has_auto_tickets() {
    let pair = "site = 192.0.2.1\nsite = 192.0.2.2\nticket = nfs\nmode = manual\n";
    for (extra_lines, manager, frozen) in [
        ("", "pacemaker", true),
        ("ticket = web\n", "none", true),
        ("ticket = web\n", "tierce", false),
    ] {
        let command_line = format!("b.conf --site 192.0.2.1 --manager {manager}");
        let conversion = import_conf(&format!("{pair}{extra_lines}"), &command_line);
        assert_eq!(
            conversion.generated_text.contains("loss-policy = \"freeze\""),
            frozen,
            "{}",
            conversion.generated_text
        );
        assert_eq!(conversion.failover_comparisons[0].after.tolerated_partition.is_none(), frozen);
        assert!(conversion.failover_comparisons.iter().all(|t| t.after.worst_takeover.is_none()));
        assert!(conversion.notes.iter().any(|f| f.message.contains("--force")));
    }
}

#[test]
fn export_and_import_round_trip_for_every_profile() {
    for profile in ["metro-fast", "lan", "wan", "cautious"] {
        let first = import_conf(
            FULL_BOOTH_CONF,
            &format!("/etc/booth/booth.conf --site paris --profile {profile}"),
        );
        let (booth, left_out) = export::export_agent_toml_text(&first.generated_text).unwrap();
        assert!(!left_out, "{booth}");
        let second = import_conf(&booth, "/tmp/x.conf --site paris");
        assert_eq!(first.generated_text, second.generated_text, "by way of\n{booth}");
    }
}

/// Any input is either rejected, or yields a valid file that survives export and re-import.
#[test]
fn fuzzed_input_is_rejected_or_round_trips() {
    let files = [FULL_BOOTH_CONF.as_bytes().to_vec()];
    bolero::check!().for_each(|bytes: &[u8]| {
        for text in fuzz::raw_and_mutated(&files, bytes) {
            let text = String::from_utf8_lossy(&text);
            let Ok(file) = BoothConf::parse(&text) else { continue };
            let Some(site) = file.entries.iter().find(|e| e.key == "site") else { continue };
            let mut args = parse_args("/etc/booth/booth.conf");
            args.site = Some(site.value.clone());
            let Ok(first) = convert_booth_conf(&text, &args) else { continue };
            let Ok((booth, false)) = export::export_agent_toml_text(&first.generated_text) else {
                continue;
            };
            let second =
                convert_booth_conf(&booth, &args).unwrap_or_else(|e| panic!("{booth}\n{e:?}"));
            assert_eq!(first.generated_text, second.generated_text, "by way of\n{booth}");
        }
    });
}
