//! Hole 10: an arbitrator that loses its votes in a restart.

use std::time::Duration;

use tierce_rig::tierce::ARBITRATOR;

use super::runner::{BoothLab, TierceLab};
use crate::fault::POST_FAULT_OBSERVATION_TIME;

const RESTART_COUNT: usize = 4;
/// The longest random pause before each restart. It spreads the restarts around the takeover, which
/// happens about one second after the holder is isolated.
const MAX_RESTART_INTERVAL: Duration = Duration::from_millis(800);

pub(crate) fn restart_arbitrator(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    lab.cluster.net().isolate(holder);
    for _ in 0..RESTART_COUNT {
        std::thread::sleep(lab.random.duration_up_to(MAX_RESTART_INTERVAL));
        anyhow::ensure!(
            lab.cluster.is_daemon_running(ARBITRATOR),
            "the arbitrator did not come up again"
        );
        lab.cluster.kill_daemon(ARBITRATOR);
        lab.cluster.start_daemon(ARBITRATOR)?;
    }
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(format!("the arbitrator was killed {RESTART_COUNT} times"))
}

pub(crate) fn booth_restart_arbitrator(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    lab.booth.net().isolate(0);
    for _ in 0..RESTART_COUNT {
        std::thread::sleep(lab.random.duration_up_to(MAX_RESTART_INTERVAL));
        lab.booth.kill_daemon(2);
        lab.booth.start_daemon(2)?;
    }
    std::thread::sleep(POST_FAULT_OBSERVATION_TIME);
    Ok(lab.grant_overlap())
}
