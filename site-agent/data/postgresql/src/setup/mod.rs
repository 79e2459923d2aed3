//! Prepares a server for Tierce, and converts one to a new major version.
//!
//! Both begin by making the process the database's user, so root touches none of that user's files.

mod installation;
mod upgrade;

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result, bail, ensure};
use tierce_driver_api::setup::{SetupPlan, SetupRequest};
use tierce_driver_api::tools::Account;

use self::installation::{Change, Installation, plan_file, read_or_empty};
pub use self::upgrade::upgrade;
use crate::check::REWIND_GRANTS;

/// Plans the set-up, and carries it out if the request says so. The source keeps serving.
///
/// # Errors
///
/// Fails before any change if no single server is found, the source is no running primary, or a
/// standby has data.
pub async fn set_up(request: &SetupRequest) -> Result<SetupPlan> {
    let account = assume_user(&request.params)?;
    let local = Installation::find(&request.params)?;
    let mut changes = Vec::new();
    let port = if request.is_source || local.has_separate_config() {
        changes = plan_access(&local, request).await?;
        local.check(request.hosts.keys().filter(|copy| **copy != request.local_copy)).await?;
        local.setting("port").await?
    } else {
        // The configuration comes with the seed.
        let words = request.source_sites.values().flat_map(|conninfo| conninfo.split(' '));
        let mut ports = words.filter_map(|word| word.strip_prefix("port="));
        ports.next().context("the token names no port")?.to_owned()
    };
    let port: u16 = port.parse().context("the port is not a number")?;
    let path = account.home.join(".pgpass");
    // With any port, the line would hide the password of another server on these hosts.
    let entry = |host: &String| {
        format!("{}:{port}:*:tierce:{}", host.replace(':', "\\:"), request.password)
    };
    let content = prepend_lines(request.hosts.values().map(entry), &read_or_empty(&path)?);
    changes.extend(plan_file(path, content, "store the password of the role `tierce`")?);
    if !request.is_source {
        changes.extend(local.plan_emptying()?);
    }
    let mut plan = local.plan(&changes);
    if request.is_source || local.has_separate_config() {
        for (copy, host) in &request.hosts {
            plan.sites.insert(copy.clone(), format!("host={host} port={port} user=tierce"));
        }
    }
    if request.is_source {
        plan.changes.insert(0, set_up_role(&local, request).await?);
        plan.size_bytes = local.size_bytes().await?;
    }
    if request.apply {
        for change in changes {
            change.apply().await?;
        }
    }
    Ok(plan)
}

fn assume_user(params: &BTreeMap<String, String>) -> Result<Account> {
    let account = Account::resolve(params.get("user").map_or("postgres", String::as_str))?;
    std::env::set_current_dir("/")?;
    account.assume()?;
    Ok(account)
}

/// Lets the other copies connect, and leaves the start to Tierce.
async fn plan_access(local: &Installation, request: &SetupRequest) -> Result<Vec<Change>> {
    let mut changes = Vec::from_iter(local.plan_manual_start()?);
    let is_loopback = |host: &str| ["", "localhost", "127.0.0.1", "::1"].contains(&host.trim());
    if local.setting("listen_addresses").await?.split(',').all(is_loopback) {
        changes.extend(local.plan_settings(&[("listen_addresses", "*".to_owned())]).await?);
    }
    let path = local.setting("hba_file").await?;
    let rules = request.hosts.values().map(|host| hba_rule(host));
    let content = prepend_lines(rules, &read_or_empty(path.as_ref())?);
    changes.extend(plan_file(path.into(), content, "admit the role `tierce` from each copy")?);
    Ok(changes)
}

/// Returns the description of the change.
async fn set_up_role(local: &Installation, request: &SetupRequest) -> Result<String> {
    if let Some(problem) = local.server.find_version_problem() {
        bail!("{problem}; upgrade the server first");
    }
    let session = local.server.connect().await.context("the server must run; start it")?;
    ensure!(
        session.query_bool("not pg_is_in_recovery()").await?,
        "this server is a standby; begin on the primary's machine"
    );
    let exists =
        session.query_bool("exists (select from pg_roles where rolname = 'tierce')").await?;
    let verb = if exists { "alter" } else { "create" };
    if request.apply {
        let hide_password = "set log_statement = none; set log_min_duration_statement = -1;
            set log_min_error_statement = panic; set pg_stat_statements.track_utility = off;
            set password_encryption = 'scram-sha-256'";
        session.execute(hide_password).await?;
        let statements = format!(
            "{verb} role \"tierce\" login replication password '{}';
            grant pg_checkpoint to tierce; {REWIND_GRANTS}",
            request.password
        );
        session.execute(&statements).await?;
    }
    Ok(format!("{verb} the role `tierce` with a new password, for replication and rewinds"))
}

fn hba_rule(host: &str) -> String {
    let prefix = match host.parse() {
        Ok(IpAddr::V4(_)) => "/32",
        Ok(IpAddr::V6(_)) => "/128",
        Err(_) => "",
    };
    format!("host postgres,replication tierce {host}{prefix} scram-sha-256")
}

/// The first matching line wins, in `pg_hba.conf` as in `.pgpass`.
fn prepend_lines(lines: impl Iterator<Item = String>, text: &str) -> String {
    let missing = lines.filter(|line| !text.lines().any(|present| present == line));
    missing.map(|line| line + "\n").chain([text.to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_precede_a_rejection_and_are_added_once() {
        let rules = || ["10.0.0.1", "fd00::2", "db.example"].into_iter().map(hba_rule);
        let text = prepend_lines(rules(), "host all all all reject\n");
        let hosts: Vec<_> = text.lines().filter_map(|line| line.split(' ').nth(3)).collect();
        assert_eq!(hosts, ["10.0.0.1/32", "fd00::2/128", "db.example", "all"]);
        assert_eq!(prepend_lines(rules(), &text), text);
    }
}
