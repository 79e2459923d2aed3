//! A real slapd with the shipped schema, on a socket and on two loopback ports.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tierce_tests::wait::wait_for;

use crate::support::{CommandOutput, run_tierce};

const TIERCE_SCHEMA_LDIF: &str =
    include_str!("../../../../../deploy/files/usr/share/tierce/ldap/schema.ldif");

pub(super) struct Slapd {
    dir: tempfile::TempDir,
    process: Option<Child>,
    /// In the order `ldapi`, `ldap`, `ldaps`.
    pub(super) urls: [String; 3],
}

impl Slapd {
    pub(super) const REQUIRED_PROGRAMS: [&str; 2] = ["/usr/sbin/slapd", "ldapsearch"];

    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().display().to_string();
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [plain, tls] = free.map(|port| port.local_addr().unwrap());
        let socket = format!("ldapi://{}%2Fsocket", root.replace('/', "%2F"));
        let urls = [socket, format!("ldap://{plain}"), format!("ldaps://{tls}")];
        let mut slapd = Self { dir, process: None, urls };
        let core = std::fs::read_to_string("/etc/ldap/schema/core.ldif").expect("install slapd");
        let config = format!(
            "dn: cn=config\nobjectClass: olcGlobal\nolcLogLevel: 0\n\
             olcTLSCertificateFile: {root}/cert\nolcTLSCertificateKeyFile: {root}/key\n\n\
             dn: cn=module,cn=config\nobjectClass: olcModuleList\nolcModuleLoad: back_mdb\n\n\
             dn: cn=schema,cn=config\nobjectClass: olcSchemaConfig\n\n{core}\n\n\
             {TIERCE_SCHEMA_LDIF}\n\
             dn: olcDatabase=mdb,cn=config\nobjectClass: olcMdbConfig\nolcSuffix: o=test\n\
             olcDbDirectory: {root}\nolcDbMaxSize: 1000000000\nolcDbNoSync: TRUE\n\
             olcRootDN: cn=admin,o=test\nolcRootPW: sesame\nolcDbIndex: objectClass eq\n\
             olcLimits: users size=unlimited\nolcAccess: to * by users write by * read\n"
        );
        slapd.write_file("config.ldif", &config);
        slapd.run_shell(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
             -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert && mkdir config && \
             /usr/sbin/slapadd -n 0 -F config -l config.ldif",
        );
        slapd.start();
        assert!(slapd.apply_ldif(&["-a"], "dn: o=test\nobjectClass: organization\n"));
        slapd
    }

    pub(super) fn start(&mut self) {
        let args = ["-d", "0", "-F", &self.temp_file_path("config"), "-h", &self.urls.join(" ")];
        self.process = Some(Command::new("/usr/sbin/slapd").args(args).spawn().unwrap());
        wait_for("slapd answers", Duration::from_mins(1), || {
            self.client_command("ldapwhoami").output().unwrap().status.success()
        });
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    pub(super) fn run_shell(&self, line: &str) {
        let run = Command::new("sh").args(["-c", line]).current_dir(&self.dir).output().unwrap();
        assert!(run.status.success(), "{run:?}");
    }

    pub(super) fn temp_file_path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn write_file(&self, name: &str, text: &str) -> String {
        std::fs::write(self.temp_file_path(name), text).unwrap();
        self.temp_file_path(name)
    }

    fn client_command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(["-Q", "-Y", "EXTERNAL", "-H", &self.urls[0]]);
        command
    }

    /// Returns `true` if `ldapmodify` applied all records.
    pub(super) fn apply_ldif(&self, options: &[&str], ldif: &str) -> bool {
        let mut command = self.client_command("ldapmodify");
        command.args(options).args(["-f", &self.write_file("changes", ldif)]);
        command.stdout(Stdio::null()).status().unwrap().success()
    }

    /// slapd 2.5.13 may crash on the abort, which is tolerated.
    pub(super) fn send_aborted_transaction(&self, ldif: &str) {
        let args = ["-E", "!txn=abort", "-f", &self.write_file("changes", ldif)];
        let run = CommandOutput::from_output(
            &self.client_command("ldapmodify").args(args).output().unwrap(),
            &args,
        );
        let crashed = run.stderr.contains("Can't contact LDAP server");
        assert!(
            run.stdout.contains("adding new entry") && (run.exit_code == 0 || crashed),
            "{run:?}"
        );
    }

    pub(super) fn dump_ldif(&self) -> String {
        let args = ["-LLL", "-o", "ldif-wrap=no", "-b", "o=test"];
        CommandOutput::from_output(
            &self.client_command("ldapsearch").args(args).output().unwrap(),
            &args,
        )
        .assert_success()
        .stdout
    }

    /// Runs `tierce cib ldap` on the site `cn=0`.
    pub(super) fn run_cib_ldap(&self, verb: &str, extra_args: &[&str]) -> CommandOutput {
        let url = format!("{}/cn=0,o=test", self.urls[0]);
        run_tierce(&[&["cib", "ldap", verb, &url], extra_args].concat())
    }

    /// Returns the imported XML, or the output of the failed command. Asserts that a failure writes
    /// no file.
    pub(super) fn import_cib(&self, extra_args: &[&str]) -> Result<String, CommandOutput> {
        let to = self.temp_file_path("imported");
        let _ = std::fs::remove_file(&to);
        let run = self.run_cib_ldap("import", &[&["--to", &to], extra_args].concat());
        let text = std::fs::read_to_string(&to);
        assert_eq!(text.is_ok(), run.exit_code == 0, "{run:?}");
        text.map_err(|_| run)
    }
}

impl Drop for Slapd {
    fn drop(&mut self) {
        self.kill();
    }
}
