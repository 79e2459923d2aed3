//! A real PostgreSQL follows the ticket between two sites. A client at each site writes all the
//! time, and notes each write that was acknowledged.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_rig::net::Net;
use tierce_rig::tierce::{Cluster, Lease, NAMES, Options};
use tierce_rig::{Proc, may_run, until};
use tierce_wire::control::CopyState::{self, Diverged, Lagging, Primary, Standby, Synchronous};
use tierce_wire::control::Health;

const PARIS: usize = 0;
const ROME: usize = 1;
const METRICS: &str = "127.0.0.1:9931";
const PATIENCE: Duration = Duration::from_secs(40);
/// Goes before each command line. The server listens at an abstract socket of its machine.
const SHELL: &str = "PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -1):$PATH; export PGHOST=@pg; \
                     as='setpriv --reuid postgres --regid postgres --init-groups'; cd /;";
/// The role and its rights are those of docs/postgresql.md.
const CREATE: &str = "$as initdb --no-sync -A trust -D $data >/dev/null &&
    printf \"listen_addresses='*'\\nunix_socket_directories='@pg'\\nshared_buffers=16MB\\n\" \
        >>$data/postgresql.conf &&
    printf 'host postgres,replication tierce all scram-sha-256\\n' >>$data/pg_hba.conf &&
    $as postgres --single -D $data postgres >/dev/null <<END
create table t (id uuid primary key default gen_random_uuid())
create role tierce login replication password 'sesame' in role pg_checkpoint
grant execute on function pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
    pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) to tierce
END";
/// Prints the time, the timeline and the key of each acknowledged write.
const WRITER: &str = "while :; do $as psql -AtXq >>$data.acknowledged 2>/dev/null <<END
insert into t default values returning extract(epoch from clock_timestamp()),
    left(pg_walfile_name(pg_current_wal_lsn()), 8), id \\watch 0.02
END
sleep 0.05; done";

struct Sites {
    writers: Vec<Proc>,
    cluster: Cluster,
    folder: tempfile::TempDir,
}

impl Sites {
    /// Paris has a database and gets the ticket. Rome has an empty folder.
    fn start(settings: &str) -> Option<Self> {
        may_run(&["/usr/bin/psql", "/usr/bin/pg_ctlcluster"]).then_some(())?;
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o777)).unwrap();
        let data = |site: usize| folder.path().join(NAMES[site]).display().to_string();
        let create = format!("{SHELL} $as mkdir -m 700 {}; data={}; {CREATE}", data(1), data(0));
        assert!(Command::new("sh").args(["-c", &create]).status().unwrap().success());
        let more = [PARIS, ROME].map(|site| {
            format!(
                "[[ticket]]\nname = \"db\"\nmode = \"auto\"\none-move-per = \"0s\"\n[ticket.data]\n\
                 driver = \"postgresql\"\n{settings}\nparams = {{ directory = \"{}\" }}\n\
                 sites.{} = \"host={} user=tierce password=sesame\"\n",
                data(site),
                NAMES[1 - site],
                Net::address(1 - site)
            )
        });
        let options = Options::one_ticket("unused", 1);
        let options =
            Options { witnessed: Vec::new(), more, lease: Lease::THREE_SECONDS, ..options };
        let mut sites =
            Self { writers: Vec::new(), cluster: Cluster::start(options).unwrap(), folder };
        let file = std::fs::read_to_string(sites.cluster.file(PARIS)).unwrap();
        std::fs::write(sites.cluster.file(PARIS), format!("metrics = \"{METRICS}\"\n{file}"))
            .unwrap();
        sites.cluster.restart_daemon(PARIS).unwrap();
        sites.wait_for(PARIS, [Standby, CopyState::Empty]);
        sites.must(PARIS, "tickets grant db --to paris");
        sites.write_at(PARIS);
        sites.write_at(ROME);
        Some(sites)
    }

    fn data(&self, site: usize) -> PathBuf {
        self.folder.path().join(NAMES[site])
    }

    fn command(&self, site: usize, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{SHELL} {line}")]).env("data", self.data(site));
        command
    }

    fn sh(&self, site: usize, line: &str) -> String {
        let out = self.cluster.machine(site).run(self.command(site, line)).unwrap();
        String::from_utf8(out.stdout).unwrap()
    }

    fn write_at(&mut self, site: usize) {
        let (writer, log) = (self.command(site, WRITER), self.folder.path().join("writer.log"));
        self.writers.push(self.cluster.machine(site).start("writer", writer, &log).unwrap());
    }

    fn power_on(&mut self, site: usize) {
        self.cluster.power_on(site).unwrap();
        self.write_at(site);
    }

    /// Types a command. Returns whether it has succeeded, and all that it has printed.
    fn tierce(&self, site: usize, words: &str) -> (bool, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.arg("--socket").arg(self.cluster.socket(site)).arg("--yes").args(words.split(' '));
        let out = command.output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    }

    fn must(&self, site: usize, words: &str) -> String {
        let (done, said) = self.tierce(site, words);
        assert!(done, "{words}: {said}\n{}", self.story(site));
        said
    }

    fn story(&self, site: usize) -> String {
        let logs = self.sh(2, &format!("tail -n 15 {}/*.log", self.folder.path().display()));
        let history = self.tierce(site, "tickets show db --history").1;
        format!("{}\n{history}\n{logs}\n{}", self.tierce(site, "status").1, self.cluster.tails())
    }

    fn wait<T>(&self, site: usize, what: &str, look: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        let found = until(PATIENCE, look).unwrap_or_else(|| panic!("{what}\n{}", self.story(site)));
        println!("{:.2} s: {what}", begun.elapsed().as_secs_f64());
        found
    }

    fn wait_for(&self, site: usize, states: [CopyState; 2]) {
        self.wait(site, &format!("the copies are {states:?}"), || {
            std::thread::sleep(Duration::from_millis(50));
            let status = self.cluster.status(site)?;
            let now = status.tickets.first()?.copies.iter().map(|copy| copy.state);
            let healthy = states.contains(&Primary)
                && states.iter().any(|state| [Standby, Synchronous].contains(state));
            (now.eq(states) && (!healthy || status.verdict == Health::Ok)).then_some(())
        });
    }

    fn wait_for_status(&self, site: usize, words: &str) -> String {
        self.wait(site, words, || {
            std::thread::sleep(Duration::from_millis(100));
            Some(self.tierce(site, "status").1).filter(|said| said.contains(words))
        })
    }

    /// The acknowledged writes of one site, as time, timeline and key.
    fn acknowledged(&self, site: usize) -> Vec<[String; 3]> {
        let text = std::fs::read_to_string(self.data(site).with_extension("acknowledged"));
        let fields = |line: &str| line.split('|').map(str::to_owned).collect::<Vec<_>>().try_into();
        let all: Vec<[String; 3]> =
            text.unwrap_or_default().lines().filter_map(|line| fields(line).ok()).collect();
        all.into_iter().filter(|[.., key]| key.len() == 36).collect()
    }

    fn wait_for_writes(&self, site: usize) {
        let before = self.acknowledged(site).len();
        let what = format!("{} acknowledges writes", NAMES[site]);
        self.wait(site, &what, || (self.acknowledged(site).len() > before + 5).then_some(()));
    }

    /// The acknowledged writes that the primary at this site lacks. It also checks that no copy
    /// accepted a write after a later primary had.
    fn lost(&self, primary: usize) -> usize {
        let mut all = [self.acknowledged(PARIS), self.acknowledged(ROME)].concat();
        all.sort();
        assert!(all.is_sorted_by_key(|[_, timeline, _]| timeline), "two copies accepted writes");
        let has = self.sh(primary, "$as psql -AtXc 'select id from t'");
        let has: BTreeSet<&str> = has.lines().collect();
        all.iter().filter(|[.., key]| !has.contains(key.as_str())).count()
    }

    /// Drops the replication between the sites, and nothing else.
    fn cut_replication(&self) {
        let rule = "add chain ip cut in { type filter hook input priority 0; }; \
                    add rule ip cut in tcp dport 5432 drop; add rule ip cut in tcp sport 5432 drop";
        self.sh(ROME, &format!("nft 'add table ip cut; {rule}'"));
    }

    fn heal_replication(&self) {
        self.sh(ROME, "nft delete table ip cut");
    }
}

#[test]
fn a_synchronous_database_loses_nothing_and_heals_by_itself() {
    let Some(mut s) = Sites::start("max-loss = \"0\"\nrejoin = \"rewind\"") else { return };
    s.wait_for(PARIS, [Primary, Synchronous]);
    let scraped = s.sh(PARIS, &format!("curl -s --noproxy '*' {METRICS}/metrics"));
    assert!(scraped.contains(r#"copy="rome",state="synchronous"} 1"#), "{scraped}");
    let loss = r#"tierce_copy_loss_bytes{tenant="rig",site="paris",ticket="db",copy="rome"} 0"#;
    assert!(scraped.contains(loss), "{scraped}");
    assert!(s.must(PARIS, "tickets move db --to rome --plan").contains("would lose nothing"));
    println!("{}", s.must(PARIS, "tickets move db --to rome"));
    s.wait_for(PARIS, [Synchronous, Primary]);

    s.sh(PARIS, "$as psql -Xqc 'select pg_wal_replay_pause()'");
    s.wait_for_status(ROME, "replay is paused");
    s.cluster.power_off(ROME);
    s.wait_for_writes(PARIS);
    assert_eq!(s.lost(PARIS), 0);
    // D3: the old primary starts before its agent does.
    s.sh(2, "$as test -e $(dirname $data)/rome/standby.signal");
    s.power_on(ROME);
    s.wait_for(PARIS, [Primary, Synchronous]);

    // The primary is cut off, and its client goes on writing.
    s.cluster.net().isolate(PARIS);
    s.wait_for_writes(ROME);
    s.cluster.net().rejoin(PARIS);
    s.wait_for(ROME, [Synchronous, Primary]);

    // Only the guard can end the writes of a site whose agent is frozen.
    s.cluster.freeze_daemon(ROME, true).unwrap();
    s.wait_for_writes(PARIS);
    s.cluster.freeze_daemon(ROME, false).unwrap();
    s.wait_for(PARIS, [Primary, Synchronous]);
    assert_eq!(s.lost(PARIS), 0);
    assert!(s.must(PARIS, "tickets show db --history").contains("is saved in"));
}

#[test]
fn a_copy_that_is_too_far_behind_takes_over_only_by_an_operators_word() {
    let Some(mut s) = Sites::start("max-loss = \"1MiB\"") else { return };
    s.wait_for(PARIS, [Primary, Standby]);

    // Rome's first checkpoint has so much to write that the power fails before its end.
    s.sh(PARIS, "$as psql -Xqc 'create table dirty as select generate_series(1, 15000)'");
    s.must(PARIS, "tickets move db --to rome");
    s.wait_for(ROME, [Standby, Primary]);
    s.cut_replication();
    s.sh(ROME, "$as psql -Xqc 'create table big as select generate_series(1, 50000)'");
    s.wait_for(ROME, [Lagging, Primary]);
    s.wait_for_writes(ROME);
    s.cluster.power_off(ROME);
    let status = s.wait_for_status(PARIS, "--accept-loss");
    assert!(!s.tierce(PARIS, "tickets grant db --to paris").0);
    assert!(!s.tierce(PARIS, "tickets grant db --to paris --accept-loss 1MiB").0);
    let advice = status.lines().find_map(|line| line.split_once(": tierce tickets grant")).unwrap();
    s.must(PARIS, &format!("tickets grant{}", advice.1));
    assert!(!s.must(PARIS, "tickets show db --history").contains("by itself"));
    s.wait_for_writes(PARIS);
    let lost = s.lost(PARIS);
    assert!(lost > 5, "{lost}");

    // D7, D8: the old primary is left alone until somebody decides.
    s.power_on(ROME);
    s.heal_replication();
    s.wait_for(PARIS, [Primary, Diverged]);
    s.wait_for_status(PARIS, "at rome: tierce tickets resume db --rejoin rewind");
    assert!(!s.tierce(PARIS, "tickets move db --to rome").0);
    let said = s.must(ROME, "tickets resume db --rejoin rewind");
    let saved = said.split(" with ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
    assert!(saved.parse::<usize>().unwrap() >= lost, "{lost} were lost: {said}");
    s.wait_for(PARIS, [Primary, Standby]);

    // D3: somebody promotes the standby by hand.
    let before = s.acknowledged(ROME).len();
    s.sh(ROME, "$as psql -Xqc 'select pg_promote(false)'");
    s.wait_for_status(PARIS, "writes that the ledger does not know");
    assert_eq!(s.acknowledged(ROME).len(), before);
    assert!(s.must(ROME, "tickets resume db --rejoin reseed").contains("is saved in"));
    s.wait_for(PARIS, [Primary, Standby]);

    // The next timeline skips the one that was made by hand, and the standby follows it.
    s.must(PARIS, "tickets move db --to rome");
    s.wait_for(PARIS, [Standby, Primary]);
}
