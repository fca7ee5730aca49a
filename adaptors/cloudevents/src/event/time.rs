//! RFC 3339 timestamps. They are validated but not reformatted, which preserves any precision.

/// Checks a timestamp. Lower-case `t` and `z`, leap seconds and the offset `-00:00` are valid.
pub(crate) fn check(text: &str) -> Result<(), &'static str> {
    parse(text).map(|_| ()).ok_or("is not an RFC 3339 timestamp")
}

/// Converts a timestamp to Unix milliseconds. Returns `None` if it is malformed.
pub(crate) fn to_unix_ms(text: &str) -> Option<i64> {
    let parts = parse(text)?;
    let days = days_from_civil(parts.year, parts.month, parts.day);
    let seconds = days * 86_400 + parts.hour * 3600 + parts.minute * 60 + parts.second - parts.offset_s;
    Some(seconds * 1000 + parts.milli)
}

/// Formats Unix milliseconds as RFC 3339.
pub(crate) fn format_time(ms: u64) -> String {
    let stamp = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    stamp.map(|stamp| stamp.to_string()).unwrap_or_default()
}

/// Returns a valid timestamp, restoring the zero seconds that JVM producers omit.
pub(crate) fn repaired(text: &str) -> Option<std::borrow::Cow<'_, str>> {
    if parse(text).is_some() {
        return Some(text.into());
    }
    let (head, tail) = text.split_at_checked(16)?;
    let with_seconds = format!("{head}:00{tail}");
    parse(&with_seconds).is_some().then(|| with_seconds.into())
}

/// The fields of a parsed timestamp.
struct Parts {
    year: i64,
    month: i64,
    day: i64,
    hour: i64,
    minute: i64,
    second: i64,
    milli: i64,
    offset_s: i64,
}

/// Parses a timestamp, whose fields are at these byte offsets:
///
/// ```text
/// 0    4 5  7 8  10 11 13 14 16 17 19
/// YYYY - MM - DD T  hh :  mm :  ss [.f+] (Z | +hh:mm | -hh:mm)
/// ```
fn parse(text: &str) -> Option<Parts> {
    let bytes = text.as_bytes();
    let number = |from: usize, to: usize| -> Option<i64> {
        let digits = bytes.get(from..to)?;
        digits
            .iter()
            .try_fold(0, |sum, byte| byte.is_ascii_digit().then(|| sum * 10 + i64::from(byte - b'0')))
    };
    let expect = |at: usize, allowed: &[u8]| bytes.get(at).filter(|byte| allowed.contains(byte)).map(|_| ());
    let year = number(0, 4)?;
    let month = number(5, 7)?;
    let day = number(8, 10)?;
    let hour = number(11, 13)?;
    let minute = number(14, 16)?;
    let second = number(17, 19)?;
    expect(4, b"-")
        .and(expect(7, b"-"))
        .and(expect(10, b"Tt"))
        .and(expect(13, b":"))
        .and(expect(16, b":"))?;
    let mut at = 19;
    let mut milli = 0;
    if bytes.get(at) == Some(&b'.') {
        let digits = bytes.get(at + 1..)?.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return None;
        }
        let precision = digits.min(3);
        milli = number(at + 1, at + 1 + precision)? * [1, 100, 10, 1].get(precision).copied().unwrap_or(1);
        at += 1 + digits;
    }
    let offset_s = match bytes.get(at..)? {
        b"Z" | b"z" => 0,
        [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
            let hours = number(at + 1, at + 3)?;
            let minutes = number(at + 4, at + 6)?;
            if hours > 23 || minutes > 59 {
                return None;
            }
            let offset = hours * 3600 + minutes * 60;
            if *sign == b'-' { -offset } else { offset }
        }
        _ => return None,
    };
    let in_range = (1..=12).contains(&month)
        && (1..=days_in_month(year, month)).contains(&day)
        && hour <= 23
        && minute <= 59
        && second <= 60;
    in_range.then_some(Parts { year, month, day, hour, minute, second, milli, offset_s })
}

fn days_in_month(year: i64, month: i64) -> i64 {
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the days since 1970-01-01 in the proleptic Gregorian calendar. Years start in March, so that the
/// leap day is the last day of its year.
fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    // This is Howard Hinnant's algorithm. An era is 400 years or 146,097 days, and 1970-01-01 is 719,468
    // days after 0000-03-01.
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_valid_timestamps() {
        for text in [
            "2026-11-30T22:51:27.087065Z",
            "2026-11-30T22:51:27+00:00",
            "2026-11-30t22:51:27z",
            "2016-12-31T23:59:60Z",
            "2026-02-28T00:00:00.123456789012345678-00:00",
            "2024-02-29T12:00:00+14:00",
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
    }

    #[test]
    fn rejects_malformed_timestamps() {
        for text in [
            "",
            "2026-11-30",
            "2026-11-30 22:51:27Z",
            "2026-11-30T22:51:27",
            "2026-11-30T22:51Z",
            "2026-13-01T00:00:00Z",
            "2026-02-29T00:00:00Z",
            "2026-11-30T24:00:00Z",
            "2026-11-30T22:51:61Z",
            "2026-11-30T22:51:27.Z",
            "2026-11-30T22:51:27+0100",
            "2026-11-30T22:51:27+24:00",
            "2026-11-30T22:51:27Zx",
            "２026-11-30T22:51:27Z",
            "yesterday",
        ] {
            assert!(check(text).is_err(), "{text}");
        }
    }

    #[test]
    fn unix_time_agrees_with_known_instants() {
        assert_eq!(to_unix_ms("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(to_unix_ms("2000-03-01T00:00:00.25Z"), Some(951_868_800_250));
        assert_eq!(to_unix_ms("2026-12-01T01:00:00+01:00"), Some(1_796_083_200_000));
        assert_eq!(to_unix_ms("1969-12-31T23:59:59.9Z"), Some(-100));
    }

    #[test]
    fn restores_missing_seconds() {
        assert_eq!(repaired("2026-01-01T00:00Z").as_deref(), Some("2026-01-01T00:00:00Z"));
        assert_eq!(repaired("2026-01-01T00:00:01Z").as_deref(), Some("2026-01-01T00:00:01Z"));
        assert_eq!(repaired("soon"), None);
        assert_eq!(repaired("ääääääääääää"), None);
    }
}
