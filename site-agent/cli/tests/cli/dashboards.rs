//! `tierce top` on a real terminal and `tierce web` in a real browser, with real agents.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::tempdir;
use tierce_api::control::Role;
use tierce_api::control::{
    DecisionView, Health, HolderChange, MemberView, ResourceState, ResourceView, StatusView,
    TicketState, TicketView,
};
use tierce_remedy::remedy;
use tierce_tests::skip::has_programs;
use tierce_tests::wait::{Wait, ok_if, wait_for};

use super::browser::{Browser, spawn_fake_agent};
use super::loopback::{LoopbackCluster, path_str, retry_until_success};
use super::support::{run_tierce, run_tierce_at};

/// The limit for the first paint of a page with a thousand tickets, as the browser measures it. It
/// is far above the target of 300 ms (docs/reference/specification.md), because other tests and
/// builds share the test machine.
const MAX_FIRST_PAINT_MS: f64 = 2_000.0;

/// A `tierce web` process, killed on drop.
pub(super) struct WebServer {
    child: Child,
    pub(super) url: String,
}

impl WebServer {
    pub(super) fn start(socket: &Path, args: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_tierce"))
            .args(["--socket", path_str(socket), "web"])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut url = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut url).unwrap();
        assert!(url.starts_with("http://127.0.0.1:"), "{url}");
        Self { child, url: url.trim().to_owned() }
    }

    fn port(&self) -> &str {
        self.url.rsplit(':').next().unwrap().trim_end_matches('/')
    }

    /// Sends SIGTERM, and asserts a clean exit within 5 seconds, even with viewers connected.
    fn terminate(mut self) {
        kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM).unwrap();
        wait_for("the process exits", Duration::from_secs(5), || self.child.try_wait().unwrap());
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the status code, the `Content-Security-Policy` header, and the body.
fn http_get(url: &str, host: Option<&str>) -> (u16, String, String) {
    let agent: ureq::Agent =
        ureq::Agent::config_builder().http_status_as_error(false).build().into();
    let mut request = agent.get(url);
    if let Some(host) = host {
        request = request.header("host", host);
    }
    let mut response = request.call().unwrap();
    let policy =
        response.headers().get("content-security-policy").map(|p| p.to_str().unwrap().to_owned());
    let body = response.body_mut().with_config().limit(64 << 20).read_to_string().unwrap();
    (response.status().as_u16(), policy.unwrap_or_default(), body)
}

const TICKETS_CONFIG: &str = "[[ticket]]\nname = \"web\"\nmode = \"manual\"\nstop-budget \
     = \"300ms\"\n\
                       [[ticket]]\nname = \"db\"\nmode = \"manual\"\nstop-budget = \"300ms\"\n\
                       [[ticket]]\nname = \"mail\"\nmode = \"manual\"\nstop-budget = \"300ms\"\n";

/// Paris holds web and db, and rome holds mail.
fn start_cluster() -> LoopbackCluster {
    let cluster = LoopbackCluster::start(TICKETS_CONFIG, |_| ());
    for (ticket, site) in [("web", "paris"), ("db", "paris"), ("mail", "rome")] {
        retry_until_success(ticket, || {
            run_tierce_at(&cluster.paris_socket, &["tickets", "grant", ticket, "--to", site])
        });
    }
    cluster
}

#[test]
fn web_page_updates_live_and_shows_when_stale() {
    if !has_programs(&["chromedriver"]) {
        return;
    }
    let mut cluster = start_cluster();
    let server = WebServer::start(
        &cluster.paris_socket,
        &["--listen", "127.0.0.1:0", "--observer", path_str(&cluster.rome_socket)],
    );
    let browser = Browser::start();
    browser.emulate_display(1400, 1000, false);
    browser.open(&server.url);
    let row = |ticket: &str, expected: &str| {
        format!(
            "document.getElementById('t-{ticket}')?.closest('tr').innerText.includes('{expected}')"
        )
    };
    browser.wait_until("document.querySelector('h1')?.innerText.startsWith('ok: 3 members agree')");
    browser.wait_until(&row("web", "paris"));

    // After a move, the row and the timeline update without a reload.
    run_tierce_at(&cluster.paris_socket, &["tickets", "move", "web", "--to", "rome"])
        .assert_success();
    browser.wait_until(&row("web", "rome"));
    let bars = "[...document.querySelectorAll('.lane')].find(l => l.innerText.includes('web'))";
    browser.wait_until(&format!("{bars}.querySelectorAll('.s0, .s1').length >= 2"));
    browser.wait_until("document.getElementById('more').innerText.includes('granted to rome')");
    browser.wait_until("document.querySelectorAll('#sites .headroom').length === 2");
    browser.save_screenshot("cluster");

    // Keyboard only: filter, open a ticket's details, close them, and sort.
    browser.press_keys("/mai");
    browser.wait_until(
        "document.querySelectorAll('a.t').length === 1 && location.search === '?q=mai'",
    );
    browser.press_keys("\u{e00c}j\u{e007}");
    browser.wait_until("document.querySelector('#ticket h2')?.innerText.startsWith('mail')");
    browser.press_keys("\u{e00c}");
    browser.wait_until("document.querySelector('#ticket').innerText === ''");
    browser.evaluate_javascript("document.getElementById('by-name').focus()");
    browser.press_keys("\u{e007}");
    browser.wait_until(
        "document.querySelector('[aria-sort=ascending]')?.innerText.startsWith('Ticket')",
    );
    assert_eq!(
        browser.evaluate_javascript("document.activeElement.id"),
        "by-name",
        "the focus stays"
    );

    // The plain HTML and the JSON snapshot show the same state without the script.
    let (status, _, html) = http_get(&server.url, None);
    assert!(status == 200 && html.contains("<h1>ok: 3 members agree"), "{html}");
    let (_, _, json) = http_get(&format!("{}api/snapshot", server.url), None);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&json["apiVersion"], &json["tickets"][2]["site"]),
        (&"tierce/v1".into(), &"rome".into())
    );
    assert_eq!(browser.console_messages(), [""; 0], "the browser found something wrong");

    // Reload to clear the filter. When the agent dies, the page keeps the last status and marks it
    // as stale.
    browser.open(&server.url);
    browser.wait_until(&row("web", "rome"));
    cluster.site_agents[0] = None;
    browser.wait_until(
        "document.querySelector('#head .stale')?.innerText.startsWith('Stale since 20')",
    );
    browser.wait_until(&row("web", "rome"));
    // The web server exits cleanly despite the open page, which reconnects after the restart.
    let listen = format!("127.0.0.1:{}", server.port());
    server.terminate();
    browser.wait_until("!document.getElementById('lost').hidden");
    let _server = WebServer::start(&cluster.rome_socket, &["--listen", &listen]);
    browser.wait_until("document.getElementById('lost').hidden");
    browser.wait_until("document.querySelector('.about')?.innerText.includes('seen from rome')");
}

#[test]
fn web_refuses_public_bind_unknown_hosts_and_write_methods() {
    let dir = tempdir().unwrap();
    let socket = dir.path().join("control.sock");
    spawn_fake_agent(&socket, sample_status(3), Vec::new());
    let refused = run_tierce_at(&socket, &["web", "--listen", "0.0.0.0:0"]).assert_failure(107);
    assert!(refused.stderr.contains("no password") && refused.stdout.is_empty(), "{refused:#?}");

    let server = WebServer::start(&socket, &["--listen", "127.0.0.1:0", "--host", "wall.example"]);
    let (status, policy, _) = http_get(&server.url, None);
    assert!(status == 200 && policy.starts_with("default-src 'none'"), "{policy}");
    // An unknown host name could be a DNS rebinding attack.
    let (status, policy, body) = http_get(&server.url, Some("evil.example"));
    assert!(status == 421 && !policy.is_empty() && !body.contains("shop"), "{body}");
    assert_eq!(http_get(&server.url, Some("wall.example")).0, 200);
    for method in ["POST", "PUT", "DELETE", "PATCH"] {
        let request =
            ureq::http::Request::builder().method(method).uri(&server.url).body(()).unwrap();
        let agent: ureq::Agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .allow_non_standard_methods(true)
            .build()
            .into();
        assert_eq!(agent.run(request).unwrap().status(), 405, "{method}");
    }
    assert_eq!(http_get(&format!("{}nothing", server.url), None).0, 404);
}

fn connected_member(name: &str, role: Role, rtt_ms: Option<f64>) -> MemberView {
    MemberView {
        name: name.to_owned(),
        role,
        connected: true,
        rtt_ms,
        session: (role == Role::Site).then_some(4),
        ..MemberView::default()
    }
}

pub(super) fn timestamp_ago(seconds: u64) -> String {
    (jiff::Timestamp::now() - Duration::from_secs(seconds)).to_string()
}

pub(super) fn sample_status(tickets: usize) -> StatusView {
    let ticket = |n: usize| {
        let site = if n.is_multiple_of(3) { "rome" } else { "paris" };
        TicketView {
            name: if n == 0 { "web".to_owned() } else { format!("shop-{n:04}") },
            state: TicketState::Held,
            site: Some(site.to_owned()),
            term: Some(900 + n as u64),
            since: timestamp_ago(60 + n as u64 * 40),
            until: "the lease ends in 820 ms unless it is renewed".to_owned(),
            reason: format!("granted to {site} (previous grant ended: released)"),
            remedy: remedy!("nothing to do"),
            protection: vec!["L0 agent timer".to_owned(), "L1 kernel gate".to_owned()],
            ..TicketView::default()
        }
    };
    let members = [
        ("paris", Role::Site, None),
        ("rome", Role::Site, Some(11.4)),
        ("zurich", Role::Arbitrator, Some(7.2)),
    ];
    StatusView {
        health: Health::Ok,
        summary: format!("ok: 3 members agree, {tickets} of {tickets} tickets are held"),
        reason: format!("3 members agree, {tickets} of {tickets} tickets are held"),
        remedy: remedy!("nothing to do"),
        tenant: "shop".to_owned(),
        member: "paris".to_owned(),
        members: members.map(|(name, role, rtt)| connected_member(name, role, rtt)).into(),
        tickets: (0..tickets).map(ticket).collect(),
        worst_takeover_ms: 1_013,
        ..StatusView::default()
    }
}

pub(super) fn sample_history(tickets: usize) -> Vec<DecisionView> {
    let decision = |index: u64, at: String, ticket: usize, what: String, holder| DecisionView {
        index,
        change: None,
        decided_at: at,
        ticket: Some(if ticket == 0 { "web".to_owned() } else { format!("shop-{ticket:04}") }),
        description: what,
        holder_change: holder,
    };
    (0..tickets.min(900))
        .flat_map(|n| {
            let (from, to) =
                if n.is_multiple_of(3) { ("paris", "rome") } else { ("rome", "paris") };
            let (term, seconds) = (900 + n as u64, 60 + n as u64 * 40);
            let first = term - 900;
            [
                decision(
                    term,
                    timestamp_ago(seconds),
                    n,
                    format!("granted to {to}, term {term}, proof released"),
                    HolderChange::Granted { site: to.to_owned(), term },
                ),
                decision(
                    term,
                    timestamp_ago(seconds),
                    n,
                    format!("released by {from}, term {first}"),
                    HolderChange::Ended { site: from.to_owned(), term: first },
                ),
                decision(
                    first,
                    timestamp_ago(seconds + 900),
                    n,
                    format!("granted to {from}, term {first}, proof new"),
                    HolderChange::Granted { site: from.to_owned(), term: first },
                ),
            ]
        })
        .collect()
}

#[test]
#[ignore = "slow"]
fn thousand_tickets_paint_fast_and_overlap_is_prominent() {
    if !has_programs(&["chromedriver"]) {
        return;
    }
    let dir = tempdir().unwrap();
    let socket = dir.path().join("control.sock");
    let mut decisions = sample_history(1_000);
    decisions.sort_by(|a, b| b.decided_at.cmp(&a.decided_at));
    let agent_state = spawn_fake_agent(&socket, sample_status(1_000), decisions);
    let server = WebServer::start(&socket, &["--listen", "127.0.0.1:0"]);
    let browser = Browser::start();
    browser.emulate_display(1400, 1000, false);
    let paint = "performance.getEntriesByName('first-contentful-paint')[0]?.startTime ?? null";
    let mut paints: Vec<f64> = Vec::new();
    // Other work shares the machine, so only the fastest load has to meet the limit.
    while paints.len() < 5 || paints.iter().all(|ms| *ms >= MAX_FIRST_PAINT_MS) {
        assert!(paints.len() < 40, "first contentful paint, ms: {paints:.0?}");
        browser.open("about:blank");
        // Let the cached dashboard expire, so that the measurement includes a query to the agent.
        std::thread::sleep(Duration::from_secs(1));
        browser.open(&server.url);
        browser.wait_until(&format!("({paint}) !== null"));
        paints.push(browser.evaluate_javascript(paint).as_f64().unwrap());
    }
    println!("first contentful paint with 1,000 tickets, ms: {paints:.0?}");
    assert_eq!(browser.evaluate_javascript("document.querySelectorAll('a.t').length"), 50);
    browser.save_screenshot("thousand");

    // Create an overlap: web runs at paris although rome holds it. Also put an XSS payload into a
    // ticket's name.
    let payload = "<img src=x onerror=\"document.title='taken'\">";
    {
        let mut agent_state = agent_state.lock().unwrap();
        let running = ResourceView { state: ResourceState::Running, ..ResourceView::default() };
        agent_state.status.tickets[0].resources = vec![running];
        agent_state.status.tickets[7].name = payload.to_owned();
        agent_state.status.tickets[7].state = TicketState::Blocked;
    }
    browser.wait_until("document.querySelector('h1')?.innerText.includes('OVERLAP: web runs at')");
    browser
        .wait_until("document.querySelector('.lane .double')?.getBoundingClientRect().width > 0");
    browser.wait_until("document.querySelector('a.t').innerText === 'web'");
    browser.wait_until("document.querySelectorAll('a.t')[1].innerText.startsWith('<img')");
    assert_eq!(browser.evaluate_javascript("document.querySelectorAll('img').length"), 0);
    browser.assert_legible_on_all_displays("overlap", &["OVERLAP: web runs at"]);
}

/// A terminal of 80 by 24 with a shell in it.
struct TmuxTerminal(tempfile::TempDir);

impl TmuxTerminal {
    fn open() -> Self {
        let terminal = Self(tempdir().unwrap());
        terminal.run_tmux(&["-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "24", "sh"]);
        terminal
    }

    fn run_tmux(&self, args: &[&str]) -> String {
        let run =
            Command::new("tmux").arg("-S").arg(self.0.path().join("tmux")).args(args).output();
        String::from_utf8(run.expect("tmux runs").stdout).unwrap()
    }

    fn press_keys(&self, keys: &[&str]) {
        self.run_tmux(&[&["send-keys"], keys].concat());
    }

    /// Returns the screen's content once it contains all of `expected`.
    fn wait_for_text(&self, expected: &[&str]) -> String {
        Wait::new(&format!("{expected:?}"), Duration::from_secs(30))
            .with_interval(Duration::from_millis(50))
            .until(|| {
                ok_if(self.run_tmux(&["capture-pane", "-p"]), |screen| {
                    expected.iter().all(|word| screen.contains(word))
                })
            })
    }

    /// Checks for canonical mode, echo, the main screen and a visible cursor.
    fn assert_terminal_modes_restored(&self) {
        // Wait until the shell prints the exit code, because `tierce top` would swallow keys that
        // arrive while it still runs.
        self.wait_for_text(&["CODE "]);
        self.press_keys(&["clear; stty -a; echo THE END", "Enter"]);
        let screen = self.wait_for_text(&["speed", "\nTHE END"]);
        assert!(screen.contains(" icanon") && screen.contains(" echo "), "{screen}");
        assert_eq!(self.run_tmux(&["display", "-p", "#{alternate_on}#{cursor_flag}"]).trim(), "01");
    }
}

impl Drop for TmuxTerminal {
    fn drop(&mut self) {
        self.run_tmux(&["kill-server"]);
    }
}

#[test]
fn top_updates_handles_keys_and_restores_terminal() {
    if !has_programs(&["tmux"]) {
        return;
    }
    let cluster = start_cluster();
    let terminal = TmuxTerminal::open();
    let command = format!(
        "{} --socket {} top",
        env!("CARGO_BIN_EXE_tierce"),
        path_str(&cluster.paris_socket)
    );
    terminal.press_keys(&[&format!("{command}; echo CO''DE $?"), "Enter"]);
    // A frame is complete only when its last line has arrived.
    let screen = terminal.wait_for_text(&["ok: 3 members agree", "next: nothing to do", "q quit"]);
    for word in ["● paris", "● rome", "● zurich", "TICKET", "held", "p paris", "r rome", "[lanes]"]
    {
        assert!(screen.contains(word), "{word}:\n{screen}");
    }
    // The display must follow a move.
    run_tierce_at(&cluster.paris_socket, &["tickets", "move", "web", "--to", "rome"])
        .assert_success();
    terminal.press_keys(&["/", "web", "Enter"]);
    terminal.wait_for_text(&["1 ticket,", "granted to rome"]);
    terminal.press_keys(&["Enter"]);
    terminal.wait_for_text(&["blip budget", "because"]);
    terminal.press_keys(&["Escape"]);
    // If both keys arrive together, they read as Alt+5.
    terminal.wait_for_text(&["TICKET"]);
    terminal.press_keys(&["5"]);
    terminal.wait_for_text(&["[log]", "web granted to rome"]);
    terminal.press_keys(&["q"]);
    terminal.assert_terminal_modes_restored();

    // The terminal is also restored when a signal ends the program.
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        terminal.press_keys(&[&format!("clear; {command}; echo CODE $?"), "Enter"]);
        terminal.wait_for_text(&["ok: 3 members agree"]);
        let shell = terminal.run_tmux(&["display", "-p", "#{pane_pid}"]);
        let shell = shell.trim();
        let children = format!("/proc/{shell}/task/{shell}/children");
        let top = std::fs::read_to_string(children).unwrap().trim().parse().unwrap();
        kill(Pid::from_raw(top), signal).unwrap();
        terminal.wait_for_text(&["CODE 130"]);
        terminal.assert_terminal_modes_restored();
    }
    let once = run_tierce_at(&cluster.paris_socket, &["top", "--once"]).assert_success().stdout;
    assert!(once.contains("ok: 3 members agree") && !once.contains('\x1b'), "{once}");
    let json = cluster.run_json_at_paris(&["top"]);
    assert_eq!(json["tickets"].as_array().unwrap().len(), 3);
    run_tierce(&["--socket", "/nowhere", "top"]).assert_failure(102);
}
