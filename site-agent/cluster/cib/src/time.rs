//! Moments, calendar spans and calendar fields, as rules use them.
//!
//! Nothing here reads a clock. "Now" is an argument, and includes the cluster's UTC offset. That is
//! needed because dates without an offset, and the fields of a `date_spec`, are in local time.
//!
//! Dates are ISO 8601, in the forms that Pacemaker's `iso8601` accepts: calendar ("2019-09-24"),
//! ordinal ("2005-020") and week ("2009-W53-7"). A time and an offset may follow, after a blank or
//! a `T`. This parser differs from Pacemaker 2.1 in two points. It refuses trailing text, which
//! Pacemaker ignores. It also accepts an offset directly after the time ("12:30:00+02:00"), where
//! Pacemaker needs a blank.

use std::cmp::Ordering;

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, ISOWeekDate, Time, Weekday};
use jiff::tz::Offset;

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// A point in time with a UTC offset. Equality and ordering ignore the offset.
#[derive(Clone, Copy, Debug, Eq)]
pub struct Moment {
    // This is not a `jiff::Timestamp`, whose range ends before 9999-12-31. Rules use that date to
    // mean "never".
    local_time: DateTime,
    utc_offset: Offset,
}

impl PartialEq for Moment {
    fn eq(&self, other: &Self) -> bool {
        self.epoch_seconds() == other.epoch_seconds()
    }
}

impl Ord for Moment {
    fn cmp(&self, other: &Self) -> Ordering {
        self.epoch_seconds().cmp(&other.epoch_seconds())
    }
}

impl PartialOrd for Moment {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The calendar fields of a moment, in its local time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CalendarFields {
    pub year: i64,
    /// 1 to 12.
    pub month: i64,
    /// 1 to 31.
    pub month_day: i64,
    /// 1 to 366.
    pub year_day: i64,
    /// 1 (Monday) to 7.
    pub week_day: i64,
    /// The year that the ISO week is counted in.
    pub iso_week_year: i64,
    /// 1 to 53.
    pub iso_week: i64,
    /// 0 to 23.
    pub hour: i64,
    /// 0 to 59.
    pub minute: i64,
    /// 0 to 59.
    pub second: i64,
}

impl Moment {
    /// `seconds` counts from the Unix epoch, and `offset` is in seconds east of UTC. Returns `None`
    /// if either is out of range.
    pub fn from_epoch_seconds(seconds: i64, offset: i32) -> Option<Moment> {
        let since_epoch = SignedDuration::from_secs(seconds.checked_add(offset.into())?);
        let local = UNIX_EPOCH.checked_add(since_epoch).ok()?;
        Some(Moment { local_time: local, utc_offset: Offset::from_seconds(offset).ok()? })
    }

    /// Returns the moment at the Unix time `epoch`, with the UTC offset of `self`.
    pub fn with_epoch_seconds(self, epoch: i64) -> Option<Moment> {
        Moment::from_epoch_seconds(epoch, self.utc_offset.seconds())
    }

    /// Returns `self` unchanged if the UTC date would be outside the supported years, -9999 to
    /// 9999.
    #[must_use]
    pub fn to_utc(self) -> Moment {
        Moment::from_epoch_seconds(self.epoch_seconds(), 0).unwrap_or(self)
    }

    /// Seconds since 1970 UTC.
    pub fn epoch_seconds(self) -> i64 {
        self.local_time.duration_since(UNIX_EPOCH).as_secs() - i64::from(self.utc_offset.seconds())
    }

    /// Parses a date, a time, or both. A missing date or UTC offset is taken from `now`.
    pub fn parse(text: &str, now: Moment) -> Option<Moment> {
        if text == "now" {
            return Some(now);
        }
        let (date, rest) = match text.find([' ', 'T']) {
            Some(index) => (&text[..index], Some(&text[index + 1..])),
            None if text.contains(':') => ("", Some(text)),
            None => (text, None),
        };
        let date = match date {
            "" => rest.map(|_| now.local_time.date())?,
            "epoch" => {
                let epoch = Moment::from_epoch_seconds(0, 0)?;
                if rest.is_none() {
                    return Some(epoch);
                }
                epoch.local_time.date()
            }
            date => parse_date(date)?,
        };
        let ParsedTime { time, utc_offset: offset, is_next_day } = match rest.map(str::trim_start) {
            None | Some("") => {
                ParsedTime { time: Time::midnight(), utc_offset: None, is_next_day: false }
            }
            Some(rest) => parse_time(rest)?,
        };
        let date = if is_next_day { date.tomorrow().ok()? } else { date };
        let offset = offset.unwrap_or(now.utc_offset);
        Some(Moment { local_time: date.to_datetime(time), utc_offset: offset })
    }

    /// Years and months follow the calendar, and the day is clamped to the end of the month. The
    /// other units have a fixed length.
    pub fn checked_add(self, span: &CalendarSpan) -> Option<Moment> {
        let months = span.years.checked_mul(12)?.checked_add(span.months)?;
        let local = self.local_time.checked_add(jiff::Span::new().try_months(months).ok()?).ok()?;
        let length = span.days.checked_mul(86_400)?.checked_add(span.seconds)?;
        Some(Moment {
            local_time: local.checked_add(SignedDuration::from_secs(length)).ok()?,
            ..self
        })
    }

    pub fn calendar_fields(self) -> CalendarFields {
        let week = self.local_time.iso_week_date();
        CalendarFields {
            year: i64::from(self.local_time.year()),
            month: i64::from(self.local_time.month()),
            month_day: i64::from(self.local_time.day()),
            year_day: i64::from(self.local_time.day_of_year()),
            week_day: i64::from(self.local_time.weekday().to_monday_one_offset()),
            iso_week_year: i64::from(week.year()),
            iso_week: i64::from(week.week()),
            hour: i64::from(self.local_time.hour()),
            minute: i64::from(self.local_time.minute()),
            second: i64::from(self.local_time.second()),
        }
    }
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.local_time.date(), self.local_time.time())?;
        if self.utc_offset == Offset::UTC {
            return f.write_str("Z");
        }
        let sign = if self.utc_offset.is_negative() { '-' } else { '+' };
        let minutes = self.utc_offset.seconds().abs() / 60;
        write!(f, " {sign}{:02}:{:02}", minutes / 60, minutes % 60)
    }
}

/// Unlike `str::parse`, this rejects a sign.
fn parse_digits<T: std::str::FromStr>(text: &str, max_digits: usize) -> Option<T> {
    let has_valid_length = !text.is_empty() && text.len() <= max_digits;
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit());
    (has_valid_length && is_numeric).then(|| text.parse().ok())?
}

fn parse_date(text: &str) -> Option<Date> {
    let calendar = |year, month, day| {
        Date::new(parse_digits(year, 4)?, parse_digits(month, 2)?, parse_digits(day, 2)?).ok()
    };
    let ordinal = |year, day| {
        calendar(year, "1", "1")?.with().day_of_year(parse_digits(day, 3)?).build().ok()
    };
    let parts: Vec<&str> = text.split('-').collect();
    match parts[..] {
        [year, week, day] if week.starts_with('W') => {
            let day = Weekday::from_monday_one_offset(parse_digits(day, 1)?).ok()?;
            Some(
                ISOWeekDate::new(parse_digits(year, 4)?, parse_digits(&week[1..], 2)?, day)
                    .ok()?
                    .date(),
            )
        }
        [year, month, day] => calendar(year, month, day),
        [year, day] if day.len() == 3 => ordinal(year, day),
        [year, month] => calendar(year, month, "1"),
        [basic] if basic.is_ascii() && basic.len() == 8 => {
            calendar(&basic[..4], &basic[4..6], &basic[6..])
        }
        [basic] if basic.is_ascii() && basic.len() == 7 => ordinal(&basic[..4], &basic[4..]),
        _ => None,
    }
}

struct ParsedTime {
    time: Time,
    utc_offset: Option<Offset>,
    /// Set for "24:00", which is midnight of the following day.
    is_next_day: bool,
}

fn parse_time(text: &str) -> Option<ParsedTime> {
    let end = text.find(['Z', '+', '-', ' ']).unwrap_or(text.len());
    let (clock, offset) = (&text[..end], text[end..].trim());
    let clock = clock.split_once('.').map_or(clock, |(clock, _fraction)| clock);
    let (hour, minute, second) = parse_hms(clock)?;
    let offset = match offset {
        "" => None,
        "Z" => Some(Offset::UTC),
        signed => {
            let sign = if signed.starts_with('-') { -1 } else { 1 };
            let (hours, minutes, seconds) = parse_hms(signed.strip_prefix(['+', '-'])?)?;
            let valid = hours < 24 && minutes < 60 && seconds == 0;
            let seconds = sign * (i32::from(hours) * 3600 + i32::from(minutes) * 60);
            Some(Offset::from_seconds(seconds).ok().filter(|_| valid)?)
        }
    };
    if (hour, minute, second) == (24, 0, 0) {
        return Some(ParsedTime { time: Time::midnight(), utc_offset: offset, is_next_day: true });
    }
    Some(ParsedTime {
        time: Time::new(hour, minute, second, 0).ok()?,
        utc_offset: offset,
        is_next_day: false,
    })
}

/// Accepts "12", "12:30", "12:30:45", "1230" and "123045".
fn parse_hms(text: &str) -> Option<(i8, i8, i8)> {
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [hour, minute, second] => {
            Some((parse_digits(hour, 2)?, parse_digits(minute, 2)?, parse_digits(second, 2)?))
        }
        [hour, minute] => Some((parse_digits(hour, 2)?, parse_digits(minute, 2)?, 0)),
        [basic] if !basic.is_ascii() => None,
        [basic] => match basic.len() {
            1 | 2 => Some((parse_digits(basic, 2)?, 0, 0)),
            4 => Some((parse_digits(&basic[..2], 2)?, parse_digits(&basic[2..], 2)?, 0)),
            6 => {
                let (minute, second) =
                    (parse_digits(&basic[2..4], 2)?, parse_digits(&basic[4..], 2)?);
                Some((parse_digits(&basic[..2], 2)?, minute, second))
            }
            _ => None,
        },
        _ => None,
    }
}

/// A duration whose length can depend on the date to which it is added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CalendarSpan {
    pub years: i64,
    pub months: i64,
    /// Includes weeks, as seven days each.
    pub days: i64,
    /// Includes hours and minutes.
    pub seconds: i64,
}

impl CalendarSpan {
    /// Reads an ISO 8601 duration: "P1Y2M3DT4H5M6S", "P2W", "PT36H".
    pub fn parse(text: &str) -> Option<CalendarSpan> {
        let mut rest = text.strip_prefix('P').filter(|rest| !rest.is_empty())?;
        let mut span = CalendarSpan::default();
        let mut in_time = false;
        while !rest.is_empty() {
            if let Some(time) = rest.strip_prefix('T').filter(|_| !in_time) {
                in_time = true;
                rest = time;
                continue;
            }
            let sign_len = usize::from(rest.starts_with(['-', '+']));
            let digits = rest[sign_len..].bytes().take_while(u8::is_ascii_digit).count();
            let value: i64 = rest[..sign_len + digits].parse().ok()?;
            let unit = rest[sign_len + digits..].chars().next()?;
            rest = &rest[sign_len + digits + unit.len_utf8()..];
            let (field, factor) = match (in_time, unit) {
                (false, 'Y') => (&mut span.years, 1),
                (false, 'M') => (&mut span.months, 1),
                (false, 'W') => (&mut span.days, 7),
                (false, 'D') => (&mut span.days, 1),
                (true, 'M') => (&mut span.seconds, 60),
                // Accept hours and seconds without the `T`, because "P10S" is common.
                (_, 'H') => (&mut span.seconds, 3600),
                (_, 'S') => (&mut span.seconds, 1),
                _ => return None,
            };
            *field = field.checked_add(value.checked_mul(factor)?)?;
        }
        Some(span)
    }

    /// The length of the span if it starts at the Unix epoch, or `i64::MAX` on overflow.
    pub fn seconds_if_starting_at_epoch(&self) -> i64 {
        let start = Moment { local_time: UNIX_EPOCH, utc_offset: Offset::UTC };
        start.checked_add(self).map_or(i64::MAX, Moment::epoch_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed_now() -> Moment {
        Moment::from_epoch_seconds(1_700_000_000, 3600).unwrap()
    }

    fn parse_and_format(text: &str) -> Option<String> {
        Moment::parse(text, Moment::from_epoch_seconds(1_700_000_000, 0).unwrap())
            .map(|m| m.to_string())
    }

    #[test]
    fn parse_accepts_iso_8601_and_rejects_invalid_dates() {
        let cases = [
            ("2005-020T12:30", "2005-01-20 12:30:00Z"),
            ("2005-020", "2005-01-20 00:00:00Z"),
            ("2009-W53-7", "2010-01-03 00:00:00Z"),
            ("2014-05-07 00:28:00", "2014-05-07 00:28:00Z"),
            ("20050101T123000Z", "2005-01-01 12:30:00Z"),
            ("2005-01-01 24:00:00", "2005-01-02 00:00:00Z"),
            ("2005-01-01T12:30:00 -05:00", "2005-01-01 12:30:00 -05:00"),
            ("2005-01-01T12:30:00+0200", "2005-01-01 12:30:00 +02:00"),
            ("2005-1-1 1:3:4", "2005-01-01 01:03:04Z"),
            ("12:30", "2023-11-14 12:30:00Z"),
            ("T12", "2023-11-14 12:00:00Z"),
            ("9999-12-31 23:59:59", "9999-12-31 23:59:59Z"),
            ("epoch", "1970-01-01 00:00:00Z"),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_and_format(text).as_deref(), Some(expected), "{text}");
        }
        let invalid = [
            "",
            "foo",
            "2005",
            "2005-02-30",
            "2005-366",
            "2005-W54-1",
            "2005W011",
            "2005/01/01",
            "2005-01-01 24:00:01",
            "2005-01-01 12:60",
            "2005-01-01 12:30:00 +25:00",
            "2005-01-01 12:30:00 foo",
            "2005-13-01",
            "2005-00-01",
            "1700000000",
            "2005-01-01 é",
        ];
        for text in invalid {
            assert_eq!(parse_and_format(text), None, "{text}");
        }
    }

    #[test]
    fn date_without_offset_uses_local_time() {
        let moment = Moment::parse("2005-01-01 12:00", fixed_now()).unwrap();
        assert_eq!(moment, Moment::parse("2005-01-01 11:00Z", fixed_now()).unwrap());
    }

    #[test]
    fn adding_span_clamps_to_month_end_and_detects_overflow() {
        let add = |text: &str, span: &str| {
            let moment = Moment::parse(text, Moment::from_epoch_seconds(0, 0).unwrap()).unwrap();
            moment.checked_add(&CalendarSpan::parse(span).unwrap()).map(|moment| moment.to_string())
        };
        assert_eq!(add("2005-01-31", "P1M").as_deref(), Some("2005-02-28 00:00:00Z"));
        assert_eq!(add("2004-02-29", "P1Y").as_deref(), Some("2005-02-28 00:00:00Z"));
        assert_eq!(add("2005-01-31", "P1MT36H").as_deref(), Some("2005-03-01 12:00:00Z"));
        assert_eq!(add("2005-03-31", "P-1M").as_deref(), Some("2005-02-28 00:00:00Z"));
        assert_eq!(add("2005-03-31", "P9223372036854775807Y"), None);
        assert_eq!(add("2005-03-31 12:00", "PT9223372036854775807S"), None);
        assert_eq!(Moment::from_epoch_seconds(i64::MIN, 0), None);
    }

    #[test]
    fn span_parses_iso_8601_durations() {
        let span = CalendarSpan::parse("P1Y2M3DT4H5M6S").unwrap();
        assert_eq!(span, CalendarSpan { years: 1, months: 2, days: 3, seconds: 14_706 });
        assert_eq!(CalendarSpan::parse("P2W").unwrap().days, 14);
        assert_eq!(CalendarSpan::parse("P10S").unwrap().seconds, 10);
        for text in ["P", "P1.5D", "PT5", "5M", "P0001-02-03", "PT1D", "P1DTT1H"] {
            assert_eq!(CalendarSpan::parse(text), None, "{text}");
        }
    }

    #[test]
    fn calendar_fields_use_local_time() {
        let fields =
            Moment::parse("2010-01-03 23:59:58 -05:00", fixed_now()).unwrap().calendar_fields();
        assert_eq!((fields.year, fields.month, fields.month_day), (2010, 1, 3));
        assert_eq!((fields.iso_week_year, fields.iso_week, fields.week_day), (2009, 53, 7));
        assert_eq!((fields.hour, fields.minute, fields.second), (23, 59, 58));
        assert_eq!(fields.year_day, 3);
    }
}
