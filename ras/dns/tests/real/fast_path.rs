//! From the grant to the primary's answer: prepared, from nothing, and by nsupdate in the same run.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tierce_dns::{DnsTerm, Prepared};

use super::servers::{Kind, NameServer, SECRET};
use crate::common::{fence_at, soon};

const ROUNDS: u64 = 25;

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// What a script would do, without even reading the fence first.
fn nsupdate(server: &NameServer, term: u64) -> Duration {
    let script = format!(
        "server 127.0.0.1 {}\nzone demo.test\nprereq yxrrset _ticket.www.demo.test TXT\n\
         update delete _ticket.www.demo.test TXT\n\
         update add _ticket.www.demo.test 1 TXT \"v=1 term={term} site=x nonce={:032x}\"\n\
         update delete www.demo.test A\nupdate add www.demo.test 1 A 192.0.2.9\nsend\n",
        server.addr.port(),
        term
    );
    let begun = Instant::now();
    let mut child = Command::new("nsupdate")
        .args(["-v", "-y", &format!("hmac-sha256:site.:{SECRET}")])
        .stdin(Stdio::piped())
        .spawn()
        .expect("nsupdate runs (Debian package bind9-dnsutils)");
    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
    begun.elapsed()
}

#[tokio::test]
async fn a_prepared_write_is_faster_than_nsupdate() {
    let Some(server) = NameServer::start(Kind::Bind).await else { return };
    let (mut ready, mut fresh, mut script) = (Vec::new(), Vec::new(), Vec::new());
    server.claim(0, 1).apply(soon()).await.unwrap();
    for term in 2..2 + ROUNDS * 3 {
        // A grant meets a server at rest; an update right behind another is cheaper.
        tokio::time::sleep(Duration::from_millis(20)).await;
        match term % 3 {
            0 => {
                let mut prepared = Prepared::new(server.settings(0)).unwrap();
                prepared.connect(soon()).await.unwrap();
                let begun = Instant::now();
                let applied = prepared.write(DnsTerm(term), soon()).await.unwrap();
                ready.push(begun.elapsed());
                assert_eq!(applied.attempts, 1);
            }
            1 => {
                let begun = Instant::now();
                server.claim(1, term).apply(soon()).await.unwrap();
                fresh.push(begun.elapsed());
            }
            _ => script.push(nsupdate(&server, term)),
        }
        assert_eq!(fence_at(server.addr).await.unwrap().term, DnsTerm(term));
    }
    let (ready, fresh, script) = (median(ready), median(fresh), median(script));
    println!(
        "medians of {ROUNDS}: prepared {ready:?}, from nothing {fresh:?}, nsupdate {script:?}"
    );
    assert!(ready < script, "prepared {ready:?}, nsupdate {script:?}");
}
