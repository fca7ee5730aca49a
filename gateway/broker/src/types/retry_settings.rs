//! The delivery limit and the retry schedule that a user gives a consumer group, in the terms of a webhook's `retry`.

use serde::{Deserialize, Serialize};

use crate::limits::{RETRY_ATTEMPTS_MAX, RETRY_DELAY_MS_MAX};
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;

/// A group's own retry settings. An absent one is taken from the group's [`Retry`](crate::Retry).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetrySettings {
    /// The maximum number of deliveries, including the first.
    pub attempts_max: Option<u32>,
    /// The delay after each failed attempt. The last one repeats.
    pub schedule_ms: Option<Vec<u64>>,
    /// Whether the settings were changed after the group's creation. They then take precedence over those of its
    /// members, so that a change does not lock out the workers that are deployed.
    pub is_changed: bool,
}

impl RetrySettings {
    /// The memory of settings with the longest schedule.
    pub(crate) const BYTES_MAX: u64 = 1024;

    /// Creates settings from a client's input.
    ///
    /// # Errors
    /// `Invalid` if a value is out of range.
    pub fn new(attempts_max: Option<u64>, schedule_ms: Option<Vec<u64>>) -> Result<Self, BrokerError> {
        check_ranges(attempts_max, schedule_ms.as_deref())?;
        Ok(Self { attempts_max: attempts_max.map(|max| max as u32), schedule_ms, is_changed: false })
    }

    /// Returns whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn check(&self) -> Result<(), BrokerError> {
        check_ranges(self.attempts_max.map(u64::from), self.schedule_ms.as_deref())
    }

    /// Checks the settings that a member asks for against those of its existing group.
    ///
    /// # Errors
    /// `Inequivalent` if the member gives another value, unless the group's settings have been changed.
    pub fn admit(&self, group: &Name, requested: &Self) -> Result<(), BrokerError> {
        for ((argument, current), (_, given)) in self.describe().into_iter().zip(requested.describe()) {
            if let Some(given) = given.filter(|given| !self.is_changed && current.as_ref() != Some(given)) {
                return Err(BrokerError::Inequivalent {
                    kind: Kind::Group,
                    name: group.clone(),
                    argument: argument.to_owned(),
                    current: current.unwrap_or_else(|| "default".to_owned()),
                    given,
                });
            }
        }
        Ok(())
    }

    fn describe(&self) -> [(&'static str, Option<String>); 2] {
        [
            ("maxAttempts", self.attempts_max.map(|max| max.to_string())),
            ("scheduleMs", self.schedule_ms.as_ref().map(|delays| format!("{delays:?}"))),
        ]
    }
}

/// A change of a group's [`RetrySettings`]. `None` keeps a setting, and `Some(None)` restores its default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryChange {
    /// The maximum number of deliveries.
    pub attempts_max: Option<Option<u32>>,
    /// The delays between them.
    pub schedule_ms: Option<Option<Vec<u64>>>,
}

impl RetryChange {
    pub(crate) fn apply(self, current: RetrySettings) -> RetrySettings {
        RetrySettings {
            attempts_max: self.attempts_max.unwrap_or(current.attempts_max),
            schedule_ms: self.schedule_ms.unwrap_or(current.schedule_ms),
            is_changed: true,
        }
    }
}

fn check_ranges(attempts_max: Option<u64>, schedule_ms: Option<&[u64]>) -> Result<(), BrokerError> {
    let check = |what, value: u64, max: u64, reason| match (1..=max).contains(&value) {
        true => Ok(()),
        false => Err(BrokerError::Invalid { what, value: value.to_string(), reason }),
    };
    let count = |what, value| check(what, value, RETRY_ATTEMPTS_MAX.into(), "must be from 1 to 100");
    count("maximum number of attempts", attempts_max.unwrap_or(1))?;
    let Some(delays) = schedule_ms else { return Ok(()) };
    count("number of retry delays", delays.len() as u64)?;
    delays
        .iter()
        .try_for_each(|ms| check("retry delay", *ms, RETRY_DELAY_MS_MAX, "must be from 1 ms to 7 days"))
}
