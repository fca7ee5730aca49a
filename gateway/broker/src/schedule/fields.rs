//! Parses the fields of a cron expression and matches them against local times.
//!
//! The dialect is that of `Bun.cron.parse`, which bunqueue uses, extended with `L`, `15W`, `5L` and `5#3`.

use jiff::civil::{Date, DateTime, Time, Weekday};

use super::PatternError;

/// The longest gap between two matching dates: 29 February on a given weekday, across a century.
const SEARCH_YEARS: i16 = 40;

/// A set of numbers below 64.
#[derive(Debug, Clone, Copy, Default)]
struct Set(u64);

impl Set {
    fn contains(self, value: i8) -> bool {
        self.0 >> value & 1 == 1
    }

    fn insert(&mut self, value: i8) {
        self.0 |= 1 << value;
    }

    fn starting_at(self, first: i8) -> impl Iterator<Item = i8> {
        (first..64 - self.0.leading_zeros() as i8).filter(move |value| self.contains(*value))
    }
}

/// The values that a field allows. `names` start at `min`.
struct Field {
    min: i8,
    max: i8,
    names: &'static str,
}

const SECOND_OR_MINUTE: Field = Field { min: 0, max: 59, names: "" };
const HOUR: Field = Field { min: 0, max: 23, names: "" };
const DAY: Field = Field { min: 1, max: 31, names: "" };
const WEEK: Field = Field { min: 1, max: 5, names: "" };
const MONTH: Field = Field {
    min: 1,
    max: 12,
    names: "january february march april may june july august september october november december",
};
/// Both 0 and 7 are Sunday.
const WEEKDAY: Field =
    Field { min: 0, max: 7, names: "sunday monday tuesday wednesday thursday friday saturday" };

impl Field {
    fn value(&self, text: &str) -> Option<i8> {
        let is_name = |name: &str| text.eq_ignore_ascii_case(name) || text.eq_ignore_ascii_case(&name[..3]);
        match self.names.split_whitespace().position(is_name) {
            Some(index) => Some(self.min + index as i8),
            None => text.parse().ok().filter(|value| (self.min..=self.max).contains(value)),
        }
    }

    /// Parses `*`, `a` or `a-b`, each with an optional `/step`.
    fn range(&self, item: &str) -> Option<impl Iterator<Item = i8>> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(step.parse::<usize>().ok().filter(|step| *step > 0)?)),
            None => (item, None),
        };
        let (first, last) = match range.split_once('-') {
            _ if range == "*" => (self.min, self.max),
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None if step.is_some() => (self.value(range)?, self.max),
            None => (self.value(range)?, self.value(range)?),
        };
        (first <= last).then(|| (first..=last).step_by(step.unwrap_or(1)))
    }

    fn list(&self, text: &str) -> Option<Set> {
        let mut set = Set::default();
        for item in text.split(',') {
            self.range(item)?.for_each(|value| set.insert(value));
        }
        Some(set)
    }
}

#[derive(Debug, Default)]
struct DaysOfMonth {
    days: Set,
    last: bool,
    nearest_weekday_to: Set,
}

impl DaysOfMonth {
    fn parse(text: &str) -> Option<Self> {
        let mut parsed = Self::default();
        for item in text.split(',') {
            if item == "L" {
                parsed.last = true;
            } else if let Some(day) = item.strip_suffix('W') {
                parsed.nearest_weekday_to.insert(DAY.value(day)?);
            } else {
                DAY.range(item)?.for_each(|day| parsed.days.insert(day));
            }
        }
        Some(parsed)
    }

    fn matches(&self, date: Date) -> bool {
        self.days.contains(date.day())
            || (self.last && date == date.last_of_month())
            || self
                .nearest_weekday_to
                .starting_at(1)
                .any(|day| nearest_weekday(date, day) == Some(date.day()))
    }
}

/// The Monday-to-Friday day closest to `day`, within the month.
fn nearest_weekday(month: Date, day: i8) -> Option<i8> {
    Some(match Date::new(month.year(), month.month(), day).ok()?.weekday() {
        Weekday::Saturday if day == 1 => 3,
        Weekday::Saturday => day - 1,
        Weekday::Sunday if day == month.days_in_month() => day - 2,
        Weekday::Sunday => day + 1,
        _ => day,
    })
}

#[derive(Debug, Default)]
struct DaysOfWeek {
    /// Weekdays that match in every week.
    every: Set,
    /// Weekdays that match on their last occurrence in the month, as in `5L`.
    last: Set,
    /// Weekdays that match on their nth occurrence in the month, as in `5#3`. Index 0 is the first.
    nth: [Set; 5],
}

impl DaysOfWeek {
    fn parse(text: &str) -> Option<Self> {
        let mut parsed = Self::default();
        for item in text.split(',') {
            if let Some(day) = item.strip_suffix('L') {
                parsed.last.insert(WEEKDAY.value(day)? % 7);
            } else if let Some((day, week)) = item.split_once('#') {
                parsed.nth[WEEK.value(week)? as usize - 1].insert(WEEKDAY.value(day)? % 7);
            } else {
                WEEKDAY.range(item)?.for_each(|day| parsed.every.insert(day % 7));
            }
        }
        Some(parsed)
    }

    fn matches(&self, date: Date) -> bool {
        let weekday = date.weekday().to_sunday_zero_offset();
        self.every.contains(weekday)
            || (self.last.contains(weekday) && date.day() + 7 > date.days_in_month())
            || self.nth[(date.day() as usize - 1) / 7].contains(weekday)
    }
}

/// A parsed expression.
#[derive(Debug)]
pub(super) struct Fields {
    seconds: Set,
    minutes: Set,
    hours: Set,
    days: DaysOfMonth,
    months: Set,
    weekdays: DaysOfWeek,
    /// A date must match both `days` and `weekdays`, instead of either.
    needs_both_days: bool,
    /// The hour field starts with `*`.
    pub(super) any_hour: bool,
}

impl Fields {
    pub(super) fn parse(text: &str, needs_both_days: bool) -> Result<Self, PatternError> {
        let mut fields: Vec<&str> = expand(text.trim()).split_ascii_whitespace().collect();
        if fields.len() == 5 {
            fields.insert(0, "0");
        }
        let [seconds, minutes, hours, days, months, weekdays] = fields[..] else {
            return Err(PatternError::Fields(fields.len()));
        };
        let parse = || {
            Some(Self {
                seconds: SECOND_OR_MINUTE.list(seconds)?,
                minutes: SECOND_OR_MINUTE.list(minutes)?,
                hours: HOUR.list(hours)?,
                days: DaysOfMonth::parse(days)?,
                months: MONTH.list(months)?,
                weekdays: DaysOfWeek::parse(weekdays)?,
                needs_both_days: needs_both_days || days == "*" || weekdays == "*",
                any_hour: hours.starts_with('*'),
            })
        };
        parse().ok_or(PatternError::Field)
    }

    /// The first matching local time after `after`.
    pub(super) fn next(&self, after: DateTime) -> Option<DateTime> {
        let mut date = after.date();
        let mut after_time = Some(after.time());
        while date.year() <= after.year() + SEARCH_YEARS {
            if !self.months.contains(date.month()) {
                date = date.last_of_month();
            } else if self.matches_day(date)
                && let Some(time) = self.next_time(after_time)
            {
                return Some(date.to_datetime(time));
            }
            date = date.tomorrow().ok()?;
            after_time = None;
        }
        None
    }

    fn matches_day(&self, date: Date) -> bool {
        if self.needs_both_days {
            self.days.matches(date) && self.weekdays.matches(date)
        } else {
            self.days.matches(date) || self.weekdays.matches(date)
        }
    }

    /// The first matching time of a day, or the first after `after`.
    fn next_time(&self, after: Option<Time>) -> Option<Time> {
        let from = after.map_or((0, 0, 0), |time| (time.hour(), time.minute(), time.second() + 1));
        self.hours.starting_at(from.0).find_map(|hour| {
            self.minutes.starting_at(if hour == from.0 { from.1 } else { 0 }).find_map(|minute| {
                let first_second = if (hour, minute) == (from.0, from.1) { from.2 } else { 0 };
                Time::new(hour, minute, self.seconds.starting_at(first_second).next()?, 0).ok()
            })
        })
    }
}

/// Replaces a nickname such as `@daily` with its fields.
fn expand(text: &str) -> &str {
    match text.to_ascii_lowercase().as_str() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ => text,
    }
}
