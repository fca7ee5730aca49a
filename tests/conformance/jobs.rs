//! Q7, Q8 and Q10: job states, attempts and locks; custom job ids; schedules.

use std::time::Duration;

use framegate_broker::{
    BrokerError, JobError, JobId, JobReply, JobRequest, JobState, NewSchedule, Schedule, Timing, Token,
};

use crate::fixture::Fixture;
use crate::job_client::{
    LONG_MS, ack, call, counts, fail, get, job_options, new_job, now_ms, pull, push, state,
};
use crate::support::{Client, frame, name};

/// Puts a job in each state and checks the states before and after a kill.
pub(crate) async fn q7_states_attempts_and_locks(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    push(&mut client, new_job(Some("first"), 0)).await;
    push(&mut client, new_job(Some("later"), LONG_MS)).await;
    assert_eq!(state(&mut client, "first").await, JobState::Waiting);
    assert_eq!(state(&mut client, "later").await, JobState::Delayed);
    let (job, token) = pull(&mut client, LONG_MS).await;
    assert_eq!((&*job.job.id, state(&mut client, "first").await), ("first", JobState::Active));
    let result = ack(&mut client, "first", Token(token.0 ^ 1), b"1").await;
    assert!(matches!(result, Err(BrokerError::Job(JobError::WrongToken(_)))), "{result:?}");
    // Both attempts fail, with a backoff between them.
    fail(&mut client, "first", token).await.expect("failure report refused");
    let retrying = get(&mut client, "first").await.expect("job exists");
    assert_eq!(retrying.job.attempts, 1);
    let (job, token) = pull(&mut client, LONG_MS).await;
    assert!(now_ms() >= retrying.job.run_ms, "retried before the backoff elapsed");
    assert_eq!((&*job.job.id, job.job.attempts), ("first", 1));
    fail(&mut client, "first", token).await.expect("failure report refused");
    assert_eq!(state(&mut client, "first").await, JobState::Failed);
    // A worker whose lock expires loses the job and can no longer complete it.
    push(&mut client, new_job(Some("stalls"), 0)).await;
    let (_, expired_token) = pull(&mut client, 30).await;
    let (job, token) = pull(&mut client, LONG_MS).await;
    assert_eq!((&*job.job.id, job.job.stalls), ("stalls", 1));
    let late = ack(&mut client, "stalls", expired_token, b"1").await;
    assert!(matches!(&late, Ok(JobReply::Ignored(indices)) if *indices == [0]), "{late:?}");
    assert_eq!(state(&mut client, "stalls").await, JobState::Active, "the second worker holds the lock");
    ack(&mut client, "stalls", token, b"1").await.expect("ack failed");
    push(&mut client, new_job(Some("active"), 0)).await;
    let (_, active_token) = pull(&mut client, LONG_MS).await;
    push(&mut client, new_job(Some("waiting"), 0)).await;
    let before = counts(&mut client).await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    assert_eq!(counts(&mut client).await, before, "all states are recovered");
    for (id, expected) in [
        ("first", JobState::Failed),
        ("later", JobState::Delayed),
        ("stalls", JobState::Completed),
        ("active", JobState::Active),
        ("waiting", JobState::Waiting),
    ] {
        assert_eq!(state(&mut client, id).await, expected, "{id}");
    }
    ack(&mut client, "active", active_token, b"1").await.expect("the lock survives a kill");
    format!("{} jobs in 5 states", before.waiting + before.delayed + before.active + 2)
}

/// Custom ids deduplicate unfinished jobs. Results, progress and logs survive restarts.
pub(crate) async fn q8_custom_ids_and_results(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    for delay_ms in [0, LONG_MS] {
        assert_eq!(&*push(&mut client, new_job(Some("order-1"), delay_ms)).await, "order-1");
    }
    assert_eq!(
        (counts(&mut client).await.waiting, counts(&mut client).await.delayed),
        (1, 0),
        "the duplicate is ignored"
    );
    let (_, token) = pull(&mut client, LONG_MS).await;
    assert_eq!(&*push(&mut client, new_job(Some("order-1"), 0)).await, "order-1");
    assert_eq!(counts(&mut client).await.waiting, 0, "an active job still reserves its id");
    let id = JobId::from("order-1");
    let progress = JobRequest::Progress { id: id.clone(), progress: 42.5, message: Some("half".into()) };
    call(&mut client, progress).await.expect("update failed");
    for (level, text) in [(0, "begun"), (2, "trouble")] {
        call(&mut client, JobRequest::Log { id: id.clone(), level, text: text.into() })
            .await
            .expect("update failed");
    }
    ack(&mut client, "order-1", token, b"\xa4done").await.expect("ack failed");
    for round in ["initially", "after a restart", "after a kill"] {
        let job = get(&mut client, "order-1").await.unwrap_or_else(|| panic!("{round}: job is missing")).job;
        assert_eq!(job.result.as_deref(), Some(&b"\xa4done"[..]), "{round}");
        assert_eq!((job.progress, job.progress_message.as_deref()), (42.5, Some("half")), "{round}");
        let lines: Vec<_> = job.logs.iter().map(|line| (line.level, &*line.text)).collect();
        assert_eq!(lines, [(0, "begun"), (2, "trouble")], "{round}");
        drop(client);
        let broker = if round == "initially" { fixture.restart().await } else { fixture.crash().await };
        client = Client::new(&broker);
    }
    // Reusing the id of a finished job creates a new job.
    assert_eq!(&*push(&mut client, new_job(Some("order-1"), 0)).await, "order-1");
    let job = get(&mut client, "order-1").await.expect("job exists");
    assert_eq!((job.state, job.job.result.is_none(), job.job.logs.len()), (JobState::Waiting, true, 0));
    let totals = counts(&mut client).await;
    assert_eq!((totals.waiting, totals.completed), (1, 0));
    String::new()
}

async fn schedule(client: &mut Client, id: &str, every_ms: u64, skips_missed: bool) -> Schedule {
    let definition = NewSchedule {
        queue: name("q"),
        frame: frame(id),
        delay_ms: 0,
        options: job_options(),
        timing: Timing::Every(every_ms),
        runs_max: None,
        skips_missed,
        needs_worker: false,
    };
    let request = JobRequest::Schedule { name: id.into(), what: Box::new(definition), at_once: false };
    expect_schedule(call(client, request).await)
}

fn expect_schedule(reply: Result<JobReply, BrokerError>) -> Schedule {
    match reply {
        Ok(JobReply::Schedules(schedules)) => (*schedules[0]).clone(),
        other => panic!("unexpected result: {other:?}"),
    }
}

async fn get_schedule(client: &mut Client, id: &str) -> Schedule {
    expect_schedule(call(client, JobRequest::Schedules(Some(id.into()))).await)
}

async fn sleep_until(at_ms: u64) {
    tokio::time::sleep(Duration::from_millis(at_ms.saturating_sub(now_ms()) + 1)).await;
}

/// A schedule creates exactly one job per run, even across kills.
pub(crate) async fn q10_schedules(fixture: &mut Fixture) -> String {
    const EVERY_MS: u64 = 100;
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    let first = schedule(&mut client, "often", EVERY_MS, true).await.next_ms;
    for round in 0..6 {
        let next_ms = get_schedule(&mut client, "often").await.next_ms;
        sleep_until(next_ms + 30 * (round % 3)).await;
        drop(client);
        client = Client::new(&fixture.crash().await);
        let (current, totals) = loop {
            // Retry if the schedule fired between the queries.
            let before = get_schedule(&mut client, "often").await;
            let totals = counts(&mut client).await;
            let after = get_schedule(&mut client, "often").await;
            if before == after {
                break (after, totals);
            }
        };
        assert_eq!(totals.waiting, current.runs, "round {round}: a job for each run");
        assert_eq!((current.next_ms - first) % EVERY_MS, 0, "round {round}: the schedule drifted");
        assert!(current.runs <= (current.next_ms - first) / EVERY_MS, "round {round}: a run was repeated");
    }
    let runs = get_schedule(&mut client, "often").await.runs;
    check_missed_runs(fixture).await;
    format!("{runs} runs across 6 kills")
}

/// The broker is down when two schedules are first due. Only the one without `skips_missed` catches up.
async fn check_missed_runs(fixture: &mut Fixture) {
    const EVERY_MS: u64 = 1000;
    let (skip_due, catch_up_due) = loop {
        let mut client = Client::new(&fixture.fresh().await);
        let skip_due = schedule(&mut client, "skips", EVERY_MS, true).await.next_ms;
        let catch_up_due = schedule(&mut client, "catches up", EVERY_MS, false).await.next_ms;
        drop(client);
        fixture.kill().await;
        // Repeat the setup if it was so slow that a schedule may have fired.
        if now_ms() < skip_due {
            break (skip_due, catch_up_due);
        }
    };
    // A run counts as missed once it is more than half an interval late.
    sleep_until(catch_up_due + EVERY_MS / 2 + 50).await;
    let mut client = Client::new(&fixture.reopen());
    loop {
        // Retry until both schedules are in the same period, however long the restart took.
        let before = get_both_schedules(&mut client).await;
        let totals = counts(&mut client).await;
        let (skipping, catching_up) = &before;
        if before == get_both_schedules(&mut client).await
            && catching_up.next_ms == skipping.next_ms + (catch_up_due - skip_due)
        {
            assert_eq!(catching_up.runs, skipping.runs + 1, "one job for the missed run");
            assert_eq!(totals.waiting, skipping.runs + catching_up.runs);
            return;
        }
    }
}

async fn get_both_schedules(client: &mut Client) -> (Schedule, Schedule) {
    (get_schedule(client, "skips").await, get_schedule(client, "catches up").await)
}
