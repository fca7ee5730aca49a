//! The job tests. `tests/interop/rust-client` also runs them against the bunqueue server.

use std::collections::BTreeSet;
use std::time::Duration;

use framegate_client::bunqueue::{Client, Job, JobState, NewJob, PullOptions, Worker};
use framegate_client::{Error, Options};
use futures_util::future::{join_all, try_join_all};
use harness::wait::WAIT_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::proxy::Proxy;
use super::server::{JobServer, TOKEN};
use super::{options, until, within};

const HOUR: Duration = Duration::from_secs(3600);

async fn connect(address: &str, options: Options) -> Client {
    Client::connect_with(address, options.token(TOKEN)).await.expect("connect")
}

async fn start() -> (JobServer, Client) {
    let server = JobServer::start();
    let client = connect(&server.address(), options()).await;
    (server, client)
}

async fn pull(client: &Client, queue: &str) -> Job {
    let options = PullOptions::new().wait(WAIT_MAX).lock_duration(HOUR);
    client.pull(queue, &options).await.expect("pull").expect("a job")
}

async fn until_state(client: &Client, id: &str, state: JobState) {
    until(&format!("{id} to be {state:?}"), async || client.state(id).await == Ok(state)).await;
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    name: String,
    sent_at_ms: u64,
    offset: i64,
    weight: f64,
    copies: Vec<Option<String>>,
}

#[tokio::test]
async fn a_typed_job_is_pushed_pulled_and_completed() {
    let (_server, client) = start().await;
    let mail = Mail {
        name: "Zoë".to_owned(),
        sent_at_ms: 1_700_000_000_123,
        offset: -5_000_000_000,
        weight: 2.0,
        copies: vec![None, Some("x".repeat(300_000))],
    };
    assert!(client.pull("mails", &PullOptions::new()).await.unwrap().is_none());
    let id = client.push("mails", &NewJob::new("welcome", &mail).max_attempts(7)).await.unwrap();
    assert_eq!(client.state(&id).await, Ok(JobState::Waiting));

    let job = pull(&client, "mails").await;
    assert_eq!((&*job.id, &*job.queue, &*job.name, job.max_attempts), (&*id, "mails", "welcome", 7));
    assert_eq!(job.data::<Mail>().unwrap(), mail);
    assert!(matches!(job.data::<u32>(), Err(Error::Decode(_))));
    client.renew_lock(&job, HOUR).await.unwrap();
    client.set_progress(&id, 40.5).await.unwrap();
    let unlocked = client.job(&id).await.unwrap().unwrap();
    assert_eq!(unlocked.progress, 40.5);
    assert!(matches!(client.ack(&unlocked, &()).await, Err(Error::Server { .. })));
    assert_eq!(client.result::<u64>(&id).await, Ok(None));
    assert_eq!(client.wait_for_result::<u64>(&id, Duration::from_millis(1)).await, Ok(None));

    let (result, acked) =
        tokio::join!(client.wait_for_result(&id, WAIT_MAX), client.ack(&job, &mail.sent_at_ms));
    assert_eq!((result, acked), (Ok(Some(mail.sent_at_ms)), Ok(())));
    assert_eq!(client.result(&id).await, Ok(Some(mail.sent_at_ms)));
    assert_eq!(client.counts("mails").await.unwrap().completed, 1);
    // The worker recognises a lost lock by this text.
    assert!(client.renew_lock(&job, HOUR).await.unwrap_err().to_string().contains(": Job not found"));
    assert!(client.job("missing").await.unwrap().is_none());
    assert_eq!(client.state("missing").await, Ok(JobState::Unknown));
}

#[tokio::test]
async fn job_options_and_queue_commands_take_effect() {
    let (_server, client) = start().await;
    let job = || NewJob::new("n", ());
    let batch = [
        job().id("low").remove_on_complete(true),
        job().id("high").priority(5),
        job().id("later").delay(HOUR),
    ];
    assert_eq!(client.push_batch("q", &batch).await.unwrap(), ["low", "high", "later"]);
    assert_eq!(client.push("q", &batch[0]).await.unwrap(), "low");
    let counts = client.counts("q").await.unwrap();
    assert_eq!((counts.waiting, counts.prioritized, counts.delayed), (1, 1, 1));
    client.cancel("later").await.unwrap();
    assert_eq!(client.state("later").await, Ok(JobState::Unknown));

    client.pause("q").await.unwrap();
    assert!(client.pull("q", &PullOptions::new()).await.unwrap().is_none());
    client.resume("q").await.unwrap();
    let jobs = client.pull_batch("q", 10, &PullOptions::new().lock_duration(HOUR)).await.unwrap();
    assert_eq!(
        jobs.iter().map(|job| (&*job.id, job.priority)).collect::<Vec<_>>(),
        [("high", 5), ("low", 0)]
    );
    client.ack(&jobs[1], &()).await.unwrap();
    assert_eq!(client.state("low").await, Ok(JobState::Unknown));

    let unique = job().unique_key("key").ttl(2 * HOUR).timeout(HOUR).remove_on_fail(true);
    let id = client.push("q", &unique).await.unwrap();
    assert_eq!(client.push("q", &unique).await.unwrap(), id);
    let stored: Value = client.command("GetJob", &json!({ "id": id })).await.unwrap();
    let stored = ["ttl", "timeout", "removeOnFail"].map(|field| stored["job"][field].clone());
    assert_eq!(stored, [json!(7_200_000), json!(3_600_000), json!(true)]);

    let error = client.push("a b", &job()).await.unwrap_err();
    assert_eq!(error.to_string(), "server error: Queue name contains invalid characters");
}

#[tokio::test]
async fn a_failed_job_is_retried_until_it_fails_permanently() {
    let (_server, client) = start().await;
    let id = client.push("q", &NewJob::new("n", 1).backoff(Duration::from_millis(1))).await.unwrap();
    client.fail(&pull(&client, "q").await, "first").await.unwrap();
    let retry = pull(&client, "q").await;
    assert_eq!(retry.attempts, 1);
    client.fail_permanently(&retry, "second").await.unwrap();
    assert_eq!(client.state(&id).await, Ok(JobState::Failed));
    assert_eq!(client.job(&id).await.unwrap().unwrap().failed_reason.as_deref(), Some("second"));
}

#[tokio::test]
async fn pipelined_pushes_each_get_their_own_reply() {
    let (_server, client) = start().await;
    let jobs: Vec<_> = (0..600).map(|n| NewJob::new("n", n).id(format!("job-{n}"))).collect();
    let ids = try_join_all(jobs.iter().map(|job| client.push("q", job))).await.unwrap();
    assert_eq!(ids, (0..600).map(|n| format!("job-{n}")).collect::<Vec<_>>());
    let jobs = client.pull_batch("q", 1000, &PullOptions::new()).await.unwrap();
    assert_eq!(jobs.iter().map(|job| job.data().unwrap()).collect::<BTreeSet<u32>>(), (0..600).collect());
    let stats = client.stats();
    assert_eq!((stats.connected, stats.requests, stats.errors), (4, 601, 0));
}

#[tokio::test]
async fn connecting_fails_without_the_right_token() {
    let server = JobServer::start();
    for (options, expected) in [(options(), "Not authenticated"), (options().token("wrong"), "Invalid token")]
    {
        let error = Client::connect_with(&server.address(), options.pool_size(1)).await.unwrap_err();
        assert_eq!(error.to_string(), format!("server error: {expected}"));
    }
}

#[tokio::test]
async fn a_worker_reports_results_errors_and_panics() {
    let (_server, client) = start().await;
    let job = |id: &str, data: Value| NewJob::new("n", data).id(id).max_attempts(1);
    let jobs = [job("good", json!(4)), job("mistyped", json!("four")), job("panics", json!(0))];
    client.push_batch("q", &jobs).await.unwrap();
    let finished = until("all jobs to finish", async || {
        client.counts("q").await.is_ok_and(|counts| (counts.completed, counts.failed) == (1, 2))
    });
    let (stop, stopped) = oneshot::channel();
    let worker = Worker::new(&client, "q").concurrency(2).poll_timeout(Duration::from_millis(100));
    let worker = worker.run_until(stopped, |job| async move { job.data().map(|n: u32| 100 / n) });
    let (result, _) = tokio::join!(worker, async {
        finished.await;
        stop.send(())
    });
    result.unwrap();
    assert_eq!(client.result("good").await, Ok(Some(25)));
    for (id, expected) in [("mistyped", "failed to decode"), ("panics", "divide by zero")] {
        let reason = client.job(id).await.unwrap().unwrap().failed_reason.unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn a_renewed_lock_outlives_its_original_duration() {
    let (_server, client) = start().await;
    let short = PullOptions::new().lock_duration(Duration::from_secs(1));
    // A loaded machine can miss the first second, so retry until a renewal arrives in time.
    let renewed = within("a renewal", async {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let queue = format!("renewed-{attempt}");
            client.push(&queue, &NewJob::new("n", ())).await.unwrap();
            let job = client.pull(&queue, &short).await.unwrap().unwrap();
            if client.renew_lock(&job, HOUR).await.is_ok() {
                return job;
            }
        }
    })
    .await;

    // This lock is taken later, so its expiry shows that the first one would have expired too.
    let control = client.push("control", &NewJob::new("n", ()).max_attempts(1)).await.unwrap();
    client.pull("control", &short).await.unwrap().unwrap();
    until_state(&client, &control, JobState::Failed).await;
    assert_eq!(client.state(&renewed.id).await, Ok(JobState::Active));
    client.ack(&renewed, &()).await.unwrap();
}

#[tokio::test]
async fn pings_detect_a_half_open_connection() {
    let (server, observer) = start().await;
    let proxy = Proxy::start(server.address()).await;
    let interval = Duration::from_millis(200);
    let client =
        connect(&proxy.address, options().pool_size(1).ping_interval(interval).command_timeout(interval))
            .await;

    // With such short timeouts, a loaded machine can also lose healthy connections. Repeat until the loss
    // happens with the request in flight.
    until("a request to fail with its half-open connection", async || {
        if client.ping().await.is_err() || client.stats().connected == 0 {
            return false;
        }
        proxy.make_half_open();
        let error = client.pull("q", &PullOptions::new().wait(WAIT_MAX)).await.err();
        error == Some(Error::ConnectionLost("3 consecutive pings failed".to_owned()))
    })
    .await;

    let job = NewJob::new("n", ()).id("after");
    until("a push on the new connection", async || client.push("other", &job).await.is_ok()).await;
    assert_eq!(observer.state("after").await, Ok(JobState::Waiting));
}

#[tokio::test]
async fn timeouts_detect_a_half_open_connection_and_nothing_is_replayed() {
    let (server, observer) = start().await;
    let proxy = Proxy::start(server.address()).await;
    let options = options().pool_size(1).ping_interval(HOUR).command_timeout(Duration::from_millis(500));
    let client = connect(&proxy.address, options).await;
    proxy.make_half_open();
    let lost = NewJob::new("n", ());
    let results = join_all((0..3).map(|_| client.push("q", &lost))).await;
    assert!(results.iter().all(|result| *result == Err(Error::Timeout)), "{results:?}");
    until("a new connection", async || client.ping().await.is_ok()).await;
    assert!(client.stats().disconnects > 0);
    assert_eq!(observer.counts("q").await.unwrap().waiting, 0);
}

#[tokio::test]
async fn a_kill_fails_requests_in_flight_and_a_worker_continues_after_the_restart() {
    let server = JobServer::start();
    let proxy = Proxy::start(server.address()).await;
    let client = connect(&proxy.address, options().pool_size(1)).await;
    let worker = Worker::new(&client, "work").poll_timeout(Duration::from_millis(100));
    tokio::spawn(worker.run(|job| async move { Ok::<_, Error>(job.name) }));
    let id = client.push("work", &NewJob::new("n", ()).durable(true)).await.unwrap();
    until_state(&client, &id, JobState::Completed).await;
    client.push("kept", &NewJob::new("n", "before the kill").durable(true)).await.unwrap();

    let options = PullOptions::new().wait(WAIT_MAX);
    let (poll, _server) = tokio::join!(biased; client.pull("empty", &options), async {
        // The reply shows that the earlier pull has reached the server.
        client.ping().await.unwrap();
        proxy.set_target(None);
        let server = server.kill_and_restart();
        proxy.set_target(Some(server.address()));
        server
    });
    assert!(matches!(poll, Err(Error::ConnectionLost(_))), "{poll:?}");

    assert_eq!(pull(&client, "kept").await.data::<String>().unwrap(), "before the kill");
    let id = client.push("work", &NewJob::new("after the kill", ())).await.unwrap();
    assert_eq!(client.wait_for_result(&id, WAIT_MAX).await, Ok(Some("after the kill".to_owned())));
}
