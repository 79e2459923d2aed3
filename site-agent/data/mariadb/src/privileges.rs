//! Warns of privileges that the driver's account lacks. An open session keeps the global
//! privileges and the role of its login, so only a new one shows what the next login gets.

use tierce_driver_api::Result;

use crate::session::{Session, quote};

/// The ledger would cut a warning with a longer list of privileges.
const MAX_LIST_LENGTH: usize = 100;

const GLOBAL_PRIVILEGES: [&str; 7] = [
    "SUPER",
    "RELOAD",
    "PROCESS",
    "READ_ONLY ADMIN",
    "REPLICATION MASTER ADMIN",
    "BINLOG MONITOR",
    "SLAVE MONITOR",
];
/// `SUPER` includes these before version 11.
const SPLIT_FROM_SUPER: [&str; 4] =
    ["REPLICATION SLAVE ADMIN", "CONNECTION ADMIN", "BINLOG ADMIN", "BINLOG REPLAY"];
/// The driver needs these for `tierce.copy`.
const TABLE_PRIVILEGES: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];
const GRANT_OPTION: &str = "GRANT OPTION";

/// Takes the rows of `SHOW GRANTS`, which include the active role, its roles, and `PUBLIC`.
fn find_missing(grants: &[String], version: &str) -> Vec<&'static str> {
    let has = |privilege: &str, scopes: &[&str]| {
        grants
            .iter()
            .filter_map(|grant| grant.strip_prefix("GRANT ")?.split_once(" ON "))
            .filter(|(_, target)| scopes.iter().any(|scope| target.starts_with(*scope)))
            .flat_map(|(names, _)| names.split(", "))
            .any(|name| name == "ALL PRIVILEGES" || name.replace("REPLICA ", "SLAVE ") == privilege)
    };
    let mut missing = GLOBAL_PRIVILEGES.to_vec();
    if !(version.starts_with("10.") && has("SUPER", &["*.*"])) {
        missing.extend(SPLIT_FROM_SUPER);
    }
    missing.retain(|name| !has(name, &["*.*"]));
    let scopes = ["*.*", "`tierce`.*", "`tierce`.`copy`"];
    missing.extend(TABLE_PRIVILEGES.into_iter().filter(|name| !has(name, &scopes)));
    // The revocation of `READ_ONLY ADMIN` needs it, and `ALL` does not include it.
    if !grants.iter().any(|grant| grant.contains(" ON *.* ") && grant.contains(GRANT_OPTION)) {
        missing.push(GRANT_OPTION);
    }
    missing
}

/// The statement bypasses the log, so it also works at a standby and makes no copy diverge.
fn format_warning(missing: &[&str], account: &str) -> String {
    let (user, host) = account.rsplit_once('@').unwrap_or((account, "localhost"));
    let list = missing.join(", ");
    let (list, option) =
        if list.len() > MAX_LIST_LENGTH { ("ALL", " WITH GRANT OPTION") } else { (&*list, "") };
    format!(
        "Tierce lacks privileges; run: SET sql_log_bin=0, tx_read_only=0; \
        GRANT {list} ON *.* TO {}@{}{option}",
        quote(user),
        quote(host)
    )
}

pub(crate) async fn read_warning(session: &mut Session) -> Result<Option<String>> {
    let login = session.run(&["select current_user() account, @@version version"]).await?;
    let grants: Vec<String> =
        session.run(&["show grants"]).await?.0.into_values().flatten().collect();
    let missing = find_missing(&grants, login.text("version"));
    Ok((!missing.is_empty()).then(|| format_warning(&missing, login.text("account"))))
}

#[cfg(test)]
mod tests {
    use super::find_missing;

    #[test]
    fn missing_privileges_depend_on_roles_scope_and_version() {
        let grants = [
            "GRANT `a` TO `mysql`@`localhost`",
            "GRANT ALL PRIVILEGES ON `tierce`.* TO `mysql`@`localhost` WITH GRANT OPTION",
            "GRANT RELOAD, PROCESS, BINLOG MONITOR, SLAVE MONITOR ON *.* TO PUBLIC",
            "GRANT READ_ONLY ADMIN, REPLICATION MASTER ADMIN ON *.* TO `mysql`@`localhost`",
            "GRANT CONNECTION ADMIN, BINLOG ADMIN, BINLOG REPLAY ON *.* TO `a`",
            "GRANT SUPER ON *.* TO `b` WITH GRANT OPTION",
            "GRANT ALL PRIVILEGES ON *.* TO `c`",
        ]
        .map(str::to_owned);
        for (rows, version, expected) in [
            (0..5, "10.11.9", "SUPER, REPLICATION SLAVE ADMIN, GRANT OPTION"),
            (0..6, "10.11.9", ""),
            (0..6, "11.8.2", "REPLICATION SLAVE ADMIN"),
            (2..6, "10.11.9", "SELECT, INSERT, UPDATE, DELETE"),
            (5..7, "11.8.2", ""),
            (6..7, "11.8.2", "GRANT OPTION"),
        ] {
            assert_eq!(find_missing(&grants[rows], version).join(", "), expected);
        }
    }
}
