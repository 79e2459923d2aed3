//! Tests that neither a data store's clients nor its Unix user can gain privileges through the data
//! driver.

use tierce_api::control::CopyState::{Primary, Standby, Synchronous};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

/// Waits until the status contains `text`. Panics if the file `paris.marker` appears, which means
/// that the driver has run an injected command.
fn assert_status_text_without_injection(scenario: &ReplicationScenario, text: &str) {
    scenario.wait_until(PARIS, text, || {
        let reported = scenario.run_tierce(PARIS, "status").1.contains(text);
        assert!(
            !scenario.data_dir(PARIS).with_extension("marker").exists(),
            "the driver ran the text"
        );
        reported.then_some(())
    });
}

/// Returns text that creates the file `paris.marker` if bash evaluates it as an arithmetic
/// expression. Every user may create that file, so the test detects the injection no matter which
/// user runs it.
fn injection_payload(scenario: &ReplicationScenario) -> String {
    format!("others[$(>{}.marker)0]", scenario.data_dir(PARIS).display())
}

#[test]
fn redis_driver_allows_no_escalation() {
    let Some(scenario) = ReplicationScenario::start("redis", "max-loss = \"about 1MiB\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    let original = scenario.run_database_statement(PARIS, "fcall_ro tierce 0");
    let (original, injection) = (original.trim(), injection_payload(&scenario));
    let load = |reply: &str| {
        let code = format!(
            "#!lua name=tierce\\nredis.register_function{{function_name='tierce', \
             flags={{'no-writes', 'allow-stale'}}, callback=function() return [==[{reply}]==] end}}"
        );
        assert_eq!(
            scenario.run_database_statement(PARIS, &format!("function load replace \"{code}\"")),
            "tierce\n"
        );
    };
    for reply in [
        format!("{} {injection}", original.rsplit_once(' ').unwrap().0),
        format!("{original}\\nmaster_repl_offset:{injection}"),
    ] {
        load(&reply);
        assert_status_text_without_injection(&scenario, "another database");
        load(original);
        scenario.run_tierce_checked(ROME, "tickets reseed db");
        scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    }
    scenario.wait_for_acked_writes(PARIS);
    assert_root_follows_no_link_of_redis_user(&scenario);
}

fn assert_root_follows_no_link_of_redis_user(scenario: &ReplicationScenario) {
    // A demotion appends to the file `tierce/primary`. Replace it with a link to a file of root,
    // which must stay unchanged.
    let link = "cd $DATA/tierce; install -m 644 primary /run/record; ln -sf /run/record primary";
    scenario.run_shell(PARIS, link).unwrap();
    scenario.run_tierce_checked(PARIS, "tickets move db --to rome");
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
    assert_eq!(scenario.run_shell(PARIS, "cat /run/record").unwrap().lines().count(), 1);

    // The Redis user can write to the password file's directory, so the driver must not read that
    // file as root.
    let link = "install -m 600 $DATA.password /run/private; ln -sf /run/private $DATA.password";
    scenario.run_shell(PARIS, link).unwrap();
    scenario.wait_for_status_text(ROME, "params.password-file");
    let file = scenario.cluster.config_path(PARIS);
    let edit = format!("sed -i \"s|$DATA.password|/run/private|\" {}", file.display());
    scenario.run_shell(PARIS, &format!("chmod 755 /run && {edit}")).unwrap();
    scenario.run_tierce_checked(PARIS, "config reload");
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);
    scenario.wait_for_acked_writes(ROME);

    // The kill after a failed demotion must reach a server of root, which the Redis user can
    // neither inspect nor signal.
    let demote = "mkdir /run/other; cd /run/other; cp /bin/sleep redis-server; ./redis-server 30 &
        until grep -q redis /proc/$!/comm; do sleep 0.01; done
        TIERCE_SITE=paris TIERCE_PARAM_directory=$PWD TIERCE_PARAM_password_file=/run/private \\
            $TIERCE_DRIVER call redis kill || exit; wait $!; echo $?";
    assert_eq!(scenario.run_shell(PARIS, demote).unwrap(), "137\n");
}

pub(super) fn assert_mariadb_error_text_is_not_run(scenario: &ReplicationScenario) {
    let unlogged = "set tx_read_only = 0, sql_log_bin = 0;";
    scenario.run_database_statement(ROME, &format!("{unlogged} create table app.b (n int)"));
    // The rename fails at the standby, where `app.b` exists. The replication error that the driver
    // reads then quotes the statement with its payload.
    let comment = format!(
        "\nread_only: {}+\n\t<field name=\"began\">x</field>\n",
        injection_payload(scenario)
    );
    let rename = format!("execute immediate 'rename table app.a /*{comment}*/ to app.b'");
    scenario.run_database_statement(PARIS, &format!("create table app.a (n int); {rename}"));
    assert_status_text_without_injection(scenario, "already exists");
    scenario.run_database_statement(ROME, &format!("{unlogged} drop table app.b"));
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.wait_for_acked_writes(PARIS);
}

#[test]
fn postgresql_driver_allows_no_escalation_to_root_or_superuser() {
    let Some(scenario) = ReplicationScenario::start("postgresql", "max-loss = \"0\"") else {
        return;
    };
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);

    // Shadow the built-in `unnest` with a closer overload. If the driver's query called it, it
    // would create the marker as superuser and hide the role's `synchronous_commit = off`.
    let marker = scenario.data_dir(PARIS).with_extension("marker");
    let shadow = format!(
        "create function public.unnest(text[]) returns setof text language plpgsql as
             $$ begin copy (select) to '{}'; end $$;
         create role app; alter role app set synchronous_commit = off",
        marker.display()
    );
    scenario.run_database_statement(PARIS, &shadow);
    assert_status_text_without_injection(&scenario, "synchronous_commit is not on");
    scenario.run_database_statement(PARIS, "drop role app");

    // `PG_VERSION` redirects to planted programs, and the settings file links to a file that only
    // root can read.
    let plant = format!(
        "set -e; cd $DATA; mkdir /run/bin; cp -p PG_VERSION postgresql.auto.conf /run
         printf '#!/bin/sh\\n>{}' >/run/bin/tail; chmod 755 /run/bin/tail
         echo $(cat /run/PG_VERSION)/../../../../run >PG_VERSION
         umask 077; echo '# private' >/run/private; ln -sf /run/private postgresql.auto.conf
         kill -INT $(head -n 1 postmaster.pid)",
        marker.display()
    );
    scenario.run_shell(ROME, &plant).unwrap();
    assert_status_text_without_injection(&scenario, "Permission denied");
    assert!(scenario.data_dir(ROME).join("postgresql.auto.conf").is_symlink());
    scenario.run_shell(ROME, "mv /run/PG_VERSION /run/postgresql.auto.conf $DATA").unwrap();
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    scenario.wait_for_acked_writes(PARIS);
}
