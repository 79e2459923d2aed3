//! A headless browser controlled through W3C WebDriver, and a fake agent that serves a status and
//! history set by the test.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};
use tempfile::TempDir;
use tierce_api::control::{ControlOp, DecisionView, Reply, Request, StatusView};
use tierce_tests::wait::Wait;

const BROWSER_TIMEOUT: Duration = Duration::from_secs(30);

/// Headless Chromium. Dropping it ends the browser and its driver.
pub(crate) struct Browser {
    driver: Child,
    session_url: String,
    /// Declared last, so that the profile is removed after everything else is dropped.
    _dir: TempDir,
}

impl Browser {
    /// Uses a fresh, temporary profile.
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut driver = Command::new("chromedriver")
            .args(["--port=0", "--allowed-ips=127.0.0.1"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver (Debian: chromium-driver) runs");
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
        let port = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| {
                let port = line.split_once("successfully on port ")?.1;
                port.trim_end_matches('.').parse::<u16>().ok()
            })
            .expect("the driver prints its port");
        // Drain the driver's remaining output, so that the pipe does not fill up.
        std::thread::spawn(move || lines.for_each(drop));
        let mut args = vec![
            "--headless".to_owned(),
            format!("--user-data-dir={}", dir.path().join("profile").display()),
        ];
        for feature in ["gpu", "quic", "background-networking", "component-update", "sync"] {
            args.push(format!("--disable-{feature}"));
        }
        args.push("--no-first-run".to_owned());
        if nix::unistd::geteuid().is_root() {
            // Chromium's sandbox does not work as root.
            args.push("--no-sandbox".to_owned());
        }
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": args },
            "goog:loggingPrefs": { "browser": "ALL" },
        }}});
        let base = format!("http://127.0.0.1:{port}/session");
        let mut browser = Self { driver, session_url: base.clone(), _dir: dir };
        let id = browser.send_webdriver_command("", &capabilities)["sessionId"]
            .as_str()
            .expect("a session")
            .to_owned();
        browser.session_url = format!("{base}/{id}");
        browser
    }

    fn send_webdriver_command(&self, path: &str, body: &Value) -> Value {
        let url = format!("{}{path}", self.session_url);
        let agent: ureq::Agent =
            ureq::Agent::config_builder().http_status_as_error(false).build().into();
        let exchange = agent.post(&url).header("content-type", "application/json");
        let mut exchange = exchange.send(body.to_string()).expect("the driver answers");
        // Screenshots can exceed ureq's default body limit.
        let text = exchange.body_mut().with_config().limit(64 << 20).read_to_string().unwrap();
        let value: Value = serde_json::from_str(&text).unwrap();
        assert!(value["value"]["error"].is_null(), "{path}: {value:#}");
        value["value"].clone()
    }

    fn send_devtools_command(&self, command: &str, params: &Value) -> Value {
        self.send_webdriver_command(
            "/goog/cdp/execute",
            &json!({ "cmd": command, "params": params }),
        )
    }

    /// Sets the viewport size in pixels, and `prefers-color-scheme`.
    pub(crate) fn emulate_display(&self, width: u32, height: u32, dark: bool) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.send_devtools_command("Emulation.setDeviceMetricsOverride", &size);
        let scheme = if dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.send_devtools_command("Emulation.setEmulatedMedia", &json!({ "features": features }));
    }

    pub(crate) fn open(&self, url: &str) {
        self.send_webdriver_command("/url", &json!({ "url": url }));
    }

    pub(crate) fn evaluate_javascript(&self, expression: &str) -> Value {
        let script = format!("return {expression}");
        self.send_webdriver_command("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Polls a JavaScript expression until it is `true`. Panics with the page's text on timeout.
    pub(crate) fn wait_until(&self, expression: &str) {
        Wait::new(expression, BROWSER_TIMEOUT)
            .with_interval(Duration::from_millis(50))
            .with_diagnostics(|| self.evaluate_javascript("document.body.innerText").to_string())
            .until(|| self.evaluate_javascript(expression) == true);
    }

    /// The keys go to the focused element.
    pub(crate) fn press_keys(&self, keys: &str) {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|c| {
                ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": c.to_string() }))
            })
            .collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": actions });
        self.send_webdriver_command("/actions", &json!({ "actions": [keyboard] }));
    }

    /// Includes script errors, content security policy violations and failed loads.
    pub(crate) fn console_messages(&self) -> Vec<String> {
        let log = self.send_webdriver_command("/se/log", &json!({ "type": "browser" }));
        let lines = log.as_array().unwrap().iter();
        let messages = lines.map(|line| line["message"].as_str().unwrap().to_owned());
        // The browser's own start page complains if the machine has no network.
        messages.filter(|message| !message.starts_with("chrome://")).collect()
    }

    /// Lists the texts that are cut off or too faint, also in folded sections.
    pub(crate) fn legibility_problems(&self) -> Vec<String> {
        serde_json::from_value(self.evaluate_javascript(include_str!("legibility.js"))).unwrap()
    }

    /// Checks the open page on a desktop, a tablet and a phone, in light and dark. In `texts`, a
    /// space matches any white space. The names of the screenshots begin with `name`.
    pub(crate) fn assert_legible_on_all_displays(&self, name: &str, texts: &[&str]) {
        let visible_text = r"document.body.innerText.replace(/\s+/g, ' ')";
        for (display, width, dark) in [
            ("wide-light", 1400, false),
            ("wide-dark", 1400, true),
            ("tablet", 900, false),
            ("narrow-light", 360, false),
            ("narrow-dark", 360, true),
        ] {
            self.emulate_display(width, 1600, dark);
            self.wait_until(&format!(
                "innerWidth === {width} && {}.every(text => {visible_text}.includes(text))",
                json!(texts)
            ));
            let screenshot = self.save_screenshot(&format!("{name}-{display}"));
            assert_eq!(self.legibility_problems(), [""; 0], "{}", screenshot.display());
        }
        assert_eq!(self.console_messages(), [""; 0], "the browser found something wrong");
    }

    /// Writes `CARGO_TARGET_TMPDIR/screens/NAME.png` for manual review.
    pub(crate) fn save_screenshot(&self, name: &str) -> PathBuf {
        let shot =
            self.send_devtools_command("Page.captureScreenshot", &json!({ "format": "png" }));
        let bytes = shot["data"].as_str().expect("a picture");
        let bytes = BASE64.decode(bytes.as_bytes()).unwrap();
        assert!(
            bytes.starts_with(b"\x89PNG") && bytes.len() > 5_000,
            "{name} is not a valid screenshot"
        );
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("screens");
        std::fs::create_dir_all(&dir).unwrap();
        let file = dir.join(format!("{name}.png"));
        std::fs::write(&file, bytes).unwrap();
        file
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Deleting the session makes the driver close the browser.
        let agent: ureq::Agent =
            ureq::Agent::config_builder().timeout_global(Some(BROWSER_TIMEOUT)).build().into();
        let _ = agent.delete(&self.session_url).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

#[derive(Clone)]
pub(crate) struct FakeAgentState {
    pub(crate) status: StatusView,
    decisions: Vec<DecisionView>,
}

pub(crate) type SharedAgentState = Arc<Mutex<FakeAgentState>>;

/// Serves status and history requests from the returned state, which the test may change.
pub(crate) fn spawn_fake_agent(
    socket: &Path,
    status: StatusView,
    history: Vec<DecisionView>,
) -> SharedAgentState {
    let listener = UnixListener::bind(socket).unwrap();
    let state: SharedAgentState =
        Arc::new(Mutex::new(FakeAgentState { status, decisions: history }));
    let thread_state = state.clone();
    // The thread is never joined; it ends with the test process.
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            // A client may disconnect early, which is not an error here.
            let _ = serve_fake_agent_request(stream, &thread_state);
        }
    });
    state
}

fn serve_fake_agent_request(
    mut stream: UnixStream,
    state: &SharedAgentState,
) -> std::io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream.try_clone()?).read_line(&mut line)?;
    let request: Request = serde_json::from_str(&line)?;
    let FakeAgentState { status, decisions } = state.lock().unwrap().clone();
    let reply = match request.operation {
        ControlOp::Status { .. } => Reply::Status(Box::new(status)),
        ControlOp::History { .. } => Reply::History { decisions },
        other => panic!("unexpected request {other:?}"),
    };
    let mut line = serde_json::to_vec(&reply)?;
    line.push(b'\n');
    stream.write_all(&line)
}
