//! Converts the primary's data with `pg_upgrade`, and empties a standby for a new seed.
//!
//! The conversion copies the files, so the old server can serve again if it fails.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use tierce_driver_api::setup::{SetupPlan, UpgradeRequest};
use tierce_driver_api::tools::{run, sibling};
use tierce_sys::process::ProgramRunner;

use super::assume_user;
use super::installation::{
    Change, Installation, is_running, plan_file, read_or_empty, require_unused, stop_server,
};
use crate::control::LockFile;
use crate::server::MISSING_HBA_FILE;

/// Plans the upgrade, and carries it out if the request says so. Both servers are then stopped.
///
/// # Errors
///
/// Fails if the new server is not newer, has data, or is incompatible. The old data stays usable.
pub async fn upgrade(request: &UpgradeRequest) -> Result<SetupPlan> {
    assume_user(&request.old_params)?;
    let old = Installation::find(&request.old_params)?;
    let new = Installation::find(&request.new_params)?;
    ensure!(
        old.server.directory.canonicalize()? != new.server.directory.canonicalize()?
            && old.config_file != new.config_file,
        "the new server needs a directory and a configuration of its own"
    );
    ensure!(
        !request.is_source || new.setting("hba_file").await? != MISSING_HBA_FILE,
        "an earlier conversion has not finished; create the new server afresh"
    );
    let mut changes = Vec::new();
    if request.is_source || new.has_separate_config() {
        changes = plan_same_access(&old, &new).await?;
    }
    if request.is_source {
        ensure!(new.major_version()? > old.major_version()?, "the new server is not newer");
        ensure!(!is_running(&new.server).await, "the new server runs; stop it");
        require_unused(&new.server.directory)?;
    } else {
        changes.extend(new.plan_emptying()?);
    }
    let mut plan = new.plan(&changes);
    let action = if request.is_source { "convert a copy of its data" } else { "keep its data" };
    let directory = old.server.directory.display();
    plan.changes.insert(0, format!("stop the server in {directory}, and {action}"));
    plan.size_bytes = old.size_bytes().await.unwrap_or_default();
    if request.apply {
        stop_server(&old.server).await?;
        if request.is_source {
            let result = convert(&old, &new).await;
            old.server.unblock_start().await?;
            result?;
            new.server.unblock_start().await?;
        }
        for change in changes {
            change.apply().await?;
        }
    } else if request.is_source {
        let lock = old.server.lock_file().context("the old server does not run")?;
        require_transferable_tables(&old, &lock).await?;
        let mut check = upgrade_command(&old, &new).await?;
        check.args(["--check", "--old-port", &lock.port.to_string()]);
        run_pg_upgrade(&mut check).await?;
    }
    Ok(plan)
}

/// A table that was created in single-user mode can have a system object's id. `pg_upgrade` then
/// silently leaves its rows behind.
async fn require_transferable_tables(old: &Installation, lock: &LockFile) -> Result<()> {
    const TABLES: &str = "select oid::regclass from pg_class
        where oid < 16384 and relkind in ('r', 'm')
        and relnamespace::regnamespace::text not in ('pg_catalog', 'information_schema')";
    let query = async |database: &str, sql: &str| {
        let mut psql = old.server.command("psql");
        psql.env("PGDATABASE", database).env("PGOPTIONS", "-c search_path=pg_catalog");
        run(psql.args(["-h", &lock.socket_dir, "-p", &lock.port.to_string(), "-AtXwc", sql])).await
    };
    let databases = query("postgres", "select datname from pg_database where datallowconn").await?;
    for database in databases.lines() {
        if let Some(table) = query(database, TABLES).await?.lines().next() {
            bail!("pg_upgrade would lose the rows of {table} in {database}; recreate that table");
        }
    }
    Ok(())
}

/// Clients and the other copies must reach the new server like the old one.
async fn plan_same_access(old: &Installation, new: &Installation) -> Result<Vec<Change>> {
    let (mut changes, mut settings) = (Vec::from_iter(new.plan_manual_start()?), Vec::new());
    for name in ["port", "listen_addresses", "unix_socket_directories"] {
        settings.push((name, old.setting(name).await?));
    }
    changes.extend(new.plan_settings(&settings).await?);
    for name in ["hba_file", "ident_file"] {
        let rules = read_or_empty(old.setting(name).await?.as_ref())?;
        let path = new.setting(name).await?.into();
        changes.extend(plan_file(path, rules, "put the old server's rules")?);
    }
    Ok(changes)
}

/// `pg_upgrade` refuses a standby. Single-user mode ends the recovery without admitting a client.
async fn convert(old: &Installation, new: &Installation) -> Result<()> {
    let mut upgrade = upgrade_command(old, new).await?;
    for (age, installation) in [("old", old), ("new", new)] {
        let rules = installation.setting("hba_file").await?;
        upgrade.arg(format!("--{age}-options=-c hba_file='{rules}'"));
        installation.server.block_start().await?;
    }
    let mut command = old.server.command("postgres");
    command.args(["--single", "-D"]).arg(&old.server.directory);
    command.arg(format!("--config-file={}", old.config_file.display())).arg("template1");
    run(&mut command).await?;
    run_pg_upgrade(&mut upgrade).await
}

async fn upgrade_command(old: &Installation, new: &Installation) -> Result<Command> {
    let logs = sibling(&new.server.directory, "upgrade");
    run(Command::new("mkdir").args(["-p", "-m", "700"]).arg(&logs)).await?;
    let mut command = new.server.command("pg_upgrade");
    command.current_dir(logs);
    for (age, Installation { server, config_file, .. }) in [("old", old), ("new", new)] {
        let postgres = server.command("postgres");
        command.arg(format!("--{age}-bindir")).args(Path::new(postgres.get_program()).parent());
        command.arg(format!("--{age}-datadir")).arg(&server.directory);
        command.arg(format!(
            "--{age}-options=-c config_file='{}' -c synchronous_standby_names=",
            config_file.display()
        ));
    }
    Ok(command)
}

/// `pg_upgrade` explains a failure on standard output, after the checks that have passed.
async fn run_pg_upgrade(command: &mut Command) -> Result<()> {
    let output = ProgramRunner::foreground(std::time::Duration::MAX).output(command).await?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let reason = text.rsplit(" ok\n").next().unwrap_or_default();
    bail!("pg_upgrade: {}", reason.split_whitespace().collect::<Vec<_>>().join(" "))
}
