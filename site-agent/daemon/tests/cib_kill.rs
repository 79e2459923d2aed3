//! Kills a writer of the CIB store with SIGKILL, and checks that writes are atomic and that no
//! acknowledged write is lost.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_cluster::store::{CibStore, VersionPolicy};

const WRITER_DIR_ENV_VAR: &str = "TIERCE_CIB_KILL_FOLDER";
const KILL_ROUNDS: u64 = 40;

fn read_version_of_intact_cib(store: &CibStore) -> Option<Version> {
    let doc = store.read().unwrap_or_else(|error| panic!("after a kill: {error}"))?;
    // The marker at the end of the CIB repeats the epoch from its start, so a mixture of two writes
    // is detected.
    let version = Version::from_element(doc.root()).expect("it has a version");
    let marker = doc.root().child("configuration").and_then(|part| part.attr("marker"));
    assert_eq!(marker, Some(version.epoch.to_string().as_str()));
    Some(version)
}

/// Prints each epoch after its write has returned, as an acknowledgement to the parent.
fn write_until_killed(dir: &Path) {
    let store = CibStore::open(dir).expect("the store opens");
    let mut epoch = read_version_of_intact_cib(&store).map_or(0, |version| version.epoch);
    let filler = "<!-- the same again and again -->".repeat(300);
    loop {
        epoch += 1;
        let text = format!(
            "<cib admin_epoch='0' epoch='{epoch}' num_updates='0'>{filler}<configuration \
             marker='{epoch}'/><status/></cib>"
        );
        let doc = Document::parse(text).expect("it is well formed");
        store.write(&doc, VersionPolicy::RequireNewer).expect("it is written");
        println!("written {epoch}");
    }
}

#[test]
fn sigkill_leaves_cib_intact_and_loses_no_acknowledged_write() {
    if let Some(dir) = std::env::var_os(WRITER_DIR_ENV_VAR) {
        write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().expect("a folder");
    let mut acknowledged = 0;
    for round in 0..KILL_ROUNDS {
        let name = "cib_kill::sigkill_leaves_cib_intact_and_loses_no_acknowledged_write";
        let mut child = Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", name, "--nocapture"])
            .env(WRITER_DIR_ENV_VAR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the writer starts");
        let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines();
        let parse_epoch =
            |line: &str| line.rsplit_once("written ").and_then(|(_, n)| n.parse().ok());
        // Wait for the first write, then vary the delay to hit different stages of a later one.
        let first = lines.by_ref().map_while(Result::ok).find_map(|line| parse_epoch(&line));
        acknowledged = first.expect("the writer writes");
        std::thread::sleep(Duration::from_micros(round * 977 % 20_000));
        child.kill().expect("it is killed");
        child.wait().expect("it is gone");
        for line in lines.map_while(Result::ok) {
            acknowledged = parse_epoch(&line).unwrap_or(acknowledged);
        }
        let store = CibStore::open(dir.path()).expect("the store opens after a kill");
        let found = read_version_of_intact_cib(&store).expect("there is a CIB").epoch;
        assert!(
            (acknowledged..=acknowledged + 1).contains(&found),
            "acknowledged {acknowledged}, found {found}"
        );
    }
    assert!(acknowledged >= KILL_ROUNDS, "{acknowledged}");
}
