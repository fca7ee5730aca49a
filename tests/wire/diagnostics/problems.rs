//! The list of recent problems, and the counters of queues, topics and exchanges.

use harness::amqp_spec::PERSISTENT;
use harness::client::column;
use harness::peers::amqp::Amqp;
use harness::problems::{self, ROOT, includes};
use harness::{Gateway, Options};
use serde_json::{Value, json};

use crate::conservation::server::Server;

#[test]
fn ten_causes_of_missing_messages_are_named_and_counted() {
    let gateway = Gateway::start_with(Options::default().config(&problems::config()));
    problems::check_ten_causes(&gateway);
    assert_eq!(gateway.metric("framegate_problems_total{reason=\"unroutable\"}"), 3.0);
    gateway.admin().token(ROOT).fails(
        "GET /problems?reason=lost",
        Value::Null,
        400,
        "invalid reason \"lost\"",
    );
}

#[test]
fn a_forbidden_topic_is_listed_for_every_protocol() {
    problems::check_forbidden_topics(&Gateway::start_with(Options::default().config(&problems::config())));
}

#[test]
fn a_user_sees_the_problems_of_its_own_vhosts_only() {
    let server = Server::start();
    let admin = server.admin();
    for vhost in ["eu", "us"] {
        admin.put(&format!("/vhosts/{vhost}"), json!({}));
        admin.post(
            &format!("/exchanges/amq.direct/publish?vhost={vhost}"),
            json!({"data": "x", "key": vhost}),
        );
    }
    let permissions = json!([{"vhost": "eu", "configure": "", "write": "", "read": ".*"}]);
    admin.put("/users/ops", json!({"password": "ops", "tags": ["monitoring"], "permissions": permissions}));
    let ops = server.gateway().admin().password("ops", "ops");
    assert_eq!(column(&ops.get("/problems?all_vhosts=true")["problems"], "key"), json!(["eu"]));
    assert_eq!(admin.get("/problems?all_vhosts=true")["total"], 2);

    // A new vhost with the same name may belong to somebody else.
    admin.delete("/vhosts/us");
    admin.put("/vhosts/us", json!({}));
    assert_eq!(admin.get("/problems?vhost=us")["total"], 0);
}

#[test]
fn a_flood_of_distinct_keys_hides_no_other_problem() {
    const KEYS: u64 = 5000;
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "none", "length_max": 0}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.pipeline(|client| {
        client.publish(1, "", "none", 0, PERSISTENT, b"x");
        client.publish(1, "amq.fanout", "rare", 0, PERSISTENT, b"x");
        for key in 0..KEYS {
            client.publish(1, "amq.direct", &format!("key.{key}"), 0, PERSISTENT, b"x");
        }
    });
    client.declare("done");
    let list = gateway.admin().get("/problems");
    let problems = list["problems"].as_array().expect("problems");
    assert!(problems.len() <= 40, "{} problems", problems.len());
    for part in [json!({"reason": "max_length"}), json!({"key": "rare"}), json!({"key": "key.4999"})] {
        assert!(problems.iter().any(|problem| includes(problem, &part)), "{part}: {list}");
    }
    assert_eq!(gateway.admin().get("/exchanges/amq.direct")["discarded"], json!({"unroutable": KEYS}));
}
