//! The conformance suite, with one case for each rule of [`TopicEngine`] and
//! [`TopicReader`](crate::TopicReader).
//!
//! ```
//! use std::sync::Arc;
//!
//! use framegate_engine::{conformance, memory::MemoryEngine};
//!
//! for (name, result) in conformance::run(Arc::new(MemoryEngine::new()), true) {
//!     assert_eq!(result, Ok(()), "{name}");
//! }
//! ```

/// Fails the case with a formatted message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}

/// Fails the case unless the two values are equal.
macro_rules! ensure_eq {
    ($actual:expr, $expected:expr, $what:expr) => {
        let actual = &$actual;
        let expected = &$expected;
        ensure!(actual == expected, "{}: expected {expected:?}, got {actual:?}", $what);
    };
}

mod fixture;
mod groups;
mod reading;
mod sending;
mod topics;

use std::sync::Arc;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use self::fixture::{Fixture, Outcome};
use crate::TopicEngine;

type Case = (&'static str, fn(&Fixture<'_>) -> Outcome);

macro_rules! cases {
    ($($module:ident :: $name:ident),+ $(,)?) => {
        &[$((stringify!($name), $module::$name)),+]
    };
}

const COMMON_CASES: &[Case] = cases![
    topics::create_is_idempotent,
    topics::listing_is_filtered_and_has_offset_bounds,
    topics::bad_names_are_refused,
    topics::dotted_names_round_trip,
    sending::equal_keys_keep_their_order,
    sending::headers_and_binary_values_round_trip,
    sending::binary_headers_round_trip_or_are_refused,
    sending::tombstones_round_trip_or_are_refused,
    sending::oversized_record_is_refused,
    sending::unknown_topic_is_refused_and_not_created,
    reading::reading_starts_at_the_given_offset,
    reading::assign_leaves_earlier_partitions_alone,
    reading::pause_stops_one_partition_until_resume,
    reading::poll_respects_its_limits,
    reading::offset_out_of_range_restarts_at_the_earliest_record,
    reading::commit_needs_a_group,
];

const GROUP_CASES: &[Case] = cases![
    groups::group_continues_at_its_committed_offset,
    groups::group_commits_its_first_start_offset,
    groups::group_reads_unlisted_partitions_from_the_earliest_offset,
    groups::group_reader_pauses_and_resumes,
    groups::rebalance_divides_partitions_and_loses_nothing,
];

const NO_GROUP_CASES: &[Case] = cases![groups::groups_are_refused];

/// Runs all cases concurrently, and returns the name and result of each.
///
/// The engine must be up, have one broker, and refuse a record of 16 MiB. Each run creates its own topics and
/// groups, whose names start with `conformance-`, and does not delete them.
#[must_use]
pub fn run(engine: Arc<dyn TopicEngine>, has_groups: bool) -> Vec<(&'static str, Result<(), String>)> {
    let run_id = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let cases = COMMON_CASES.iter().chain(if has_groups { GROUP_CASES } else { NO_GROUP_CASES });
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (index, &(name, case)) in cases.enumerate() {
            let fixture = Fixture { engine: &*engine, topic: format!("conformance-{run_id:x}-{index:02}") };
            threads.push((name, scope.spawn(move || case(&fixture).map_err(|error| error.to_string()))));
        }
        let panicked = |_| Err("the case panicked".to_owned());
        threads.into_iter().map(|(name, thread)| (name, thread.join().unwrap_or_else(panicked))).collect()
    })
}
