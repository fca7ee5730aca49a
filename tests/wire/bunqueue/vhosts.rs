//! The `vhost` parameter of the HTTP API. `harness::sharding` checks it with several shards and nodes.

use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::webhooks::ALLOW_LOOPBACK;

const TENANTS: &str = r#"
vhosts = ["/", "acme"]

[[auth.tokens]]
name = "home"
token = "home-token-0123456789"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]

[[auth.tokens]]
name = "acme"
token = "acme-token-0123456789"
permissions = [{ vhost = "acme", configure = "mail", write = "mail", read = "mail" }]

[listeners.acme-jobs]
kind = "bunqueue-http"
addr = "127.0.0.1:0"
vhost = "acme"
"#;

#[test]
fn every_route_checks_the_login_in_the_selected_vhost() {
    let gateway = Gateway::start_with(Options::default().config(TENANTS));
    let anonymous = gateway.http_on("bunqueue-http");
    let home = gateway.http_on("bunqueue-http").token("home-token-0123456789");
    let document = home.get("/openapi.json");
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let route = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let parameters = operation["parameters"].as_array().expect(&route);
            assert!(parameters.iter().any(|parameter| parameter["name"] == "vhost"), "{route}");
            for (client, vhost, status) in [(&anonymous, "acme", 401), (&home, "acme", 403), (&home, "", 400)]
            {
                let response = client.send_bytes(&format!("{route}?vhost={vhost}"), b"");
                assert_eq!(response.status, status, "{route} in {vhost:?}");
            }
        }
    }

    let acme = gateway.http_on("bunqueue-http").token("acme-token-0123456789");
    let job = json!({"data": "acme"});
    acme.post("/queues/mail/jobs?vhost=acme", job.clone());
    assert_eq!(acme.send("POST /queues/other/jobs?vhost=acme", &job).json()["ok"], false);
    assert_eq!(acme.send("POST /queues/mail/jobs", &job).status, 403);
    for (query, job) in [
        ("?vhots=acme", &job),
        ("?vhost=%2F&vhost=acme", &job),
        ("", &json!({"data": "acme", "vhost": "acme"})),
    ] {
        let response = home.send(&format!("POST /queues/mail/jobs{query}"), job);
        assert!(
            response.status == 400 && response.text().contains("'vhost'"),
            "{query}: {}",
            response.text()
        );
    }

    // A listener's vhost is only the default.
    let bound = |token| gateway.http_on("acme-jobs").token(token);
    assert_eq!(bound("home-token-0123456789").get("/queues/mail/jobs?vhost=%2F")["job"], json!(null));
    assert_eq!(bound("acme-token-0123456789").get("/queues/mail/jobs")["job"]["data"], "acme");
}

#[test]
fn a_job_webhook_resumes_after_a_restart_and_ends_with_its_vhost() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let receiver = Receiver::start();
    gateway.admin().put("/vhosts/acme", json!({}));
    let webhook = json!({"url": receiver.url(), "events": ["job.pushed"]});
    gateway.http_on("bunqueue-http").post("/webhooks?vhost=acme", webhook);

    let gateway = gateway.kill_and_restart();
    wait_until("the webhook, without a request to the job API", || {
        gateway.admin().get("/webhooks?vhost=acme").to_string().contains(receiver.address()).then_some(())
    });
    let jobs = gateway.http_on("bunqueue-http");
    jobs.post("/queues/q/jobs", json!({"data": 1, "jobId": "elsewhere"}));
    jobs.post("/queues/q/jobs?vhost=acme", json!({"data": 1, "jobId": "here"}));
    assert_eq!(receiver.post().json()["jobId"], "here");

    gateway.admin().delete("/vhosts/acme");
    assert_eq!(jobs.fetch("/webhooks?vhost=acme").status, 404);
    gateway.admin().put("/vhosts/acme", json!({}));
    assert_eq!(jobs.get("/webhooks?vhost=acme")["data"]["webhooks"], json!([]));
}
