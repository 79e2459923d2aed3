//! Tests the alerts for state changes of data copies.

use std::fs;

use tierce_api::control::CopyState::{Primary, Standby};
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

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
    scenario.cluster.power_off(PARIS);
    for expected in ["promoted rome", "state rome primary", "state paris unknown"] {
        scenario.wait_until(ROME, expected, || {
            fs::read_to_string(&log).ok().filter(|content| content.contains(expected))
        });
    }
}
