//! Arguments are stored and shown as they were declared.

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{PROTOCOLS, over_amqp, put_queue, queue, start};

fn samples() -> [(&'static str, Value); 5] {
    [
        ("lazy", json!({"x-queue-type": "classic", "x-queue-mode": "lazy", "owner": "billing"})),
        (
            "unlimited",
            json!({"x-queue-type": "quorum", "x-delivery-limit": -1, "x-quorum-initial-group-size": 3}),
        ),
        (
            "defaults",
            json!({"x-queue-type": "classic", "x-max-priority": 0, "x-single-active-consumer": false}),
        ),
        (
            "month",
            json!({"x-queue-type": "stream", "x-max-age": "1M", "x-stream-max-segment-size-bytes": 5000}),
        ),
        ("plain", json!({"x-queue-type": "quorum", "x-max-length": 5})),
    ]
}

/// Checks the samples in RabbitMQ's API and in an export, and returns the export.
#[track_caller]
fn assert_as_declared(gateway: &Gateway) -> Value {
    let export = gateway.rabbitmq().get("/definitions/%2F");
    let listed = gateway.rabbitmq().get("/queues");
    for (name, arguments) in samples() {
        assert_eq!(queue(gateway, name)["arguments"], arguments, "{name}");
        for rows in [&export["queues"], &listed] {
            let row = rows.as_array().expect("an array").iter().find(|row| row["name"] == name);
            assert_eq!(row.expect(name)["arguments"], arguments, "{name}");
        }
        assert_eq!(over_amqp(gateway, name, &arguments), Ok(()), "{name}");
    }
    export
}

#[test]
fn arguments_survive_a_restart_a_snapshot_a_backup_and_an_export() {
    let config = "listeners.amqp-http.addr = '127.0.0.1:0'\nlimits.snapshot_every_ms = 50";
    let gateway = Gateway::start_with(Options::default().config(config));
    for (name, arguments) in samples() {
        assert_eq!(over_amqp(&gateway, name, &arguments), Ok(()), "{name}");
    }
    assert_as_declared(&gateway);
    let gateway = gateway.kill_and_restart();
    assert_as_declared(&gateway);
    wait_until("a snapshot", || {
        gateway.http().password("guest", "guest").send("POST /v1/topics/filler/events", &json!({}));
        let page = gateway.http().password("guest", "guest").fetch("/metrics").text();
        page.lines()
            .any(|line| line.starts_with("framegate_snapshots_total") && !line.ends_with(" 0"))
            .then_some(())
    });
    let mut gateway = gateway.kill_and_restart();
    assert_as_declared(&gateway);

    let (code, _, error) =
        run(&["backup", "backup.fgb", "--url", &gateway.address("http")], &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
    gateway.kill();
    std::fs::remove_dir_all(gateway.home().join("data")).expect("removal failed");
    let (code, _, error) = run(&["restore", "backup.fgb", "--data-dir", "data"], &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
    let export = assert_as_declared(&gateway.kill_and_restart());

    let copy = start();
    copy.rabbitmq().ok("POST /definitions/%2F", &export);
    assert_as_declared(&copy);
    let shown = copy.admin().password("guest", "guest").get("/queues/lazy");
    assert_eq!((&shown["declared_arguments"], &shown["arguments"]), (&samples()[0].1, &json!({})));
}

#[test]
fn arguments_are_deleted_with_their_queue() {
    let gateway = start();
    for (name, arguments) in samples() {
        put_queue(&gateway, name, &arguments);
        gateway.rabbitmq().delete(&format!("/queues/%2F/{name}"));
    }
    put_queue(&gateway, "lazy", &json!({}));
    gateway.http().password("guest", "guest").post("/v1/topics/month/events", json!({}));
    let gateway = gateway.kill_and_restart();
    assert_eq!(queue(&gateway, "lazy")["arguments"], json!({}));
    assert_eq!(queue(&gateway, "month")["arguments"].get("x-stream-max-segment-size-bytes"), None);
}

#[test]
fn a_changed_retention_replaces_the_declared_one() {
    let gateway = start();
    let mut arguments = json!({"x-queue-type": "stream", "x-max-age": "24h", "note": {"tags": ["a", 1.5]}});
    put_queue(&gateway, "log", &arguments);
    assert_eq!(queue(&gateway, "log")["arguments"], arguments);
    gateway.admin().password("guest", "guest").ok("PATCH /topics/log", &json!({"age_ms_max": 60_000}));
    arguments["x-max-age"] = json!("1m");
    assert_eq!(queue(&gateway, "log")["arguments"], arguments);
}

#[test]
fn only_a_new_queue_is_refused_for_the_size_of_its_arguments() {
    let gateway = start();
    for kind in ["classic", "stream"] {
        let sized = |bytes: usize| {
            let overhead = json!({"x-queue-type": kind, "x-queue-mode": ""}).to_string().len();
            json!({"x-queue-type": kind, "x-queue-mode": "x".repeat(bytes - overhead)})
        };
        // Only a storage hint can be this large, and MessageX refuses those.
        for (protocol, declare) in PROTOCOLS.into_iter().filter(|(protocol, _)| *protocol != "messagex") {
            let name = format!("{protocol}.{kind}");
            let error = declare(&gateway, &name, &sized(4097)).expect_err(&name);
            assert!(error.contains("4097 bytes") && error.contains("4096"), "{name}: {error}");
            assert_eq!(declare(&gateway, &name, &sized(4096)), Ok(()), "{name}");
            assert_eq!(declare(&gateway, &name, &sized(9000)), Ok(()), "{name}");
            assert_eq!(queue(&gateway, &name)["arguments"], sized(4096), "{name}");
        }
        let queues = json!([{"name": "small"}, {"name": "large", "arguments": sized(4097)}]);
        assert_eq!(gateway.rabbitmq().send("POST /definitions/%2F", &json!({"queues": queues})).status, 400);
        assert_eq!(gateway.rabbitmq().fetch("/queues/%2F/small").status, 404);
    }
}
