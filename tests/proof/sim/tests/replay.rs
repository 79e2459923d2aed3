//! A recorded run must replay with identical effects, also after a round trip through JSON.

use tierce_sim::plan::{SimConfig, generate_plan};
use tierce_sim::simulation::run_with_events;
use tierce_ticket::replay::{RecordedEvent, Replayer};

#[test]
fn replay_reproduces_recorded_effects() {
    for seed in [1, 3, 6] {
        let plan = generate_plan(seed, &SimConfig::from_seed(seed), 40);
        let (result, events) = run_with_events(seed, &plan);
        assert!(result.is_ok(), "{result:?}");
        assert!(events.len() > 1_000, "{} events", events.len());
        let mut replayer = Replayer::default();
        for (n, event) in events.iter().enumerate() {
            let line = serde_json::to_string(event).expect("every event can be written");
            let parsed: RecordedEvent = serde_json::from_str(&line).expect("the event parses");
            assert_eq!(parsed, *event);
            let played = replayer.replay_event(&parsed).expect("the event replays");
            assert!(
                played.matches_recording,
                "seed {seed}, event {n}: {line}\n{:?}",
                played.effects
            );
        }
        assert!(replayer.running_members().count() > 2);
    }
}
