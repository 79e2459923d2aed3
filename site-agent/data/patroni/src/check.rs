//! Finds what a running server has, although it cannot work under Patroni.

use tierce_driver_api::Result;
use tierce_postgresql::conf_errors;
use tierce_postgresql::session::{Session, quote_literal};
use tierce_ticket::data::{StoreWarnings, WarningKind};

/// Patroni always connects with the member's name, and a backup carries that name. So only its
/// address tells a restored backup from the standby (O4).
/// A group or a pattern counts, because it may include the user.
const NETWORK_WIDE_LOGIN: &str = "select 'line ' || min(line_number) || ' of pg_hba.conf admits '
        || :user || ' from a whole network, so a restored backup could acknowledge commits; '
        || 'list only the address of each member'
    from pg_hba_file_rules
    where type <> 'local' and auth_method <> 'reject' and 'replication' = any(database)
    and exists (select from unnest(user_name) name where name in ('all', :user) or name ~ '^[+/]')
    and (address in ('all', 'samenet') or address like '.%'
        or netmask !~ '^(255[.]?|ffff:?)+$' and address not like '127.%')";

/// Patroni copies slots only between the members of one cluster.
const LOGICAL_SLOT: &str = "select 'the logical slot ' || min(slot_name::text)
        || ' cannot follow the ticket under Patroni; drop it, or use the driver postgresql'
    from pg_replication_slots where slot_type = 'logical' and not temporary";

/// Without `use_slots`, Patroni ignores `UpstreamRole::WritablePrimary`.
const UNCHECKED_UPSTREAM: &str = "select case
    when conninfo ~ ' host=[^ ]+,' and conninfo !~ ' target_session_attrs='
    then 'a restored primary could overwrite the log of this standby; turn use_slots of Patroni on'
    end from current_setting('primary_conninfo') conninfo";

const ARCHIVE_LIBRARY: &str = "select case when current_setting('archive_mode') = 'on'
    and current_setting('archive_library', true) <> ''
    then 'a former primary cannot run archive_library; set archive_mode = always' end";

/// A standby refuses that level, so Patroni's own queries fail there, and it promotes nothing. The
/// driver's session overrides the setting, so this works out what Patroni's session gets.
const SERIALIZABLE_DEFAULT: &str = "select case when lower(coalesce(
        (select split_part(setting, '=', 2) from pg_db_role_setting, unnest(setconfig) setting
            where starts_with(setting, 'default_transaction_isolation=')
            and setrole in (0, (select oid from pg_roles where rolname = session_user))
            and setdatabase in (0, (select oid from pg_database where datname = 'postgres'))
            order by setrole = 0, setdatabase = 0 limit 1),
        (select setting from pg_file_settings where lower(name) = 'default_transaction_isolation'
            order by seqno desc limit 1))) = 'serializable'
    then format('Patroni cannot promote a serializable standby; run at the primary: ALTER ROLE %I '
        'IN DATABASE postgres SET default_transaction_isolation = %L',
        session_user, 'read committed')
    end";

/// That `ALTER ROLE` reaches only new sessions, and Patroni keeps its own for ever.
pub(crate) const END_SERIALIZABLE_SESSIONS: &str = "select pg_terminate_backend(pid)
    from pg_stat_activity where starts_with(application_name, 'Patroni') and pg_is_in_recovery()
    and exists (select from pg_file_settings
        where lower(name) = 'default_transaction_isolation' and lower(setting) = 'serializable')";

pub(crate) async fn find_problems(
    session: &Session,
    replication_user: &str,
) -> Result<StoreWarnings> {
    let login = NETWORK_WIDE_LOGIN.replace(":user", &quote_literal(replication_user));
    let mut problems = StoreWarnings::new();
    for (kind, sql) in [
        (WarningKind::Other, login.as_str()),
        (WarningKind::Slot, LOGICAL_SLOT),
        (WarningKind::Other, UNCHECKED_UPSTREAM),
        (WarningKind::Archive, ARCHIVE_LIBRARY),
        (WarningKind::Promotion, SERIALIZABLE_DEFAULT),
    ] {
        let text: String = session.value(sql).await?;
        if !text.is_empty() {
            problems.entry(kind).or_insert(text);
        }
    }
    let obstacle = conf_errors::find_error(session).await?.or(session.find_hba_error().await);
    problems.extend(obstacle.map(|text| (WarningKind::Promotion, text)));
    let disabled_line = conf_errors::find_disabled_line(session).await?;
    if let Some(text) = disabled_line.or(session.find_hba_conflict().await) {
        problems.entry(WarningKind::Other).or_insert(text);
    }
    Ok(problems)
}
