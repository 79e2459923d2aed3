//! Tests a prepared move, a stuck primary and a lost site, and the alerts that they cause.

use std::fs;

use tierce_api::control::CopyState::{Primary, Standby, Unknown};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

/// Records the role at `prepare`, and reports a stuck store while a marker file exists.
const WRAP_DRIVER: &str = r#"cd $DATA.bin && mkdir real && cp -P demo-store real && cat >new <<END
#!/bin/sh
case \$1 in
prepare) exec $PWD/real/demo-store position >$DATA.prepared ;;
position) [ ! -e $DATA.stuck ] || exec echo '{"health": "stuck"}' ;;
esac
exec $PWD/real/demo-store "\$@"
END
chmod +x new && mv new demo-store"#;

/// Begins and ends with the primary at paris.
fn assert_move_is_prepared_and_stuck_primary_hands_over(scenario: &ReplicationScenario) {
    for site in [PARIS, ROME] {
        scenario.run_shell(site, WRAP_DRIVER).unwrap();
    }
    scenario.run_tierce_checked(ROME, "tickets move db --to rome");
    scenario.run_shell(PARIS, "grep primary $DATA.prepared").unwrap();
    scenario.wait_for_copy_states(ROME, [Standby, Primary]);

    scenario.run_tierce_checked(ROME, "tickets hold db");
    scenario.run_shell(ROME, "touch $DATA.stuck").unwrap();
    let status = scenario.wait_for_status_text(PARIS, "is stuck");
    assert!(status.contains("critical"), "{status}");
    scenario.run_tierce_checked(ROME, "tickets resume db");
    scenario.wait_for_copy_states(ROME, [Primary, Unknown]);
    scenario.run_shell(ROME, "rm $DATA.stuck").unwrap();
    scenario.wait_for_copy_states(ROME, [Primary, Standby]);
}

#[test]
fn hook_receives_promotion_and_lost_copy_alerts() {
    let Some(mut scenario) = ReplicationScenario::start("demo", "max-loss = \"1MiB\"") else {
        return;
    };
    let (file, log) = (scenario.cluster.config_path(ROME), scenario.cluster.shared_path("alerts"));
    let line = "$TIERCE_ALERT_CHANGE $TIERCE_ALERT_SITE $TIERCE_ALERT_COPY $TIERCE_ALERT_STATE";
    let alert = format!(
        "\n[[alert]]\nname = 'log'\non = ['data']\nprogram = ['/bin/sh', '-c', 'echo {line} >>{}']",
        log.display()
    );
    fs::write(&file, fs::read_to_string(&file).unwrap() + &alert).unwrap();
    scenario.run_tierce_checked(ROME, "config reload");
    scenario.wait_for_copy_states(ROME, [Primary, Standby]);
    assert_move_is_prepared_and_stuck_primary_hands_over(&scenario);
    scenario.wait_until(ROME, "the hook has caught up", || {
        let content = fs::read_to_string(&log).ok()?;
        (content.contains("stuck rome") && content.contains("promoted paris")).then_some(())
    });
    fs::write(&log, "").unwrap();
    scenario.cluster.power_off(PARIS);
    for expected in ["promoted rome", "state rome primary", "state paris unknown"] {
        scenario.wait_until(ROME, expected, || {
            fs::read_to_string(&log).ok().filter(|content| content.contains(expected))
        });
    }
}
