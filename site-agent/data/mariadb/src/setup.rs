//! Prepares a server for `tierce data setup`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tierce_driver_api::setup::{SetupPlan, SetupRequest};
use tierce_driver_api::tools::{
    Account, disable_unit, is_same_file, join_address, run, sibling, timestamp, wait_until,
};
use tierce_driver_api::{Context as _, Result, bail, ensure};
use tierce_sys::fs::AtomicWrite;

use crate::rejoin::STAGING_SUFFIX;
use crate::session::{DUMP_PROBLEMS, Session, is_not_listening, quote};
use crate::settings::{Options, Settings};
use crate::status::Columns;
use crate::tools::RemoteServer;

pub(crate) const CREATE_COPY_TABLE: &str =
    "create table if not exists tierce.copy (identity uuid primary key default uuid(),
        timeline int unsigned default 1, began bigint unsigned default 0,
        server int unsigned, proof text) engine InnoDB";
const OPTION_FILE: &str = "/etc/mysql/mariadb.conf.d/90-tierce.cnf";
const SHARED_OPTIONS: &str =
    include_str!("../../../../deploy/files/usr/share/tierce/mariadb/90-tierce.cnf");

const CREATE_TABLE: [&str; 3] = [
    "create database if not exists tierce",
    CREATE_COPY_TABLE,
    "insert into tierce.copy (timeline) select 1 from dual
        where not exists (select 1 from tierce.copy)",
];

const INSPECT: [&str; 6] = [
    "select @@datadir directory, @@pid_file pid_file",
    "select coalesce(sum(data_length + index_length), 0) size from information_schema.tables",
    "select schema_name user_database from information_schema.schemata
        where schema_name not in ('mysql', 'sys', 'information_schema', 'performance_schema')",
    "select host named_host from mysql.global_priv
        where host <> 'localhost' and host regexp '[a-zA-Z]' and host not like '%:%'",
    "show all slaves status",
    DUMP_PROBLEMS,
];

/// Lists the changes that this machine needs, and makes them if the request says so. It leaves the
/// server stopped, for the agent to start.
///
/// # Errors
///
/// Fails if the server is not supported, if a standby has data, or if a change fails.
pub async fn set_up(request: &SetupRequest) -> Result<SetupPlan> {
    let mut params = request.params.clone();
    ensure!(!params.contains_key("config-file"), "it has its own option file; set it up by hand");
    let options = Settings::parse(&params)?.read_options().await?;
    if let Some(directory) = options.get("datadir") {
        params.entry("directory".into()).or_insert_with(|| directory.into());
    }
    let settings = Settings::parse(&params)?;
    let directory = settings.directory.display().to_string();
    params.insert("directory".into(), directory.clone());
    let port = options.get("port").map_or(Ok(3306), str::parse).context("its port is invalid")?;
    let sites = request.hosts.iter().map(|(copy, host)| (copy.clone(), join_address(host, port)));
    let mut plan = SetupPlan {
        server: format!("MariaDB in {directory}"),
        sites: sites.collect(),
        leaves_server_stopped: true,
        seed_paths: vec![sibling(&settings.directory, STAGING_SUFFIX)],
        params,
        ..SetupPlan::default()
    };
    let login = format!("[client]\nuser = tierce\npassword = {}\n", request.password);
    // The credentials are written last.
    let credentials = settings.credentials.display();
    if settings.credentials.exists() {
        let is_repetition =
            options.boot_problem().is_none() && fs::read_to_string(&settings.credentials)? == login;
        ensure!(is_repetition, "{credentials} exists already; remove it");
        return Ok(plan);
    }
    settings.check_layout(&options)?;
    let account = Account::resolve(&settings.user)?;
    let owner = settings.directory.metadata().context(directory.clone())?.uid();
    ensure!(owner == account.uid.as_raw(), "{directory} does not belong to {}", account.name);

    let is_empty = fs::read_dir(&settings.directory)?.next().is_none();
    let mut session = match Session::connect(&settings.socket, "root").await {
        Err(error) if is_not_listening(&error) && is_empty && !request.is_source => None,
        Err(error) if is_not_listening(&error) => {
            bail!("start MariaDB, so that Tierce can check it")
        }
        session => Some(session.context("root must be able to log in through the socket")?),
    };
    let facts = match &mut session {
        Some(session) => inspect_server(session, &settings, request.is_source).await?,
        None => Columns::default(),
    };
    plan.size_bytes = facts.number("size").unwrap_or(0);
    let mut own_options = site_options(request, &options)?;
    // A slow name server would keep the standby from connecting. But accounts may need names.
    let skips_names = if request.is_source {
        facts.all("named_host").is_empty()
    } else {
        source_skips_names(request, &plan, &login).await
    };
    own_options.extend(skips_names.then(|| "skip_name_resolve".to_owned()));
    let unused = sibling(&settings.directory, &format!("unused-{}", timestamp()));
    if request.is_source {
        plan.changes
            .push("create the account `tierce` for both sites, and the table tierce.copy".into());
        plan.changes.push("keep READ_ONLY ADMIN revoked from all but a primary's root".into());
    } else if !is_empty {
        plan.changes.push(format!("move the unused files to {directory}.unused-TIME"));
    }
    plan.changes.extend([
        format!("write {OPTION_FILE}: start read-only, keep a durable binary log"),
        format!("set {}", own_options.join(", ")),
        format!("store the password in {credentials}"),
    ]);
    plan.changes.extend(
        settings.unit.iter().map(|unit| format!("disable {unit} at boot, and add drop-ins")),
    );
    plan.changes.push("restart the server".into());
    if !request.apply {
        return Ok(plan);
    }

    if let Some(session) = session.as_mut().filter(|_| request.is_source) {
        create_accounts(session, request).await?;
        session.run(&CREATE_TABLE).await?;
    }
    let content = format!("{SHARED_OPTIONS}\n{}\n", own_options.join("\n"));
    AtomicWrite::durable().write(Path::new(OPTION_FILE), content).context(OPTION_FILE)?;
    fs::set_permissions(OPTION_FILE, fs::Permissions::from_mode(0o644))?;
    disable_unit(settings.unit.as_deref()).await?;
    if let Some(mut session) = session {
        // This fails if the unit has stopped the server already.
        let _ = session.run(&["shutdown"]).await;
        let has_stopped = async || Ok(!Path::new(facts.text("pid_file")).exists());
        ensure!(wait_until(Duration::from_mins(10), has_stopped).await?, "MariaDB does not stop");
    }
    if !request.is_source && !is_empty {
        replace_with_empty(&settings.directory, &unused, &account).await?;
    }
    AtomicWrite::durable().create_new().write(&settings.credentials, login)?;
    Ok(plan)
}

async fn inspect_server(
    session: &mut Session,
    settings: &Settings,
    is_source: bool,
) -> Result<Columns> {
    let facts = session.run(&INSPECT).await?;
    let directory = facts.text("directory");
    ensure!(
        is_same_file(Path::new(directory), &settings.directory),
        "the server uses another path; add --param directory={directory}"
    );
    ensure!(facts.all("Connection_name").is_empty(), "it replicates from another server");
    let (database, problem) = (facts.text("user_database"), facts.text("problem"));
    ensure!(is_source || database.is_empty(), "it has the database {database}; a standby has none");
    ensure!(problem.is_empty(), "{problem}");
    let user = &settings.user;
    let grants = session.run(&[&format!("show grants for {}@localhost", quote(user))]).await;
    grants.with_context(|| format!("create {user}@localhost, with unix_socket and all rights"))?;
    Ok(facts)
}

/// A standby gets the source's accounts, so its own say nothing. False if no other copy answers.
async fn source_skips_names(request: &SetupRequest, plan: &SetupPlan, login: &str) -> bool {
    for (_, address) in plan.sites.iter().filter(|(copy, _)| **copy != request.local_copy) {
        if let Ok(server) = RemoteServer::new(address, login.to_owned())
            && let Ok(answer) = server.query("select @@skip_name_resolve").await
        {
            return answer.trim() == "1";
        }
    }
    false
}

fn site_options(request: &SetupRequest, options: &Options) -> Result<Vec<String>> {
    let index = request.hosts.keys().position(|copy| *copy == request.local_copy);
    let mut lines = vec![
        format!("server_id = {}", index.context("this machine has no address")? + 1),
        format!("report_host = {}", request.local_copy),
    ];
    if matches!(options.get("bind_address"), Some("127.0.0.1" | "localhost" | "::1" | "*")) {
        lines.push("bind_address = *".into());
    }
    // Backups may depend on the name of an existing log.
    lines.extend(
        options.get("log_bin").filter(|name| *name != "ON").map(|name| format!("log_bin = {name}")),
    );
    Ok(lines)
}

async fn create_accounts(session: &mut Session, request: &SetupRequest) -> Result<()> {
    const RIGHTS: &str =
        "replication slave, binlog monitor, reload, select, show view, trigger, event";
    let password = quote(&request.password);
    for host in request.hosts.values() {
        for address in tokio::net::lookup_host((host.as_str(), 0)).await.context(host.clone())? {
            let account = format!("tierce@'{}'", address.ip());
            let create = format!("create or replace user {account} identified by {password}");
            session.run(&[&create, &format!("grant {RIGHTS} on *.* to {account}")]).await?;
        }
    }
    Ok(())
}

/// Root acts only if nobody else can redirect the path.
async fn replace_with_empty(directory: &Path, unused: &Path, account: &Account) -> Result<()> {
    let is_protected = directory.ancestors().skip(1).all(|folder| {
        folder.symlink_metadata().is_ok_and(|entry| entry.uid() == 0 && entry.mode() & 0o022 == 0)
    });
    let tool = |name: &str| if is_protected { Command::new(name) } else { account.command(name) };
    run(tool("mv").arg("-T").args([directory, unused])).await?;
    let owner = [format!("--owner={}", account.uid), format!("--group={}", account.gid)];
    run(tool("install").args(["-d", "-m", "700"]).args(owner).arg(directory)).await.map(drop)
}
