//! Format 1 of the key-value namespaces for declared arguments, policy matches and queue restrictions.

use std::fs;

use harness::gateway::run;
use harness::http;
use harness::peers::amqp::Amqp;
use serde_json::json;

use super::data;
use super::recordings::V0_1_1;

#[test]
fn stored_arguments_policy_matches_and_restrictions_keep_their_meaning() {
    let fixture = V0_1_1.path("../formats/namespaces");
    let gateway = data::with_directory(V0_1_1.options(), |data| data::unpack_directory(&fixture, data));
    let gateway = gateway.kill_and_restart();

    let address = gateway.address("amqp-http");
    let login = [("Authorization", "Bearer compat")];
    let queue = http::Client::new(&address).headers(&login).fetch("/api/queues/%2F/orders.dlq").json();
    assert_eq!(queue["arguments"], json!({"x-queue-mode": "lazy", "owner": "billing"}), "{queue}");
    assert_eq!(queue["policy"], "dlq", "{queue}");

    // The user who declared both queues may read only the topic `open`. An event that looks like a reply
    // also goes to the queue of its name, unless that queue is restricted.
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    for (queue, is_delivered) in [("open", true), ("secret", false)] {
        let event =
            json!({"specversion": "1.0", "id": queue, "source": "/", "type": "t", "emcorrelationid": "1"});
        gateway.http().publish(queue, &event);
        assert_eq!(amqp.get(queue).is_some(), is_delivered, "{queue}");
    }

    // A server deletes the matches that it cannot use, and stores the result of matching again.
    let backup = ["backup", "backup.fgb", "--url", &gateway.address("http"), "--token", "compat"];
    let (code, _, error) = run(&backup, &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
    let stored = fs::read(gateway.home().join("backup.fgb")).expect("a backup");
    assert!(String::from_utf8_lossy(&stored).contains("queue/534ea6fd9508272c=1/orders.dlq"));
}
