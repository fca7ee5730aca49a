//! Tests of the admin API's job routes.

use axum::Router;
use framegate_adaptor_api::HttpContext;
use framegate_broker::{
    BackoffStrategy, ConsumerId, JobAck, JobBackoff, JobFail, JobInfo, JobOptions, JobPull, JobReply,
    JobRequest, Name, NewJob, Principal, Reply, Request,
};
use framegate_frame::{Frame, FrameKind, Limits};
use serde_json::{Value, json};

use super::router;
use super::tests::{call, context};

async fn job_request(context: &HttpContext, request: JobRequest) -> JobReply {
    let principal = Principal::unrestricted(Name::from_static("test"));
    let vhost = Name::from_static("/");
    match context.broker.call(&principal, &vhost, Request::Job(Box::new(request))).await {
        Ok(Reply::Job(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn new_job(id: &str, delay_ms: u64) -> NewJob {
    let attributes = [("type", "mail"), ("datacontenttype", "application/json")];
    let frame = Frame::build(FrameKind::Event, attributes, br#"{"to":"ann"}"#, &Limits::GATEWAY);
    let options = JobOptions {
        max_attempts: 1,
        backoff: JobBackoff { delay_ms: 0, growth: BackoffStrategy::Fixed },
        ..JobOptions::default()
    };
    NewJob {
        queue: Name::from_static("mails"),
        id: Some(id.into()),
        frame: frame.expect("a frame"),
        delay_ms,
        created_ms: None,
        options,
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}

async fn pull(context: &HttpContext) -> JobInfo {
    let pull = JobPull {
        consumer: ConsumerId(1),
        queue: Name::from_static("mails"),
        max: 1,
        wait_ms: 0,
        lock_ms: Some(60_000),
        detach: true,
        selector: Default::default(),
    };
    match job_request(context, JobRequest::Pull(pull)).await {
        JobReply::Pulled(mut jobs) => jobs.pop().expect("a job"),
        other => panic!("{other:?}"),
    }
}

/// Creates one completed, one failed and one delayed job.
async fn with_jobs() -> (HttpContext, Router) {
    let context = context(true);
    let routes = router(&context);
    let jobs = vec![new_job("done", 0), new_job("dead/1", 0), new_job("later", 600_000)];
    job_request(&context, JobRequest::Push(jobs)).await;
    let done = pull(&context).await;
    let result = Some(br#"{"sent":true}"#.to_vec().into());
    let ack = JobAck { id: done.job.id, token: done.token, result, remove: None };
    job_request(&context, JobRequest::Ack(vec![ack])).await;
    let dead = pull(&context).await;
    let line = JobRequest::Log { id: dead.job.id.clone(), level: 1, text: "no such host".into() };
    job_request(&context, line).await;
    let fail = JobFail {
        id: dead.job.id,
        token: dead.token,
        error: Some("refused".into()),
        stack: vec!["at send".into()],
        is_final: false,
        remove: None,
    };
    job_request(&context, JobRequest::Fail(fail)).await;
    (context, routes)
}

#[tokio::test]
async fn queues_are_counted_by_state_and_jobs_are_listed() {
    let (_context, routes) = with_jobs().await;
    let (status, queues) = call(&routes, "GET", "/admin/v1/job-queues", None).await;
    assert_eq!(status, 200);
    let expected = json!({ "name": "mails", "paused": false, "waiting": 0, "prioritized": 0, "delayed": 1, "active": 0,
        "completed": 1, "failed": 1, "dependent": 0, "completed_total": 1 });
    assert_eq!(queues["queues"], json!([expected]));
    let ids = |list: &Value| -> Vec<Value> {
        list["jobs"].as_array().expect("a list").iter().map(|job| job["id"].clone()).collect()
    };
    let (_, all) = call(&routes, "GET", "/admin/v1/job-queues/mails/jobs", None).await;
    assert_eq!(ids(&all).len(), 3);
    let (_, dead) = call(&routes, "GET", "/admin/v1/job-queues/mails/jobs?state=failed", None).await;
    assert_eq!((ids(&dead), &dead["jobs"][0]["error"]), (vec![json!("dead/1")], &json!("refused")));
    let (_, none) = call(&routes, "GET", "/admin/v1/job-queues/mails/jobs?state=failed&offset=1", None).await;
    assert_eq!(none["jobs"], json!([]));
    for query in ["state=dead", "max=all"] {
        let path = format!("/admin/v1/job-queues/mails/jobs?{query}");
        assert_eq!(call(&routes, "GET", &path, None).await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn job_is_shown_with_its_data_attempts_and_log() {
    let (_context, routes) = with_jobs().await;
    let (status, job) = call(&routes, "GET", "/admin/v1/jobs/dead%2F1", None).await;
    assert_eq!((status, &job["state"], &job["type"]), (200, &json!("failed"), &json!("mail")));
    assert_eq!(job["data"]["json"], json!({ "to": "ann" }));
    assert_eq!(job["failures"][0]["error"], "refused");
    assert_eq!((&job["log"][0]["level"], &job["log"][0]["text"]), (&json!("warn"), &json!("no such host")));
    assert_eq!(job["stack"], json!(["at send"]));
    let (_, done) = call(&routes, "GET", "/admin/v1/jobs/done", None).await;
    assert_eq!(done["result"]["json"], json!({ "sent": true }));
    assert_eq!(call(&routes, "GET", "/admin/v1/jobs/none", None).await.0, 404);
}

#[tokio::test]
async fn retry_and_promote_make_jobs_ready() {
    let (context, routes) = with_jobs().await;
    let (status, retried) = call(&routes, "POST", "/admin/v1/jobs/dead%2F1/retry", None).await;
    assert_eq!((status, retried), (200, json!({ "id": "dead/1", "state": "waiting" })));
    assert_eq!(&*pull(&context).await.job.id, "dead/1");
    let (status, promoted) = call(&routes, "POST", "/admin/v1/jobs/later/promote", None).await;
    assert_eq!((status, promoted), (200, json!({ "id": "later", "state": "waiting" })));
    let (status, done) = call(&routes, "POST", "/admin/v1/jobs/done/retry", None).await;
    assert_eq!((status, &done["state"]), (200, &json!("waiting")));
    // Both jobs are waiting now, so repeating the requests conflicts.
    assert_eq!(call(&routes, "POST", "/admin/v1/jobs/done/retry", None).await.0, 409);
    assert_eq!(call(&routes, "POST", "/admin/v1/jobs/later/promote", None).await.0, 409);
    assert_eq!(call(&routes, "POST", "/admin/v1/jobs/none/retry", None).await.0, 404);
}
