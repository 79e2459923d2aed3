//! Takes `READ_ONLY ADMIN` away from clients, because it lets them write at a standby.
//!
//! `GRANT ALL ON *.*` includes that privilege, and `tx_read_only` is only a session's default. Each
//! copy revokes it outside the log, so no commit waits, and a former primary returns without it.
//! Only a primary's root keeps it.
//!
//! A procedure lends its definer's privilege to each caller. A view or a function does not, because
//! the server checks `read_only` when it locks the tables of the caller's statement.

use std::time::Duration;

use tierce_driver_api::{Context as _, NoticeQueue, Result};

use crate::primary::is_not_committing;
use crate::session::{Session, quote};

/// A `GRANT` that waits for a lost standby locks the accounts.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Bit 33 is `READ_ONLY ADMIN`. Bit 15 is `SUPER`, which implies it in a row from before 10.11.
const HAS_PRIVILEGE: &str = "json_value(priv, '$.access')
    & (1 << 33 | if(json_value(priv, '$.version_id') >= 101100, 0, 1 << 15))";
/// A condition for a row of `mysql.proc`.
const LENDS_PRIVILEGES: &str =
    "security_type = 'DEFINER' and type <> 'FUNCTION' and db not in ('mysql', 'sys')";
const ROOT_ROW: &str = "user = 'root' and host = 'localhost'";
const REVOKE_FROM_ROOT: &str = "revoke read_only admin on *.* from root@localhost";
/// A key in root's row, which the server ignores. So it also travels with a backup.
const REVOCATION_MARKER: &str = "'$.tierce_revoked'";

/// Returns a condition of SQL for an account or a session.
fn is_local_admin(driver_user: &str) -> String {
    format!("(host = 'localhost' and user in ('root', {}))", quote(driver_user))
}

/// Returns the SQL after `from` that selects the clients who can write on a standby.
pub(crate) fn privileged_clients(driver_user: &str) -> String {
    format!("mysql.global_priv where {HAS_PRIVILEGE} and not {}", is_local_admin(driver_user))
}

async fn run_unlogged(session: &mut Session, statement: &str) -> Result<()> {
    let bounded = format!(
        "set statement sql_log_bin = 0, lock_wait_timeout = 0, max_statement_time = {}
        for {statement}",
        QUERY_TIMEOUT.as_secs_f64()
    );
    session.run(&[&bounded]).await.map(drop)
}

/// Spares the local `root` and `driver_user`, and each role that the driver may need.
pub(crate) async fn revoke(
    session: &mut Session,
    driver_user: &str,
    notices: &NoticeQueue,
) -> Result<()> {
    let query = format!(
        "select user, host, @@read_only is_read_only from {}
        and not (host = '' and (user = 'PUBLIC'
            or user in (select role_name from information_schema.applicable_roles)))",
        privileged_clients(driver_user)
    );
    let accounts = session.query_for(QUERY_TIMEOUT, &query).await?.unwrap_or_default();
    let mut outcome = Ok(());
    for (user, host) in accounts.all("user").iter().zip(accounts.all("host")) {
        let (user, is_role) = (quote(user), host.is_empty());
        let grantee = if is_role { user.clone() } else { format!("{user}@{}", quote(host)) };
        let statement = format!("revoke read_only admin on *.* from {grantee}");
        let revocation = run_unlogged(session, &statement).await;
        if revocation.is_ok() {
            notices.push(format!("revoked READ_ONLY ADMIN from {grantee}"));
        }
        // A session keeps the privileges of its login. At a primary, the demotion ends it.
        if revocation.is_ok() && !is_role && accounts.flag("is_read_only")? {
            let is_exempt = is_local_admin(driver_user);
            session.kill_sessions(&format!("user = {user} and not {is_exempt}")).await?;
        }
        // It fails for an account that the server ignores, which must not protect the others.
        outcome = outcome
            .and(revocation.context(format!("cannot revoke READ_ONLY ADMIN from {grantee}")));
    }
    outcome
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootAccess {
    /// A primary's `root@localhost` needs the privilege for `GRANT ALL`.
    Full,
    /// A standby's lacks it, because root defines most procedures.
    Restricted,
}

fn mark_root_statement() -> String {
    format!(
        "update mysql.global_priv set priv = json_set(priv, {REVOCATION_MARKER}, 1)
        where {ROOT_ROW}"
    )
}

/// Has the effect of `RootAccess::Restricted`, and never fails. It spares root if the driver could
/// not give the privilege back.
pub(crate) fn restrict_root_statement(driver_user: &str) -> String {
    format!(
        "begin not atomic declare exit handler for sqlexception begin end;
        if (select count(*) from mysql.global_priv where {} and {HAS_PRIVILEGE}) = 2
        then {}; {REVOKE_FROM_ROOT}; end if; end",
        is_local_admin(driver_user),
        mark_root_statement()
    )
}

/// True if it cannot tell in time.
pub(crate) async fn has_root_procedure(session: &mut Session) -> Result<bool> {
    let query = format!(
        "select name from mysql.proc where definer = 'root@localhost' and {LENDS_PRIVILEGES}
        limit 1"
    );
    let found = session.query_for(QUERY_TIMEOUT, &query).await?;
    Ok(found.is_none_or(|found| !found.all("name").is_empty()))
}

/// Gives back only a privilege that it has taken.
pub(crate) async fn set_root_access(session: &mut Session, access: RootAccess) -> Result<()> {
    let query = format!(
        "select ({HAS_PRIVILEGE}) <> 0 has_privilege,
            json_exists(priv, {REVOCATION_MARKER}) is_marked
        from mysql.global_priv where {ROOT_ROW} and current_user() <> 'root@localhost'"
    );
    let root = session.query_for(QUERY_TIMEOUT, &query).await?.unwrap_or_default();
    let is_set = |column| root.text(column) == "1";
    if access == RootAccess::Restricted && is_set("has_privilege") {
        let revocation = async {
            run_unlogged(session, &mark_root_statement()).await?;
            run_unlogged(session, REVOKE_FROM_ROOT).await
        };
        revocation.await.context("cannot revoke READ_ONLY ADMIN from root")?;
        // A running procedure keeps the privilege, and shows its definer as its user.
        if has_root_procedure(session).await? {
            let may_write = format!("@@read_only and user = 'root' and {}", is_not_committing());
            session.kill_sessions(&may_write).await?;
        }
    } else if access == RootAccess::Full && is_set("is_marked") {
        let grant = async {
            run_unlogged(session, "grant read_only admin on *.* to root@localhost").await?;
            let unmark = format!(
                "update mysql.global_priv set priv = json_remove(priv, {REVOCATION_MARKER})
                where {ROOT_ROW}"
            );
            run_unlogged(session, &unmark).await
        };
        grant.await.context("cannot give READ_ONLY ADMIN back to root")?;
    }
    Ok(())
}

/// Warns of a procedure that runs as the driver, which cannot do without the privilege.
pub(crate) async fn find_privileged_procedure(
    session: &mut Session,
    driver_user: &str,
) -> Result<Option<String>> {
    let query = format!(
        "set statement max_statement_time = 60, lock_wait_timeout = 60 for
        select concat(left(concat(db, '.', name), 40), ' can write on a standby as ', definer,
            '; give it another definer, or SQL SECURITY INVOKER') warning
        from mysql.proc where definer = concat({}, '@localhost') and {LENDS_PRIVILEGES}
        order by 1 limit 1",
        quote(driver_user)
    );
    Ok(session.run(&[&query]).await?.all("warning").first().cloned())
}
