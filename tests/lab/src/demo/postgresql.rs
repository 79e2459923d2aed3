//! `--data postgresql`: runs two local PostgreSQL servers under the shipped data driver.
//!
//! Every local user can reach the servers on loopback, so they require a random password.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::{User, geteuid};

use super::cluster::{DemoError, SITES, error_context, toml_quote};
use super::stores::RecordWriter;

const DATABASE_USER_NAME: &str = "tierce_demo";
const PASSWORD_FILE: &str = "pgpass";

pub(super) struct PostgresqlServers {
    dir: PathBuf,
    bin_dir: PathBuf,
    user: User,
}

impl PostgresqlServers {
    /// Paris gets a database. Rome gets an empty directory, which its agent fills.
    pub(super) fn create(dir: &Path, listen_addrs: [SocketAddr; 2]) -> Result<Self, DemoError> {
        let missing = "PostgreSQL is not installed; install it (apt-get install postgresql), or \
                       leave --data out";
        let bin_dir = find_bin_dir().ok_or_else(|| DemoError(missing.to_owned()))?;
        if !std::env::current_exe().is_ok_and(|lab| lab.with_file_name("tierce-driver").exists()) {
            let missing = "tierce-driver is not beside this program; build it with the same \
                           profile (cargo build --profile demo --bin tierce-driver)";
            return Err(DemoError(missing.to_owned()));
        }
        // PostgreSQL refuses to run as root.
        let user = if geteuid().is_root() {
            User::from_name("postgres")
        } else {
            User::from_uid(geteuid())
        };
        let user = user
            .ok()
            .flatten()
            .ok_or_else(|| DemoError("no user account to run PostgreSQL as".into()))?;
        let servers = Self { dir: dir.to_owned(), bin_dir, user };
        servers.init_data_dirs(listen_addrs).map_err(error_context("PostgreSQL"))?;
        Ok(servers)
    }

    fn init_data_dirs(&self, listen_addrs: [SocketAddr; 2]) -> io::Result<()> {
        let base_dir = &self.dir;
        let set_owner_and_mode = |path: &Path, mode| {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
            chown(path, Some(self.user.uid.as_raw()), None)
        };
        if let (true, Some(dir)) = (geteuid().is_root(), base_dir.parent()) {
            fs::set_permissions(dir, Permissions::from_mode(0o711))?;
        }
        set_owner_and_mode(base_dir, 0o700)?;
        let mut random = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        let password = format!("{:x}", u128::from_le_bytes(random));
        fs::write(
            base_dir.join(PASSWORD_FILE),
            format!("*:*:*:{DATABASE_USER_NAME}:{password}\n"),
        )?;
        set_owner_and_mode(&base_dir.join(PASSWORD_FILE), 0o600)?;
        symlink(self.bin_dir.join("psql"), base_dir.join("psql"))?;
        for (site, listen) in SITES.iter().zip(listen_addrs) {
            // fsync is off, because the demo kills only processes and never the machine. Shared
            // memory is backed by files, so that it is removed with the directory.
            let settings = format!(
                "listen_addresses = '{}'\nport = {}\nunix_socket_directories = '{}'\n\
                 shared_buffers = 16MB\nfsync = off\ndynamic_shared_memory_type = mmap\n",
                listen.ip(),
                listen.port(),
                base_dir.display()
            );
            let file = base_dir.join(format!("{site}.conf"));
            fs::write(&file, settings)?;
            set_owner_and_mode(&file, 0o600)?;
            fs::create_dir(base_dir.join(site))?;
            set_owner_and_mode(&base_dir.join(site), 0o700)?;
        }
        let access = ["--auth-local=peer", "--auth-host=scram-sha-256"];
        self.run_postgres_program(
            "initdb",
            &[&["--no-sync", "--no-locale"], &access[..]].concat(),
            "",
        )?;
        let sql = format!(
            "create table records (n bigint primary key);\n\
             create role {DATABASE_USER_NAME} superuser login password '{password}';\n"
        );
        self.run_postgres_program(
            "postgres",
            &["--single", "-F", "-c", "exit_on_error=on", "postgres"],
            &sql,
        )
    }

    /// Runs one of PostgreSQL's programs on the data directory of the first site, paris.
    fn run_postgres_program(
        &self,
        program: &str,
        arguments: &[&str],
        input: &str,
    ) -> io::Result<()> {
        let mut command = Command::new(self.bin_dir.join(program));
        command.args(arguments).current_dir("/").env_clear();
        command.env("PGDATA", self.dir.join(SITES[0]));
        if geteuid().is_root() {
            command.uid(self.user.uid.as_raw()).gid(self.user.gid.as_raw());
        }
        run_with_input(&mut command, input).map(drop)
    }

    /// Returns the content of the inline table `params` in `[ticket.data]`.
    pub(super) fn driver_params(&self, site: usize) -> String {
        let directory = self.dir.join(SITES[site]);
        format!(
            "directory = {}, config-file = {}, programs = {}, user = {}",
            toml_quote(&directory),
            toml_quote(&directory.with_extension("conf")),
            toml_quote(&self.bin_dir),
            toml::Value::from(self.user.name.as_str())
        )
    }

    pub(super) fn connection_string(&self, server: SocketAddr) -> String {
        format_conninfo(&self.dir, server)
    }
}

/// Prefers the newest Debian or Red Hat package, and falls back to `PATH`.
fn find_bin_dir() -> Option<PathBuf> {
    let packaged = (14..100).rev().flat_map(|version| {
        [format!("/usr/lib/postgresql/{version}/bin"), format!("/usr/pgsql-{version}/bin")]
    });
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = packaged.map(PathBuf::from).chain(std::env::split_paths(&path));
    dirs.find(|dir| ["initdb", "psql"].iter().all(|name| dir.join(name).is_file()))
}

fn format_conninfo(dir: &Path, server: SocketAddr) -> String {
    let (host, port, password) = (server.ip(), server.port(), dir.join(PASSWORD_FILE));
    format!("host={host} port={port} user={DATABASE_USER_NAME} passfile='{}'", password.display())
}

fn psql_command(dir: &Path, server: SocketAddr) -> Command {
    let mut command = Command::new(dir.join("psql"));
    command.args(["-AtXqw", "-v", "ON_ERROR_STOP=1"]).env_remove("PGPASSWORD");
    command.arg(format_conninfo(dir, server) + " dbname=postgres connect_timeout=2");
    command
}

fn run_with_input(command: &mut Command, input: &str) -> io::Result<String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    // A write error is ignored: it means that the program has exited, and then its stderr explains
    // more.
    let _ = child.stdin.take().map(|mut pipe| pipe.write_all(input.as_bytes()));
    let out = child.wait_with_output()?;
    if !out.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&out.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Inserts the records through one long-running psql. A write counts as acknowledged when psql
/// echoes its number, which it does after the commit. psql exits at the first error.
pub(super) fn open_writer(dir: &Path, server: SocketAddr) -> io::Result<RecordWriter> {
    let mut child =
        psql_command(dir, server).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take().map(BufReader::new));
    let (mut stdin, mut stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    Ok(Box::new(move |number| {
        let (sql, mut response) =
            (format!("insert into records values ({number}) returning n;\n"), String::new());
        let _ = stdin.write_all(sql.as_bytes()).and_then(|()| stdout.read_line(&mut response));
        if response.trim().parse() == Ok(number) {
            return Ok(());
        }
        let _ = child.kill();
        Err(io::Error::other(format!("psql has ended: {}", child.wait()?)))
    }))
}

pub(super) fn read_records(dir: &Path, server: SocketAddr) -> io::Result<BTreeSet<u64>> {
    let response = run_with_input(&mut psql_command(dir, server), "select n from records;")?;
    response.lines().map(|line| line.parse().map_err(io::Error::other)).collect()
}
