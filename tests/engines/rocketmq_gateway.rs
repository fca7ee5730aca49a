//! A gateway against a real RocketMQ broker: changed logs, the parts of a record, and a missing group.

use framegate_engine::{Record, TopicEngine};
use harness::wait_until;
use serde_json::json;

use super::broker::{Broker, NAME_SERVER};
use super::{Reader, send};
use crate::gateway::{self, Gateway, event_with, names};

const TOPIC: &str = "gateway.in";

fn write(engine: &dyn TopicEngine, ids: &[String]) {
    let record =
        |id: &String| Record::new(None, vec![("id".to_owned(), id.clone().into())], Some("x".into()));
    for id in ids {
        // A broker that has just started may not be registered yet.
        wait_until("a stored record", || send(engine, TOPIC, &[record(id)]).remove(0).ok());
    }
}

pub(super) fn check_all(engine: &dyn TopicEngine, broker: &mut Broker) {
    let options = gateway::config("rocketmq", NAME_SERVER, "gateway", "");
    engine.create(TOPIC, 1).expect("create");
    let gateways = [(); 2].map(|()| Gateway::start(&options));

    // RocketMQ stores neither binary keys nor null values, so the attributes that describe them are kept.
    let parts = json!({
        "partitionkey": "AAAAAAAAACo=", "framegatebase64": "partitionkey", "framegatetombstone": "true",
        "framegatetimestamp": "1700000000123",
    });
    gateways[0].0.http().publish(TOPIC, &event_with(&parts));
    gateways[0].0.http().publish(TOPIC, &event_with(&json!({"id": "now"})));
    let records = Reader::new(engine, TOPIC).read(2);
    assert!(records[1].timestamp_ms > records[0].timestamp_ms);
    for gateway in &gateways {
        let events = gateway.take(2);
        parts
            .as_object()
            .expect("object")
            .iter()
            .for_each(|(name, value)| assert_eq!(&events[0][name], value));
        assert_eq!(events[1]["framegatetimestamp"], records[1].timestamp_ms.expect("timestamp").to_string());
    }

    // The new topic passes the old offset while the broker holds the gateways' pulls.
    broker.delete_topic("gateway%in");
    engine.create(TOPIC, 1).expect("create");
    let old = names("recreated", 8);
    write(engine, &old);
    for gateway in &gateways {
        gateway.expect(&old);
        assert_eq!(gateway.log_changes(), [0.0, 1.0], "{}", gateway.0.log());
    }

    // The running gateway finds a shorter log, and the stopped one finds that it has grown past its offset.
    let [running, stopped] = gateways;
    let new = names("new", 6);
    let stopped = stopped.restart_after(&options, || {
        broker.stop();
        broker.cut_log(&old[5]);
        broker.start("autoCreateSubscriptionGroup=false\n");
        write(engine, &new[..1]);
        running.expect(&new[..1]);
        write(engine, &new[1..]);
    });
    stopped.expect(&new);
    running.expect(&new[1..]);
    assert_eq!([running.log_changes(), stopped.log_changes()], [[1.0, 1.0], [1.0, 0.0]]);
    wait_until("a healthy status", || Some(running.status()).filter(|status| status["error"].is_null()));

    let options =
        gateway::config("rocketmq", NAME_SERVER, "gateway", "client = { consumer_group = 'missing' }");
    let denied = Gateway::start(&options);
    let has_reason = |error: &str| error.contains("missing");
    let status = wait_until("the error", || {
        Some(denied.status()).filter(|it| it["error"].as_str().is_some_and(has_reason))
    });
    assert_eq!((&status["available"], denied.0.metric("framegate_engine_up")), (&json!(false), 0.0));
}
