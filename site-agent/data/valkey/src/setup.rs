//! Prepares a server for `tierce data setup`.
//!
//! The store's user controls the configuration file. So that user reads and changes it, not root.

use std::fmt::Write as _;
use std::time::Duration;

use tierce_driver_api::setup::{SetupPlan, SetupRequest};
use tierce_driver_api::tools::{
    Account, disable_unit, is_same_file, join_address, run, run_with_input, wait_until,
};
use tierce_driver_api::{Context as _, Result, bail, ensure};
use tierce_sys::fs::AtomicWrite;
use tierce_ticket::data::{CopyRole, RejoinPolicy};
use tokio::time::timeout;

use crate::replication::list_data_files;
use crate::session::{Session, command, is_not_listening};
use crate::settings::{FOLLOW_NOBODY, Settings, find_directive, starts_as_standby};
use crate::status::{ServerStatus, library_source};

/// Lists the changes that this machine needs, and makes them if the request says so. It leaves the
/// server stopped, for the agent to start. `driver` is `valkey` or `redis`.
///
/// # Errors
///
/// Fails if the server is not supported, if a standby has data, or if a change fails.
pub async fn set_up(driver: &str, request: &SetupRequest) -> Result<SetupPlan> {
    let mut params = request.params.clone();
    let settings = Settings::parse(driver, &params)?;
    let account = Account::resolve(&settings.user)?;
    let config = run(account.command("cat").arg(&settings.config_file)).await?;
    let configured = |name: &str| Some(find_directive(&config, &[name])?.trim_matches(['"', '\'']));
    if let Some(port) = configured("port").filter(|port| *port != "6379") {
        params.entry("port".into()).or_insert_with(|| port.into());
    }
    params.insert("password-file".into(), settings.password_file.display().to_string());
    let settings = Settings::parse(driver, &params)?;
    let sites = request.hosts.iter();
    let mut plan = SetupPlan {
        server: format!("{driver}-server in {}", settings.directory.display()),
        sites: sites
            .map(|(copy, host)| (copy.clone(), join_address(host, settings.port)))
            .collect(),
        max_loss: Some("about 16MiB".to_owned()),
        rejoin: Some(RejoinPolicy::Reseed),
        leaves_server_stopped: true,
        seed_paths: vec![settings.directory.clone()],
        params,
        ..SetupPlan::default()
    };
    let (config_path, password_path) =
        (settings.config_file.display(), settings.password_file.display());
    // The password file is written last.
    if settings.password_file.exists() {
        ensure!(starts_as_standby(&config), "{password_path} exists already; remove it");
        return Ok(plan);
    }
    let is_writable = run(account.command("test").arg("-w").arg(&settings.config_file)).await;
    ensure!(is_writable.is_ok(), "the user {} must be able to change {config_path}", account.name);
    ensure!(configured("aclfile").is_none(), "it has an aclfile, so set it up by hand");
    let old_password = configured("requirepass").filter(|password| !password.is_empty());
    let password = old_password.unwrap_or(&request.password);

    let server = inspect_server(&settings, old_password).await?;
    if request.is_source {
        ensure!(server.is_some() || starts_as_standby(&config), "start {driver}-server first");
        plan.size_bytes = server.as_ref().map_or(0, |(_, status)| status.dataset_bytes);
    } else {
        match &server {
            Some((_, status)) => {
                ensure!(!status.has_data, "it has data, and a standby must be empty");
            }
            None => ensure!(
                list_data_files(&settings.directory)?.is_empty(),
                "it may have data; start {driver}-server, so that Tierce can check that it is empty"
            ),
        }
        check_login_at_peer(request, &plan, password).await?;
    }

    let is_replica = server.as_ref().is_some_and(|(_, status)| status.is_streaming);
    ensure!(!is_replica, "it replicates from another server");

    let mut lines = format!("\n{FOLLOW_NOBODY}\n");
    plan.changes.push(format!("make it start as a standby, in {config_path}"));
    let is_loopback =
        |address: &str| address.contains("127.0.0.") || address == "-::1" || address == "::1";
    if configured("bind").is_some_and(|bind| bind.split_whitespace().all(is_loopback)) {
        lines += "bind * -::*\n";
        plan.changes.push("listen on all addresses".into());
    }
    if old_password.is_none() {
        writeln!(lines, "requirepass {password}")?;
        plan.changes.push("require a new password, WHICH ALL CLIENTS THEN NEED".into());
    }
    plan.changes.push(format!("store the password in {password_path}"));
    plan.changes.extend(
        settings.unit.iter().map(|unit| format!("disable {unit} at boot, and add drop-ins")),
    );
    plan.changes.push("save and restart the server".into());
    if !request.apply {
        return Ok(plan);
    }

    if let Some((session, status)) = &server {
        if request.is_source && !status.has_data {
            // An empty server would wait for a seed.
            session.send(&[command("FUNCTION LOAD", &[&library_source("new")])]).await?;
        }
        // The unit stops the server with a signal, which saves only if there is a save point.
        session.send(&[command("CONFIG SET save", &["3600 1"])]).await?;
    }
    let mut append = account.command("tee");
    run_with_input(append.arg("-a").arg(&settings.config_file), lines.as_bytes()).await?;
    disable_unit(settings.unit.as_deref()).await?;
    if let Some((session, _)) = server {
        session.shut_down().await?;
        let address = settings.local_address();
        let has_stopped = async || Ok(Session::connect(&address, None).await.is_err());
        ensure!(wait_until(Duration::from_mins(1), has_stopped).await?, "the server does not stop");
    }
    AtomicWrite::durable().create_new().write(&settings.password_file, format!("{password}\n"))?;
    Ok(plan)
}

/// Returns `None` if no server runs.
async fn inspect_server(
    settings: &Settings,
    password: Option<&str>,
) -> Result<Option<(Session, ServerStatus)>> {
    let session = match Session::connect(&settings.local_address(), password).await {
        Err(error) if is_not_listening(&error) => return Ok(None),
        session => session.context(settings.local_address())?,
    };
    let status = session.status().await?;
    if let Some(reason) = status.unsupported_reason {
        bail!(reason);
    }
    for (param, actual, expected) in [
        ("config-file", status.config_file.clone(), &settings.config_file),
        ("directory", session.parameter("dir").await?.into(), &settings.directory),
    ] {
        let matches = is_same_file(&actual, expected);
        ensure!(matches, "the server uses another path; add --param {param}={}", actual.display());
    }
    ensure!(status.role != CopyRole::Starting, "it is still loading its data");
    Ok(Some((session, status)))
}

async fn check_login_at_peer(
    request: &SetupRequest,
    plan: &SetupPlan,
    password: &str,
) -> Result<()> {
    let (mut has_stopped_node, mut is_each_stopped) = (false, true);
    for (copy, address) in plan.sites.iter().filter(|(copy, _)| **copy != request.local_copy) {
        let login = async { Session::connect(address, Some(password)).await?.status().await };
        match timeout(Duration::from_secs(5), login).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) if is_not_listening(&error) => has_stopped_node |= copy.contains('.'),
            _ => is_each_stopped = false,
        }
    }
    // A source on a node starts only when all machines are set up.
    ensure!(
        has_stopped_node && is_each_stopped,
        "it cannot log in at the primary; check the network, and give both the same requirepass"
    );
    Ok(())
}
