//! Job webhooks: payloads, signatures, retries and SSRF protection.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};

use crate::bunqueue::replay::TOKENS;

/// Allows webhooks to loopback addresses.
pub(crate) const ALLOW_LOOPBACK: &str =
    "[protocols.bunqueue.webhooks]\nallow_addresses = [\"127.0.0.0/8\"]\n";

fn connect(gateway: &Gateway) -> Bunqueue {
    Bunqueue::connect(&gateway.address("bunqueue"))
}

fn add_webhook(client: &mut Bunqueue, receiver: &Receiver, events: &[&str]) -> String {
    let events: Vec<Value> = events.iter().map(|event| (*event).into()).collect();
    let fields = [
        ("url", receiver.url().into()),
        ("events", Value::List(events)),
        ("queue", "q".into()),
        ("secret", "s3cr3t".into()),
    ];
    let id = client.ok("AddWebhook", fields).get("data").get("webhookId").text().to_owned();
    wait_until("the webhook is enabled", || {
        let text = client.ok("Prometheus", []).get("data").get("metrics").text().to_owned();
        text.contains("\nbunqueue_webhooks_enabled 1\n").then_some(())
    });
    id
}

fn complete_job(client: &mut Bunqueue, queue: &str, id: &str) {
    client.ok("PUSH", [("queue", queue.into()), ("jobId", id.into()), ("data", map([("n", 7.into())]))]);
    client.ok("PULL", [("queue", queue.into())]);
    client.ok("ACK", [("id", id.into()), ("result", map([("ok", true.into())]))]);
}

fn find_webhook(client: &mut Bunqueue, id: &str) -> Value {
    let reply = client.ok("ListWebhooks", []);
    let webhooks = reply.get("data").get("webhooks").list();
    webhooks.iter().find(|hook| hook.get("id").text() == id).cloned().unwrap_or(Value::Nil)
}

#[test]
fn receiver_gets_signed_events_matching_its_filter() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let mut client = connect(&gateway);
    let receiver = Receiver::start();
    let id = add_webhook(&mut client, &receiver, &["job.completed", "job.failed"]);
    complete_job(&mut client, "other", "not this one");
    complete_job(&mut client, "q", "j1");
    let request = receiver.post();
    let body = request.json();
    assert_eq!((body["event"].as_str(), body["jobId"].as_str()), (Some("job.completed"), Some("j1")));
    assert_eq!((&body["queue"], &body["data"]["ok"]), (&"q".into(), &true.into()));
    assert_eq!(request.header("x-webhook-event"), "job.completed");
    assert_eq!(request.header("x-webhook-timestamp"), body["timestamp"].to_string());
    assert_eq!(request.header("x-webhook-signature"), hmac(b"s3cr3t", &request.body));
    wait_until("the success is counted", || {
        (find_webhook(&mut client, &id).get("successCount").number() == 1.0).then_some(())
    });
    assert!(find_webhook(&mut client, &id).get("lastTriggered").number() > 1e12);
    // The webhook survives a restart and can still be disabled and removed.
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    client.ok("SetWebhookEnabled", [("id", id.as_str().into()), ("enabled", false.into())]);
    assert_eq!(*find_webhook(&mut client, &id).get("enabled"), false.into());
    client.ok("RemoveWebhook", [("webhookId", id.as_str().into())]);
    assert_eq!(find_webhook(&mut client, &id), Value::Nil);
    let queues = client.ok("ListQueues", []);
    assert!(queues.get("queues").list().iter().all(|name| !name.text().contains("webhook")), "{queues:?}");
}

#[test]
fn failed_delivery_is_attempted_three_times() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let receiver = Receiver::with(|_| Reaction::status(500));
    let mut client = connect(&gateway);
    let id = add_webhook(&mut client, &receiver, &["job.pushed"]);
    client.ok("PUSH", [("queue", "q".into()), ("jobId", "j".into()), ("data", 1.into())]);
    let bodies: Vec<Vec<u8>> = (0..3).map(|_| receiver.post().body).collect();
    assert!(bodies.iter().all(|body| *body == bodies[0]), "the same event");
    wait_until("the failure is counted", || {
        (find_webhook(&mut client, &id).get("failureCount").number() == 1.0).then_some(())
    });
    assert_eq!(receiver.requests().len(), 3);
}

#[test]
fn non_public_addresses_are_rejected_by_default() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut add_error = |url: &str| {
        client.fails("AddWebhook", [("url", url.into()), ("events", Value::List(vec!["job.pushed".into()]))])
    };
    // The other address ranges have unit tests, where a broken filter cannot reach a real host.
    assert_eq!(add_error(&Receiver::start().url()), "Webhook URL cannot point to localhost");
    assert_eq!(add_error(""), "Webhook URL is required");
}

#[test]
fn pipelined_changes_apply_in_order_and_survive_a_kill() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let mut client = connect(&gateway);
    let receiver = Receiver::start();
    let removed = add_webhook(&mut client, &receiver, &["job.failed"]);
    client.send("RemoveWebhook", map([("webhookId", removed.as_str().into())]));
    let request = client
        .send("AddWebhook", map([("url", receiver.url().into()), ("events", vec!["job.pushed"].into())]));
    client.send("PUSH", map([("queue", "q".into()), ("jobId", "j".into())]));
    assert_eq!(receiver.post().json()["jobId"], "j");
    let id = client.reply(&request).get("data").get("webhookId").clone();
    client.ok("SetWebhookEnabled", [("id", id.clone()), ("enabled", false.into())]);

    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    assert_eq!(find_webhook(&mut client, &removed), Value::Nil);
    assert_eq!(*find_webhook(&mut client, id.text()).get("enabled"), false.into());
}

#[test]
fn webhook_is_suspended_while_its_owner_cannot_read_the_queue() {
    let options = |read: &str| {
        let token = TOKENS.replace(r#"read = ".*""#, &format!("read = '{read}'"));
        Options::default().config(&format!("{ALLOW_LOOPBACK}{token}"))
    };
    let log_in = |gateway: &Gateway| {
        let mut client = connect(gateway);
        client.ok("Auth", [("token", "secret-two".into())]);
        // The reply shows that the stored webhooks have been loaded.
        client.ok("ListWebhooks", []);
        client
    };
    let gateway = Gateway::start_with(options(".*"));
    let receiver = Receiver::start();
    let id = add_webhook(&mut log_in(&gateway), &receiver, &["job.pushed"]);

    let gateway = gateway.kill_and_restart_with(options("framegate/webhooks/jobs"));
    log_in(&gateway).ok("PUSH", [("queue", "q".into()), ("jobId", "hidden".into())]);
    wait_until("the warning", || gateway.log().contains("suspending job webhook").then_some(()));
    let mut client = log_in(&gateway);
    assert_eq!(*find_webhook(&mut client, &id).get("enabled"), false.into());
    let error = client.fails("SetWebhookEnabled", [("id", id.as_str().into()), ("enabled", true.into())]);
    assert!(error.contains("suspended"), "{error}");

    let gateway = gateway.kill_and_restart_with(options(".*"));
    log_in(&gateway).ok("PUSH", [("queue", "q".into()), ("jobId", "visible".into())]);
    assert_eq!(receiver.post().json()["jobId"], "visible");
}

/// Computes a hex HMAC-SHA256 independently of the server's library.
fn hmac(key: &[u8], text: &[u8]) -> String {
    use sha2::{Digest, Sha256};
    let pad =
        |pad_byte: u8| (0..64).map(|at| key.get(at).copied().unwrap_or(0) ^ pad_byte).collect::<Vec<u8>>();
    let inner = Sha256::new().chain_update(pad(0x36)).chain_update(text).finalize();
    let outer = Sha256::new().chain_update(pad(0x5C)).chain_update(inner).finalize();
    outer.iter().map(|byte| format!("{byte:02x}")).collect()
}
