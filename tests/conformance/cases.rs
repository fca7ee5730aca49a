//! Maps ids to the cases that run through the broker. A panic fails the case.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use framegate_storage::conformance::{Outcome, Row};

use crate::fixture::Fixture;
use crate::{counts, crashes, depth, determinism, expiry, groups, jobs, leases, priorities, queues, topics};

/// The case ids in report order.
pub(crate) const IDS: &[&str] = &[
    "Q1", "Q2", "Q3", "Q4", "Q5", "Q6", "Q7", "Q8", "Q9", "Q10", "Q11", "Q12", "T1", "T2", "T3", "F1", "F7",
];

const CASE_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one case and returns its report row and an optional note.
pub(crate) fn run(id: &'static str, fixture: &mut Fixture) -> (Row, String) {
    let backend = fixture.backend().to_owned();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build();
    let runtime = runtime.expect("a runtime");
    let attempt = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async {
            let case = async {
                match id {
                    "Q1" => Box::pin(queues::q1_order_and_dead_letters(fixture)).await,
                    "Q2" => Box::pin(leases::q2_lost_connections(fixture)).await,
                    "Q3" => Box::pin(leases::q3_prefetch_and_settling(fixture)).await,
                    "Q4" => Box::pin(priorities::q4_priorities(fixture)).await,
                    "Q5" => Box::pin(expiry::q5_delays(fixture)).await,
                    "Q6" => Box::pin(expiry::q6_ttls_and_limits(fixture)).await,
                    "Q7" => Box::pin(jobs::q7_states_attempts_and_locks(fixture)).await,
                    "Q8" => Box::pin(jobs::q8_custom_ids_and_results(fixture)).await,
                    "Q9" => Box::pin(queues::q9_purge_and_delete(fixture)).await,
                    "Q10" => Box::pin(jobs::q10_schedules(fixture)).await,
                    "Q11" => Box::pin(counts::q11_counts(fixture)).await,
                    "Q12" => Box::pin(depth::q12_deep_queue(fixture)).await,
                    "T1" => Box::pin(topics::t1_offsets_and_retention(fixture)).await,
                    "T2" => Box::pin(groups::t2_groups(fixture)).await,
                    "T3" => Box::pin(topics::t3_resume(fixture)).await,
                    "F1" => Box::pin(crashes::f1_kills(fixture)).await,
                    "F7" => Box::pin(determinism::f7_same_log_same_state(fixture)).await,
                    other => panic!("unknown case id {other}"),
                }
            };
            let note = tokio::time::timeout(CASE_TIMEOUT, Box::pin(case)).await.expect("case timed out");
            fixture.stop().await;
            note
        })
    }));
    let (outcome, note) = match attempt {
        Ok(note) => (Outcome::Passed, note),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            (Outcome::Failed(format!("panicked: {text}")), String::new())
        }
    };
    (Row { id, backend, outcome }, note)
}
