//! Runs `route53.py`, a strict fake of the Route 53 API. Its hosted zone `ZDEMO` is `demo.test`.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

/// The server process is killed on drop.
#[derive(Debug)]
pub struct FakeRoute53 {
    pub api_url: String,
    pub instance_metadata_url: String,
    /// The API's self-signed certificate.
    pub ca_file: PathBuf,
    child: Child,
    stdout_lines: Lines<BufReader<ChildStdout>>,
}

impl FakeRoute53 {
    pub const REQUIRED_PROGRAMS: [&str; 2] = ["openssl", "/usr/lib/python3/dist-packages/botocore"];

    /// Listens on loopback, and writes its TLS key and certificate to `dir`.
    pub fn start(dir: &Path) -> Self {
        let args = "req -x509 -newkey ed25519 -nodes -keyout tls.key -out ca.pem -subj /CN=double \
                     -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        let output = Command::new("openssl").args(args.split(' ')).current_dir(dir).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "openssl: {output:?}");
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", include_str!("route53.py")]).current_dir(dir);
        let mut child =
            python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let ports = lines.next().and_then(Result::ok).expect("python3-botocore is installed");
        let (api, metadata) = ports.split_once(' ').expect("two ports");
        let endpoint = format!("https://127.0.0.1:{api}");
        let metadata = format!("http://127.0.0.1:{metadata}");
        Self {
            api_url: endpoint,
            instance_metadata_url: metadata,
            ca_file: dir.join("ca.pem"),
            child,
            stdout_lines: lines,
        }
    }

    /// Sends a control command to the fake server, and returns its one-line response. The commands
    /// are:
    ///
    /// - `get NAME TYPE` and `put NAME TYPE VALUE` read and write the zone.
    /// - `faults 503` answers the next batch with a server error, and does not apply it.
    /// - `faults FAULT..` injects one fault into each of the next batches. `drop` and `500` break
    ///   the response. `lax` ignores the conditions. `hold` delays the batch until `release`.
    ///   `Throttling` and `PriorRequestNotComplete` reject it. `close` drops any request.
    /// - `conflicts` counts the batches whose conditions failed.
    pub fn send_command(&mut self, command: &str) -> String {
        writeln!(self.child.stdin.as_mut().expect("a pipe"), "{command}")
            .expect("server is running");
        self.stdout_lines.next().and_then(Result::ok).expect("an answer")
    }

    /// Writes an AWS credentials file, and returns its path. The server accepts the key IDs
    /// `WRITER` and `READER`, both with the literal secret "secret".
    pub fn write_credentials(&self, id: &str, secret: &str) -> PathBuf {
        let path = self.ca_file.with_file_name("credentials");
        let text = format!("[default]\naws_access_key_id={id}\naws_secret_access_key={secret}\n");
        std::fs::write(&path, text).expect("a file");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("a mode");
        path
    }

    /// TOML for the ticket `web`, which points `www.demo.test` to 192.0.2.10. Also writes the
    /// credentials file.
    pub fn ticket_config_toml(&self) -> String {
        format!(
            "[[ticket]]\nname = 'web'\n[ticket.dns]\nzone = 'demo.test'\nname = 'www.demo.test'\n\
             addresses = ['192.0.2.10']\nkey-file = '{}'\n\
             route53 = {{ hosted-zone = 'ZDEMO', endpoint = '{}', ca-file = '{}' }}\n",
            self.write_credentials("WRITER", "secret").display(),
            self.api_url,
            self.ca_file.display()
        )
    }
}

impl Drop for FakeRoute53 {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
