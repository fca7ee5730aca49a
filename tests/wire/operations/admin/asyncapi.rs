//! The AsyncAPI document. `tests/interop/cloudevents-js` checks it with AsyncAPI's parser.

use harness::http;
use serde_json::{Value, json};

use super::console::start_secured;
use crate::openapi::check_references;

fn keys(object: &Value) -> Vec<&str> {
    object.as_object().expect("an object").keys().map(String::as_str).collect()
}

#[test]
fn asyncapi_lists_a_bounded_number_of_the_topics_and_schemas_that_the_caller_may_use() {
    let (gateway, admin, _) = start_secured();
    let schema = json!({"items": {"$ref": "#/$defs/id"}, "$defs": {"id": {"type": "integer"}}});
    for name in ["orders", "prices", "secret"] {
        let body = json!({"pattern": format!("{name}.*"), "apply_to": "topics", "schema": schema});
        admin.put(&format!("/schemas/{name}"), body);
        admin.post("/topics", json!({"name": format!("{name}.eu")}));
    }
    let permissions =
        json!([{"vhost": "/", "configure": ".*", "write": "^(orders|room).*", "read": "^prices.eu$"}]);
    let token = admin.post("/tokens", json!({"name": "shop", "permissions": permissions}));
    let bearer = format!("Bearer {}", token["token"].as_str().expect("a secret"));
    let headers =
        [("Authorization", bearer.as_str()), ("Content-Type", "application/cloudevents-batch+json")];
    let address = gateway.address("http");
    let describe = || http::Client::new(&address).headers(&headers[..1]).fetch("/v1/asyncapi.json").json();

    let document = describe();
    check_references(&document);
    assert_eq!(document["servers"]["amqp"], json!({"host": gateway.address("amqp"), "protocol": "amqp"}));
    assert_eq!(
        keys(&document["operations"]),
        [
            "send.topic.orders._2A",
            "send.http.topic.orders._2A",
            "send.topic.orders.eu",
            "send.http.topic.orders.eu",
            "receive.topic.prices.eu",
            "receive.http.topic.prices.eu"
        ]
    );
    assert_eq!(keys(&document["components"]["schemas"]), ["orders", "prices"]);
    assert!(!document.to_string().contains("secret"), "{document}");
    assert_eq!(document["x-framegate-truncated"], false);

    for batch in 0..10 {
        let event = |room| json!({"type": "opened", "subject": format!("room.{batch}.{room}")});
        let events = (0..100).map(event).collect::<Value>().to_string();
        let response =
            http::Client::new(&address).headers(&headers).send_bytes("POST /v1/events", events.as_bytes());
        assert_eq!(response.status, 202, "{}", response.text());
    }
    let document = describe();
    assert_eq!(
        keys(&document["channels"]).len(),
        2 * 1001,
        "a name and a path for one pattern and 1,000 topics"
    );
    assert_eq!(document["x-framegate-truncated"], true);
}
