//! Tests the parsing of `PowerState`.

use super::*;

#[test]
fn only_exact_off_state_counts_as_off() {
    for state in [json!("PoweringOff"), json!("Paused"), json!(null), json!("off"), json!(0)] {
        assert!(parse_state_value(&state).is_err(), "{state}");
    }
    assert_eq!(parse_state_value(&json!("Off")), Ok(HasPower(false)));
    assert!(parse_power_state(&Value::Null).is_err());
}

fn parse_state_value(value: &Value) -> Result<HasPower, Failure> {
    parse_power_state(&json!({ "PowerState": value }))
}
