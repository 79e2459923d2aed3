//! Reads what released versions have written. See docs/reference/compatibility.md.

mod bytes;
mod cluster;
mod files;
mod messages;
mod sampler;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tierce_tests::golden::ADVICE;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Asserts that `current` equals `released`, except that its objects may have more keys.
fn assert_contains(current: &Value, released: &Value, at: &str) {
    match (current, released) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, value) in fields {
                assert_contains(&current[key], value, &format!("{at} {key}"));
            }
        }
        (Value::Array(current), Value::Array(released)) if current.len() == released.len() => {
            for (current, released) in current.iter().zip(released) {
                assert_contains(current, released, at);
            }
        }
        _ => assert_eq!(current, released, "{at}: {ADVICE}"),
    }
}

/// Writing the value again reveals a renamed field, which a default would hide.
fn assert_json_survives<T: Serialize + DeserializeOwned>(json: &str, at: &str) {
    let value: T =
        serde_json::from_slice(json.as_bytes()).unwrap_or_else(|e| panic!("{at}: {e}: {ADVICE}"));
    let current = serde_json::to_value(value).unwrap();
    assert_contains(&current, &serde_json::from_str(json).unwrap(), at);
}
