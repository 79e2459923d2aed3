//! `fence_tierce_redfish` on OpenStack's emulator of a Redfish service, beside Debian's agent.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::common::{SOON, inside, may_run, network};
use tierce_fencing::redfish::{Https, Order, Powered, Target, Trust, obey};
use tierce_fencing::{
    Action, Cassette, Device, FailureKind, Fencer, Folders, Recorder, Request, Settings, Verdict,
};
use tierce_rig::net::Namespace;
use tierce_rig::until;

const SYSTEMS: [&str; 2] =
    ["11111111-0000-4000-8000-00000000000a", "22222222-0000-4000-8000-00000000000b"];

/// The emulator, in an environment of its own that is made once.
fn emulator() -> PathBuf {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join("sushy");
    // Tests run at once; one of them makes it.
    let turn = std::fs::File::create(home.with_extension("lock")).unwrap();
    turn.lock().unwrap();
    if !home.join("ready").exists() {
        let run = |program: &Path, words: &[&str]| {
            let out = Command::new(program).args(words).output().unwrap();
            assert!(out.status.success(), "{words:?}: {}", String::from_utf8_lossy(&out.stderr));
        };
        run(Path::new("python3"), &["-m", "venv", home.to_str().unwrap()]);
        run(&home.join("bin/pip"), &["install", "-q", "sushy-tools==2.2.0", "bcrypt"]);
        std::fs::write(home.join("ready"), "").unwrap();
    }
    home.join("bin")
}

/// A service with one or two systems; it ends with this.
struct Service {
    process: Child,
    dir: tempfile::TempDir,
}

impl Service {
    fn new(network: &Arc<Namespace>, systems: usize) -> Self {
        let bin = emulator();
        let dir = tempfile::tempdir().unwrap();
        let path = |file: &str| dir.path().join(file).display().to_string();
        let line = "openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=127.0.0.1 \
                    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
                    -keyout key.pem -out cert.pem 2>&1";
        let out = Command::new("sh").args(["-c", line]).current_dir(dir.path()).output().unwrap();
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stdout));
        let hash = "import bcrypt; print('fence:' + bcrypt.hashpw(b'hunter2', \
                    bcrypt.gensalt(4)).decode())";
        let hash = Command::new(bin.join("python")).args(["-c", hash]).output().unwrap();
        std::fs::write(path("htpasswd"), hash.stdout).unwrap();
        let systems = SYSTEMS[..systems].iter().enumerate().map(|(n, uuid)| {
            format!(
                "{{'uuid':'{uuid}','name':'n{n}','power_state':'On',\
                'external_notifier':False,'nics':[]}}"
            )
        });
        // The emulator lets power changes take a random number of seconds; here it is one.
        let config = format!(
            "import random\nrandom.randint = lambda a, b: 1\nSUSHY_EMULATOR_LISTEN_IP='127.0.0.1'\n\
             SUSHY_EMULATOR_LISTEN_PORT=443\nSUSHY_EMULATOR_SSL_CERT='{}'\n\
             SUSHY_EMULATOR_SSL_KEY='{}'\n\
             SUSHY_EMULATOR_AUTH_FILE='{}'\nSUSHY_EMULATOR_STATE_DIR='{}'\n\
             SUSHY_EMULATOR_FAKE_SYSTEMS=[{}]\n",
            path("cert.pem"),
            path("key.pem"),
            path("htpasswd"),
            dir.path().display(),
            systems.collect::<Vec<_>>().join(",")
        );
        std::fs::write(path("emu.conf"), config).unwrap();
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(bin.join("sushy-emulator"));
        command.args(["--fake", "--config", &path("emu.conf")]).current_dir(dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        network.place(&mut command).unwrap();
        let process = command.spawn().unwrap();
        let listens = || std::net::TcpStream::connect("127.0.0.1:443").is_ok();
        let there = until(SOON * 2, || network.with(listens).unwrap().then_some(()));
        there.expect("the emulator listens");
        Self { process, dir }
    }

    fn certificate(&self) -> String {
        self.dir.path().join("cert.pem").display().to_string()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn device(more: &[(&str, &str)]) -> Device {
    let mut parameters = vec![
        ("ip", "127.0.0.1"),
        ("username", "fence"),
        ("password", "hunter2"),
        ("pcmk_host_list", "n1"),
    ];
    parameters.extend(more);
    Device::new("bmc", "fence_tierce_redfish", parameters).unwrap()
}

fn fencer(device: Device) -> Fencer {
    let program = Path::new(env!("CARGO_BIN_EXE_fence_tierce_redfish"));
    let folders = Folders { fence: program.parent().unwrap().into(), ..Folders::default() };
    let settings = Settings { node: "here".to_owned(), folders, ..Settings::default() };
    Fencer::new(settings, vec![device], vec![]).unwrap()
}

fn off() -> Request {
    Request::new("n1", Action::Off, "a test", Duration::from_secs(30))
}

#[test]
fn the_named_system_is_switched_and_no_other_and_failures_have_their_names() {
    if !may_run(&["/usr/bin/openssl"]) {
        return;
    }
    let network = network();
    let service = Service::new(&network, 2);
    let certificate = service.certificate();
    let uris = SYSTEMS.map(|uuid| format!("/redfish/v1/Systems/{uuid}"));
    let trusted = ("ca_file", certificate.as_str());
    let named = ("systems_uri", uris[0].as_str());
    let cases: [(&[(&str, &str)], FailureKind); 5] = [
        (&[named], FailureKind::Untrusted),
        (&[trusted], FailureKind::NoSuchPlug),
        (&[trusted, named, ("password", "wrong-one")], FailureKind::Credentials),
        (&[trusted, named, ("guid", SYSTEMS[1])], FailureKind::NoSuchPlug),
        (&[trusted, named, ("ipport", "444")], FailureKind::Unreachable),
    ];
    inside(&network, async {
        for (more, expected) in cases {
            let outcome = fencer(device(more)).fence(off()).await;
            let first = outcome.tries.iter().find_map(|t| t.said.as_ref().err()).unwrap();
            assert_eq!(first.kind, expected, "{more:?}: {outcome:#?}");
            assert!(matches!(outcome.verdict, Verdict::Unknown(_)), "{outcome:#?}");
        }
        let right = fencer(device(&[trusted, named, ("guid", SYSTEMS[0])]));
        let outcome = right.fence(off()).await;
        assert!(outcome.verdict.proof().is_some(), "{outcome:#?}");
        let other = fencer(device(&[trusted, ("systems_uri", &uris[1])]));
        let looked = other.fence(Request { action: Action::Status, ..off() }).await;
        assert!(matches!(looked.verdict, Verdict::Alive(_)), "{looked:#?}");
    });
}

/// With `TIERCE_KEEP_CASSETTES=1` it also writes the recording that unit tests play.
#[test]
fn a_service_with_one_system_needs_no_name_and_can_be_recorded() {
    if !may_run(&["/usr/bin/openssl"]) {
        return;
    }
    let network = network();
    let service = Service::new(&network, 1);
    let recorder = Recorder::new();
    let target = Target { power_time: Duration::from_secs(10), ..Target::default() };
    let obeys = |order| {
        let give = || {
            let trust = Trust::File(service.certificate());
            let at = ("127.0.0.1", 443);
            let time = Duration::from_secs(10);
            let mut service = Https::new(at, ("fence", "hunter2"), &trust, time).unwrap();
            obey(&mut service, &target, order, Some(&recorder))
        };
        network.with(give).unwrap()
    };
    assert_eq!(obeys(Order::Look), Ok(Powered(true)));
    assert_eq!(obeys(Order::Off), Ok(Powered(false)));
    let text = recorder.cassette().text();
    assert_eq!(Cassette::read(&text).unwrap(), recorder.cassette());
    assert!(!text.contains("hunter2"), "{text}");
    if std::env::var_os("TIERCE_KEEP_CASSETTES").is_some() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cassettes");
        std::fs::write(folder.join("redfish-obeys.json"), text + "\n").unwrap();
    }
}
