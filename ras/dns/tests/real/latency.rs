//! Compares the latency of a prepared update, an unprepared update and nsupdate.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tierce_dns::{DnsTerm, PreparedUpdate};

use super::servers::{NameServerProcess, ServerKind, TSIG_SECRET};
use crate::common::{query_fence, test_deadline};

const SAMPLES_PER_METHOD: u64 = 25;

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// The baseline: an update as a script would send it, without reading the fence first.
fn time_nsupdate(server: &NameServerProcess, term: u64) -> Duration {
    let script = format!(
        "server 127.0.0.1 {}\nzone demo.test\nprereq yxrrset _ticket.www.demo.test TXT\n\
         update delete _ticket.www.demo.test TXT\n\
         update add _ticket.www.demo.test 1 TXT \"v=1 term={term} site=x nonce={:032x}\"\n\
         update delete www.demo.test A\nupdate add www.demo.test 1 A 192.0.2.9\nsend\n",
        server.addr.port(),
        term
    );
    let started_at = Instant::now();
    let mut child = Command::new("nsupdate")
        .args(["-v", "-y", &format!("hmac-sha256:site.:{TSIG_SECRET}")])
        .stdin(Stdio::piped())
        .spawn()
        .expect("nsupdate runs (Debian package bind9-dnsutils)");
    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
    started_at.elapsed()
}

#[tokio::test]
async fn prepared_write_is_faster_than_nsupdate() {
    let Some(server) = NameServerProcess::start(ServerKind::Bind).await else { return };
    let (mut prepared_latency, mut cold_latency, mut script_latency) =
        (Vec::new(), Vec::new(), Vec::new());
    server.signed_update(0, 1).apply(test_deadline()).await.unwrap();
    for term in 2..2 + SAMPLES_PER_METHOD * 3 {
        // A real grant finds the server idle. Back-to-back updates would be unrealistically fast.
        tokio::time::sleep(Duration::from_millis(20)).await;
        match term % 3 {
            0 => {
                let mut prepared = PreparedUpdate::new(server.site_settings(0)).unwrap();
                prepared.connect_and_read_fence(test_deadline()).await.unwrap();
                let started_at = Instant::now();
                let applied = prepared.write(DnsTerm(term), test_deadline()).await.unwrap();
                prepared_latency.push(started_at.elapsed());
                assert_eq!(applied.attempts, 1);
            }
            1 => {
                let started_at = Instant::now();
                server.signed_update(1, term).apply(test_deadline()).await.unwrap();
                cold_latency.push(started_at.elapsed());
            }
            _ => script_latency.push(time_nsupdate(&server, term)),
        }
        assert_eq!(query_fence(server.addr).await.unwrap().term, DnsTerm(term));
    }
    let (prepared_latency, cold_latency, script_latency) =
        (median(prepared_latency), median(cold_latency), median(script_latency));
    println!(
        "medians of {SAMPLES_PER_METHOD}: prepared {prepared_latency:?}, unprepared \
         {cold_latency:?}, nsupdate {script_latency:?}"
    );
    assert!(
        prepared_latency < script_latency,
        "prepared {prepared_latency:?}, nsupdate {script_latency:?}"
    );
}
