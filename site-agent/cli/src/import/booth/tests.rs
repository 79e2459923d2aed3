use std::time::Duration;

use clap::Parser as _;
use tierce_config::Level;
use tierce_tests::fuzz;

use super::super::Made;
use super::file::{File, Wrong};
use super::{BoothArgs, make};
use crate::args::{Cli, Command};
use crate::config::ConfigCommand;
use crate::import::{ImportCommand, export};

/// A file as people have it, with all that booth knows.
const FULL: &str = r#"# Geo cluster of the shop.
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

fn args(line: &str) -> BoothArgs {
    let line = format!("tierce config import booth {line}");
    match Cli::try_parse_from(line.split(' ')).unwrap().command {
        Command::Config(ConfigCommand::Import(ImportCommand::Booth(args))) => args,
        other => panic!("{other:?}"),
    }
}

fn imported(text: &str, line: &str) -> Made {
    make(text, &args(line)).unwrap_or_else(|e| panic!("{e:?}"))
}

fn said(made: &Made, line: usize) -> (&str, Level) {
    let found = made.findings.iter().find(|f| f.line == Some(line)).expect("a finding");
    (&found.what, found.level)
}

#[test]
fn a_whole_file_becomes_ours_without_comments_on_keys_that_are_gone() {
    let made = imported(FULL, "/etc/booth/booth.conf --site paris --name 10.0.0.2=rome");
    insta::assert_snapshot!(made.text, @r#"
    tenant = "booth"
    site = "paris"
    data = "/var/lib/tierce"
    # Here `tierce init` makes the authority, which renews all certificates.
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
    assert!(made.findings.iter().any(|f| f.what.contains("comments are not copied")));
    let rome = imported(FULL, "booth.conf --site 10.0.0.2").text;
    assert!(!rome.contains("\nca ="), "one site has the authority: {rome}");
}

#[test]
fn a_cut_that_stops_sooner_than_with_booth_is_a_warning() {
    let warned = |expire: &str, profile: &str| {
        let text = format!(
            "site=10.0.0.1\nsite=10.0.0.2\narbitrator=10.0.0.3\nticket=a\nexpire={expire}\n\
             timeout=1\nretries=3\n"
        );
        let made = imported(&text, &format!("b.conf --site site-1 --profile {profile}"));
        let warned =
            made.findings.iter().any(|f| f.key == "longest cut" && f.level == Level::Warning);
        let [ticket] = &made.tickets[..] else { panic!("{made:?}") };
        assert_eq!(warned, ticket.after.cut < ticket.before.cut, "{made:?}");
        warned
    };
    assert!(warned("600", "cautious"));
    assert!(!warned("10", "cautious"));
    let manual = imported(FULL, "booth.conf --site paris");
    let said = manual.findings.iter().find(|f| f.key == "longest cut").unwrap();
    assert!(said.what.contains("db/1"), "with booth it never expires: {said:?}");
}

#[test]
fn every_key_has_a_finding_and_what_is_lost_is_a_warning() {
    let made = imported(FULL, "booth.conf --site 10.0.0.1");
    let keys = FULL.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#'));
    let found = made.findings.iter().filter(|f| f.line.is_some()).count();
    assert_eq!(found, keys.count());
    assert!(made.findings.iter().all(|f| !f.what.is_empty()));
    let line = |word: &str| 1 + FULL.lines().position(|l| l.contains(word)).expect(word);
    for (word, level, what) in [
        ("9929", Level::Info, "listens on 9930"),
        ("authfile", Level::Info, "tierce pki init"),
        ("maxtimeskew", Level::Info, "wall clock"),
        ("arbitrator=", Level::Info, "--name 10.0.0.3=NAME"),
        ("after = 60", Level::Warning, "booth ignores it in __defaults__"),
        ("expire = 114", Level::Info, "profile cautious"),
        ("after = 20", Level::Info, "stop-budget = \"20s\""),
        ("weights", Level::Info, r#"prefer = ["site-2", "paris"]"#),
        ("handler", Level::Info, "[[ticket.gate]]"),
        ("replica", Level::Info, "tierce sites set SITE --attribute replica=yes --ticket web"),
        ("broken", Level::Warning, "may get the ticket"),
        ("after = 90", Level::Warning, "is more than the profile"),
        ("MANUAL", Level::Warning, "never expires"),
    ] {
        let (said, at) = said(&made, line(word));
        assert!(at == level && said.contains(what), "{word}: {at}: {said}");
    }
}

#[test]
fn the_profile_is_the_most_cautious_one_that_is_not_slower_than_booth() {
    let with = |expire: &str, more: &str| {
        let text = format!(
            "site=10.0.0.1\nsite=10.0.0.2\narbitrator=10.0.0.3\nticket=a\nexpire={expire}\n\
             retries=3\n{more}\n"
        );
        let made = imported(&text, "b.conf --site site-1");
        let profile = made.text.lines().find(|l| l.starts_with("profile")).unwrap().to_owned();
        let slower = made.findings.iter().any(|f| f.key == "profile" && f.level == Level::Warning);
        (profile, slower, made)
    };
    for (expire, timeout, profile, slower) in [
        ("600", "timeout=5", "cautious", false),
        ("60", "timeout=5", "cautious", false),
        ("57", "timeout=5", "wan", false),
        ("10", "timeout=1", "lan", false),
        ("2", "timeout=200ms", "metro-fast", false),
        ("500ms", "timeout=50ms", "metro-fast", true),
    ] {
        let (found, said, made) = with(expire, timeout);
        assert_eq!((found, said), (format!("profile = \"{profile}\""), slower), "{expire}");
        let [ticket] = &made.tickets[..] else { panic!("{made:?}") };
        assert_eq!(slower, ticket.after.takeover > ticket.before.takeover);
    }
    let (_, _, made) = with("600", "timeout=5\nacquire-after=60");
    let before = made.tickets[0].before;
    assert_eq!(before.takeover, Some(Duration::from_secs(600 + 60 + 1 + 5)));
    assert_eq!(before.cut, Some(Duration::from_secs(600 - 300 - 5)));
}

#[test]
fn without_a_site_or_with_a_wrong_name_the_choices_are_listed() {
    for (line, word, choice) in [
        ("b.conf", "--site is missing", "paris (10.0.0.1), site-2 (10.0.0.2)"),
        ("b.conf --site lyon", "lyon is no member", "paris (10.0.0.1)"),
        ("b.conf --site 10.0.0.3", "is an arbitrator", "tierce-arbitrator"),
        (
            "b.conf --site paris --name 10.0.0.9=a",
            "no member has the address",
            "10.0.0.1, 10.0.0.2",
        ),
        ("b.conf --site paris --name 10.0.0.2=Rome", "refused", "a-z"),
    ] {
        let e = make(FULL, &args(line)).expect_err(line).view;
        assert!(e.error.contains(word) && e.safer.contains(choice), "{line}: {e:?}");
    }
}

#[test]
fn what_booth_refuses_is_refused_with_its_line_and_the_word_that_was_meant() {
    for (text, line, what) in [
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
        let Wrong { line: at, what: said, next } = File::read(text).expect_err(text);
        assert!(at == line && next.contains(what), "{text:?}: {at}: {said}; {next}");
    }
}

/// What Red Hat's booth has, what the manual shows, and what people write beside a value.
#[test]
fn files_of_other_systems_are_read_as_their_booth_reads_them() {
    let text = "port = 9929   # opened in the firewall
authfile = /etc/booth/booth.key
enable-authfile = yes
site = '192.0.2.1'  # the\u{a0}first
site = ::ffff:198.51.100.1
ticket = web\n";
    let made = imported(text, "b.conf --site 192.0.2.1");
    assert!(made.text.contains("0.0.0.0:9930") && made.text.contains("[\"198.51.100.1:9930\"]"));
    assert_eq!(said(&made, 3).1, Level::Info);
    let two = made.findings.iter().find(|f| f.key == "arbitrator").expect("it is said");
    assert!(two.level == Level::Warning && two.what.contains("third place"), "{two:?}");
}

#[test]
fn manual_tickets_of_two_sites_outlive_a_cut_unless_their_cluster_has_automatic_ones() {
    let pair = "site = 192.0.2.1\nsite = 192.0.2.2\nticket = nfs\nmode = manual\n";
    for (more, manager, frozen) in [
        ("", "pacemaker", true),
        ("ticket = web\n", "none", true),
        ("ticket = web\n", "tierce", false),
    ] {
        let words = format!("b.conf --site 192.0.2.1 --manager {manager}");
        let made = imported(&format!("{pair}{more}"), &words);
        assert_eq!(made.text.contains("loss-policy = \"freeze\""), frozen, "{}", made.text);
        assert_eq!(made.tickets[0].after.cut.is_none(), frozen);
        assert!(made.tickets.iter().all(|t| t.after.takeover.is_none()));
        assert!(made.findings.iter().any(|f| f.what.contains("--force")));
    }
}

#[test]
fn a_file_goes_to_booth_and_comes_back_the_same_with_every_profile() {
    for profile in ["metro-fast", "lan", "wan", "cautious"] {
        let first =
            imported(FULL, &format!("/etc/booth/booth.conf --site paris --profile {profile}"));
        let (booth, left_out) = export::of_text(&first.text).unwrap();
        assert!(!left_out, "{booth}");
        let second = imported(&booth, "/tmp/x.conf --site paris");
        assert_eq!(first.text, second.text, "by way of\n{booth}");
    }
}

/// Whatever somebody saved as booth.conf: an error with its line, or a sound file that comes back
/// the same from booth's format.
#[test]
fn any_text_is_an_error_or_a_file_that_goes_there_and_back() {
    let files = [FULL.as_bytes().to_vec()];
    bolero::check!().for_each(|bytes: &[u8]| {
        for text in fuzz::inputs(&files, bytes) {
            let text = String::from_utf8_lossy(&text);
            let Ok(file) = File::read(&text) else { continue };
            let Some(site) = file.entries.iter().find(|e| e.key == "site") else { continue };
            let mut args = args("/etc/booth/booth.conf");
            args.site = Some(site.value.clone());
            let Ok(first) = make(&text, &args) else { continue };
            let Ok((booth, false)) = export::of_text(&first.text) else { continue };
            let second = make(&booth, &args).unwrap_or_else(|e| panic!("{booth}\n{e:?}"));
            assert_eq!(first.text, second.text, "by way of\n{booth}");
        }
    });
}
