//! Takes `READ_ONLY ADMIN` away from clients, because it lets them write at a standby.
//!
//! `GRANT ALL ON *.*` includes that privilege, and `tx_read_only` is only a session's default. Each
//! copy revokes it outside the log, so no commit waits, and a former primary returns without it.

use std::time::Duration;

use tierce_driver_api::Result;

use crate::session::{Session, quote};

/// A `GRANT` that waits for a lost standby locks the accounts.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Revokes the privilege from all but the local `root` and `driver_user`, and from no role that the
/// driver may need.
pub(crate) async fn revoke(session: &mut Session, driver_user: &str) -> Result<()> {
    let query = format!(
        "select user, host, @@read_only is_read_only from {}
        and not (host = '' and (user = 'PUBLIC'
            or user in (select role_name from information_schema.applicable_roles)))",
        Session::read_only_admins(driver_user)
    );
    let accounts = session.query_for(QUERY_TIMEOUT, &query).await?.unwrap_or_default();
    for (user, host) in accounts.all("user").iter().zip(accounts.all("host")) {
        let (user, is_role) = (quote(user), host.is_empty());
        let grantee = if is_role { user.clone() } else { format!("{user}@{}", quote(host)) };
        let statement = format!(
            "set statement sql_log_bin = 0, lock_wait_timeout = 0 for
            revoke read_only admin on *.* from {grantee}"
        );
        // This fails for an account that the server ignores, which must not protect the others.
        let is_revoked = session.run(&[&statement]).await.is_ok();
        // A session keeps the privileges of its login. At a primary, the demotion ends it.
        if is_revoked && !is_role && accounts.flag("is_read_only")? {
            let is_exempt = Session::is_local_admin(driver_user);
            session.kill_sessions(&format!("user = {user} and not {is_exempt}")).await?;
        }
    }
    Ok(())
}
