//! A cron expression in its time zone.
//!
//! A local time that daylight saving skips runs later by the length of the gap. A local time that occurs
//! twice runs once, unless the hour field starts with `*`.

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::PatternError;
use super::fields::Fields;

/// Longest name of a time zone.
const ZONE_BYTES_MAX: usize = 64;
/// The largest daylight saving shift of any zone.
const SHIFT_MAX: SignedDuration = SignedDuration::from_hours(2);

/// An expression in its time zone.
#[derive(Debug)]
pub(crate) struct Pattern {
    fields: Fields,
    zone: TimeZone,
}

impl Pattern {
    /// Parses an expression in the given IANA time zone, or in the system time zone.
    pub(crate) fn parse(text: &str, zone: Option<&str>, needs_both_days: bool) -> Result<Self, PatternError> {
        let fields = Fields::parse(text, needs_both_days)?;
        let zone = match zone {
            Some(name) if name.len() <= ZONE_BYTES_MAX => {
                TimeZone::get(name).map_err(|_| PatternError::Zone(name.to_owned()))?
            }
            Some(_) => return Err(PatternError::Zone("a long name".to_owned())),
            None => TimeZone::system(),
        };
        fields.next(DateTime::ZERO).ok_or(PatternError::Never)?;
        Ok(Self { fields, zone })
    }

    /// The first occurrence after `after_ms`, in ms since the Unix epoch.
    pub(crate) fn next(&self, after_ms: u64) -> Option<u64> {
        let after = timestamp(after_ms)?;
        // Near a transition, local time is not monotonic: search from the local time on each side of it.
        let sides = [after.checked_sub(SHIFT_MAX).ok()?, after.checked_add(SHIFT_MAX).ok()?];
        let candidates = sides.into_iter().filter_map(|side| {
            let first = self.fields.next(self.zone.to_offset(side).to_datetime(after));
            std::iter::successors(first, |local| self.fields.next(*local))
                .find_map(|local| self.resolve(local, after))
        });
        u64::try_from(candidates.min()?.as_millisecond()).ok()
    }

    /// The first instant later than `since` at which a local time runs.
    fn resolve(&self, local: DateTime, since: Timestamp) -> Option<Timestamp> {
        let offsets = match self.zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => [Some(offset), None],
            AmbiguousOffset::Gap { before, .. } => [Some(before), None],
            AmbiguousOffset::Fold { before, after } => [Some(before), self.fields.any_hour.then_some(after)],
        };
        offsets.into_iter().filter_map(|offset| offset?.to_timestamp(local).ok()).find(|time| *time > since)
    }
}

fn timestamp(ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    fn ms(text: &str) -> u64 {
        u64::try_from(text.parse::<Timestamp>().expect("valid timestamp").as_millisecond())
            .expect("after 1970")
    }

    /// Returns the next `count` occurrences as strings.
    fn times(text: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let pattern = Pattern::parse(text, Some(zone), false).expect("valid expression");
        let mut at = ms(after);
        (0..count)
            .map(|_| {
                at = pattern.next(at).expect("next occurrence");
                timestamp(at).expect("valid timestamp").to_string()
            })
            .collect()
    }

    #[test]
    fn occurrences_follow_the_time_zone() {
        let summer = times("0 9 * * *", "Europe/Rome", "2026-07-01T07:00:00Z", 2);
        assert_eq!(summer, ["2026-07-02T07:00:00Z", "2026-07-03T07:00:00Z"]);
        let winter = times("0 9 * * *", "Europe/Rome", "2026-12-01T07:59:59.999Z", 1);
        assert_eq!(winter, ["2026-12-01T08:00:00Z"]);
        let hourly = times("30 * * * 1-5", "Asia/Kolkata", "2026-12-04T17:59:00Z", 2);
        assert_eq!(hourly, ["2026-12-04T18:00:00Z", "2026-12-06T19:00:00Z"], "the weekend is skipped");
        assert_eq!(times("@yearly", "UTC", "2026-12-01T00:00:00Z", 1), ["2027-01-01T00:00:00Z"]);
        assert_eq!(times("0 0 29 2 *", "UTC", "2026-12-01T00:00:00Z", 1), ["2028-02-29T00:00:00Z"]);
    }

    fn assert_next(cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            assert_eq!(times(text, "UTC", "2026-12-25T00:35:00Z", 1), [format!("{expected}:00Z")], "{text}");
        }
    }

    #[test]
    fn last_nearest_and_nth_days_work_in_every_month() {
        assert_next(&[
            ("0 0 L * *", "2026-12-31T00:00"),
            ("0 0 L 12 *", "2026-12-31T00:00"),
            ("0 0 L 2 *", "2027-02-28T00:00"),
            ("0 0 * * 1L", "2026-12-28T00:00"),
            ("0 0 * * 7L", "2026-12-27T00:00"),
            ("0 0 27W * *", "2026-12-28T00:00"),
            ("0 0 31W 1 *", "2027-01-29T00:00"),
            ("0 0 1W 5 *", "2027-05-03T00:00"),
            ("0 0 * * FRI#3", "2027-01-15T00:00"),
            ("0 0 * 2 1#5", "2044-02-29T00:00"),
        ]);
    }

    #[test]
    fn syntax_matches_bunqueue() {
        assert_next(&[
            ("*/60 * * * *", "2026-12-25T01:00"),
            ("0 */24 * * *", "2026-12-26T00:00"),
            ("*/60 * * * * *", "2026-12-25T00:36"),
            ("0 9 * * monday", "2026-12-28T09:00"),
            ("0 9 1 March-MAY *", "2027-03-01T09:00"),
            ("@DAILY", "2026-12-26T00:00"),
            ("0 9 */2 * 1", "2026-12-25T09:00"),
            ("0 9 1 * */2", "2026-12-26T09:00"),
        ]);
        let spring = times("0 */2 * * *", "Europe/Berlin", "2027-03-28T00:11:00Z", 2);
        assert_eq!(spring, ["2027-03-28T01:00:00Z", "2027-03-28T02:00:00Z"]);
    }

    #[test]
    fn six_field_expression_starts_with_seconds() {
        let actual = times("*/20 * * * * *", "UTC", "2026-12-01T00:00:00Z", 4);
        let expected =
            ["00:00:20Z", "00:00:40Z", "00:01:00Z", "00:01:20Z"].map(|t| format!("2026-12-01T{t}"));
        assert_eq!(actual, expected);
        let actual = times("5,50-52/2 0 12 * * *", "UTC", "2026-12-01T12:00:05Z", 3);
        let expected = ["2026-12-01T12:00:50Z", "2026-12-01T12:00:52Z", "2026-12-02T12:00:05Z"];
        assert_eq!(actual, expected);
    }

    #[test]
    fn skipped_local_time_runs_later_and_repeated_local_time_runs_once() {
        // The hour from 02:00 is skipped on 29 March and repeated on 25 October.
        let spring = times("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", 2);
        assert_eq!(spring, ["2026-03-29T01:30:00Z", "2026-03-30T00:30:00Z"]);
        let autumn = times("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let within = times("30 2 * * *", "Europe/Berlin", "2026-10-25T01:10:00Z", 1);
        assert_eq!(within, ["2026-10-26T01:30:00Z"], "the repeated hour does not run again");
        let actual = times("* * 2-3 * * *", "Europe/Berlin", "2026-10-25T01:00:00Z", 1);
        assert_eq!(actual, ["2026-10-25T02:00:00Z"], "the repeated hour is skipped entirely");
    }

    #[test]
    fn wildcard_hours_continue_through_daylight_saving_changes() {
        let spring = times("*/30 * * * *", "Europe/Berlin", "2026-03-29T00:30:00Z", 3);
        assert_eq!(spring, ["2026-03-29T01:00:00Z", "2026-03-29T01:30:00Z", "2026-03-29T02:00:00Z"]);
        let autumn = times("0 * * * *", "Europe/Berlin", "2026-10-24T23:00:00Z", 3);
        assert_eq!(autumn, ["2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z", "2026-10-25T02:00:00Z"]);
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        let error = |text: &str, zone| Pattern::parse(text, zone, false).expect_err(text);
        assert_eq!(error("nonsense", None), PatternError::Fields(1));
        assert_eq!(error("* * * *", None), PatternError::Fields(4));
        assert_eq!(error("* * * * * * *", None), PatternError::Fields(7));
        for text in
            ["99 * * * *", "* 24 * * *", "60 * * * * *", "*/0 * * * * *", "5-1 * * * * *", "x * * * *"]
        {
            assert_eq!(error(text, None), PatternError::Field, "{text}");
        }
        assert_eq!(error("* * * * *", Some("Mars/Base")), PatternError::Zone("Mars/Base".to_owned()));
        assert_eq!(error("0 0 30 2 *", None), PatternError::Never);
        assert!(Pattern::parse("* * * * *", None, false).is_ok(), "the time zone is optional");
    }

    #[test]
    fn parsing_never_panics() {
        // The last alternative always parses.
        let texts = "[0-9*,/LW#A-Za-z @-]{0,40}|[1-6*]( [1-6*]){4}";
        let accepted = Cell::new(0);
        proptest!(ProptestConfig::with_cases(512), |(text in texts, zone in "[A-Za-z/_+0-9-]{0,20}")| {
            let _ = Pattern::parse(&text, Some(&zone), false);
            accepted.set(accepted.get() + u32::from(Pattern::parse(&text, None, false).is_ok()));
        });
        assert!(accepted.get() > 0);
    }

    proptest! {
        #[test]
        fn next_returns_the_earliest_later_occurrence(
            minute in 0..60_u64, step in 1..24_u64, after in 0..4_000_000_000_u64,
        ) {
            let pattern = Pattern::parse(&format!("{minute} */{step} * * *"), Some("America/New_York"), false).expect("valid expression");
            let after_ms = after * 1000;
            let next = pattern.next(after_ms).expect("next occurrence");
            prop_assert!(next > after_ms);
            prop_assert_eq!(pattern.next(next - 1), Some(next));
            // Starting halfway finds the same occurrence.
            prop_assert_eq!(pattern.next(after_ms + (next - after_ms) / 2), Some(next).filter(|n| *n > after_ms + (next - after_ms) / 2).or(pattern.next(next)));
        }
    }
}
