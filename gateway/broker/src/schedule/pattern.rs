//! A cron expression in its time zone.
//!
//! A local time that daylight saving skips runs later by the length of the gap. A local time that occurs twice
//! runs once, unless the hour field starts with `*`.

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::fields::{DayRule, Fields};
use super::legacy;

/// Longest name of a time zone.
const ZONE_BYTES_MAX: usize = 64;
/// The largest daylight saving shift of any zone.
const SHIFT_MAX: SignedDuration = SignedDuration::from_hours(2);

/// Why a cron expression is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// Another number of fields than five or six.
    #[error("five fields, or six with leading seconds, not {0}")]
    Fields(usize),
    /// A field that says nothing, or something that is not in its range.
    #[error("value out of range for field")]
    Field,
    /// No such time zone.
    #[error("unknown time zone '{0}'")]
    Zone(String),
    /// Its time never comes, such as the 30th of February.
    #[error("no time matches")]
    Never,
}

/// An expression in its time zone.
#[derive(Debug)]
pub(crate) struct Pattern {
    fields: Fields,
    zone: TimeZone,
}

impl Pattern {
    /// Reads an expression. `zone`: IANA name; None: the machine's.
    pub(crate) fn parse(text: &str, zone: Option<&str>) -> Result<Self, PatternError> {
        let fields = match legacy::unmark(text) {
            Some(expression) => Fields::parse(expression, DayRule::Both)?,
            None => Fields::parse(text, DayRule::Either)?,
        };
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
    use proptest::prelude::*;

    use super::*;

    fn ms(text: &str) -> u64 {
        u64::try_from(text.parse::<Timestamp>().expect("a time").as_millisecond()).expect("after 1970")
    }

    /// Times behind one, as text.
    fn times(text: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let pattern = Pattern::parse(text, Some(zone)).expect("right");
        let mut at = ms(after);
        (0..count)
            .map(|_| {
                at = pattern.next(at).expect("there is one");
                timestamp(at).expect("a time").to_string()
            })
            .collect()
    }

    #[test]
    fn times_are_those_of_the_zone() {
        let summer = times("0 9 * * *", "Europe/Rome", "2026-07-01T07:00:00Z", 2);
        assert_eq!(summer, ["2026-07-02T07:00:00Z", "2026-07-03T07:00:00Z"]);
        let winter = times("0 9 * * *", "Europe/Rome", "2026-12-01T07:59:59.999Z", 1);
        assert_eq!(winter, ["2026-12-01T08:00:00Z"]);
        let hourly = times("30 * * * 1-5", "Asia/Kolkata", "2026-12-04T17:59:00Z", 2);
        assert_eq!(hourly, ["2026-12-04T18:00:00Z", "2026-12-06T19:00:00Z"], "a weekend is passed over");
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
    fn the_dialect_is_that_of_bunqueue() {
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
    fn seconds_come_first_of_six_fields() {
        let each = times("*/20 * * * * *", "UTC", "2026-12-01T00:00:00Z", 4);
        let wanted = ["00:00:20Z", "00:00:40Z", "00:01:00Z", "00:01:20Z"].map(|t| format!("2026-12-01T{t}"));
        assert_eq!(each, wanted);
        let some = times("5,50-52/2 0 12 * * *", "UTC", "2026-12-01T12:00:05Z", 3);
        let wanted = ["2026-12-01T12:00:50Z", "2026-12-01T12:00:52Z", "2026-12-02T12:00:05Z"];
        assert_eq!(some, wanted);
    }

    #[test]
    fn time_that_the_clock_leaves_out_comes_later_and_one_that_it_gives_twice_comes_once() {
        // 02:00 to 03:00 is left out on the 29th of March, and comes twice on the 25th of October
        let spring = times("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", 2);
        assert_eq!(spring, ["2026-03-29T01:30:00Z", "2026-03-30T00:30:00Z"]);
        let autumn = times("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let within = times("30 2 * * *", "Europe/Berlin", "2026-10-25T01:10:00Z", 1);
        assert_eq!(within, ["2026-10-26T01:30:00Z"], "it has been, though the clock shows an earlier time");
        let each = times("* * 2-3 * * *", "Europe/Berlin", "2026-10-25T01:00:00Z", 1);
        assert_eq!(each, ["2026-10-25T02:00:00Z"], "every second has been until three o'clock");
    }

    #[test]
    fn intervals_go_on_through_a_change_of_the_clock() {
        let spring = times("*/30 * * * *", "Europe/Berlin", "2026-03-29T00:30:00Z", 3);
        assert_eq!(spring, ["2026-03-29T01:00:00Z", "2026-03-29T01:30:00Z", "2026-03-29T02:00:00Z"]);
        let autumn = times("0 * * * *", "Europe/Berlin", "2026-10-24T23:00:00Z", 3);
        assert_eq!(autumn, ["2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z", "2026-10-25T02:00:00Z"]);
    }

    #[test]
    fn what_says_nothing_is_refused() {
        let why = |text: &str, zone| Pattern::parse(text, zone).expect_err(text);
        assert_eq!(why("nonsense", None), PatternError::Fields(1));
        assert_eq!(why("* * * *", None), PatternError::Fields(4));
        assert_eq!(why("* * * * * * *", None), PatternError::Fields(7));
        for text in
            ["99 * * * *", "* 24 * * *", "60 * * * * *", "*/0 * * * * *", "5-1 * * * * *", "x * * * *"]
        {
            assert_eq!(why(text, None), PatternError::Field, "{text}");
        }
        assert_eq!(why("* * * * *", Some("Mars/Base")), PatternError::Zone("Mars/Base".to_owned()));
        assert_eq!(why("0 0 30 2 *", None), PatternError::Never);
        assert!(Pattern::parse("* * * * *", None).is_ok(), "the machine's zone");
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[0-9*,/LW#A-Za-z @-]{0,40}", zone in "[A-Za-z/_+0-9-]{0,20}") {
            let _ = Pattern::parse(&text, Some(&zone));
            let _ = Pattern::parse(&text, None);
        }

        #[test]
        fn next_time_is_behind_and_no_earlier_one_is_left_out(
            minute in 0..60_u64, step in 1..24_u64, after in 0..4_000_000_000_u64,
        ) {
            let pattern = Pattern::parse(&format!("{minute} */{step} * * *"), Some("America/New_York")).expect("right");
            let after_ms = after * 1000;
            let next = pattern.next(after_ms).expect("there is one");
            prop_assert!(next > after_ms);
            prop_assert_eq!(pattern.next(next - 1), Some(next));
            // somewhere in between: the same one
            prop_assert_eq!(pattern.next(after_ms + (next - after_ms) / 2), Some(next).filter(|n| *n > after_ms + (next - after_ms) / 2).or(pattern.next(next)));
        }
    }
}
