//! The current time with this machine's UTC offset. Dates in a CIB use that offset by default.

use std::time::SystemTime;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tierce_cib::time::Moment;

/// Returns `None` if the clock is before 1970 or beyond the calendar's range.
pub(crate) fn now() -> Option<Moment> {
    let now = Timestamp::try_from(SystemTime::now()).ok()?;
    let seconds = Some(now.as_second()).filter(|seconds| *seconds >= 0)?;
    Moment::from_epoch_seconds(seconds, system_zone().to_offset(now).seconds())
}

/// Returns the system's time zone, possibly without its name.
///
/// This reads /etc/localtime directly, because [`TimeZone::system`] first lists all of
/// /usr/share/zoneinfo. That takes 1.5 ms, which is longer than the scheduler needs for a small
/// cluster.
fn system_zone() -> TimeZone {
    if std::env::var_os("TZ").is_none()
        && let Ok(data) = std::fs::read("/etc/localtime")
        && let Ok(zone) = TimeZone::tzif("Local", &data)
    {
        return zone;
    }
    TimeZone::system()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn now_returns_plausible_time() {
        let now = now().expect("the clock works");
        assert!(now.epoch_seconds() > 1_700_000_000);
    }
}
