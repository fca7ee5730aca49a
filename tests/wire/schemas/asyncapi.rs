//! Uses each address of the AsyncAPI document on every server that offers it.

use std::collections::BTreeSet;

use harness::bunqueue::map;
use harness::peers::mqtt;
use harness::wait_until;
use serde_json::{Value, json};

use super::{Outcome, amqp, data, job, messagex, order, publish_mqtt, start, text};
use crate::conservation::server::{Login, ROOT, accepted_if};

/// The value of every parameter in an address.
const WORD: &str = "new";

/// Publishes an order as a client would that knows only the document.
fn publish(login: Login<'_>, server: &Value, channel: &Value, address: &str, total: &str) -> Outcome {
    let binding = &channel["bindings"]["amqp"];
    match server["protocol"].as_str().expect("a protocol") {
        "http" => {
            let route = format!("POST {}{address}", server["pathname"].as_str().expect("a path"));
            login.http("http").try_ok(&route, &order(total)).map(drop)
        }
        "amqp" => amqp(login, binding["exchange"]["name"].as_str().unwrap_or_default(), address, total),
        "messagex" if binding["is"] == "queue" => {
            messagex(login, "PUBLISH", json!({"queueName": address, "body": order(total)}))
        }
        "messagex" => messagex(login, "TOPIC_PUBLISH", json!({"topic": address, "body": order(total)})),
        "bunqueue" => job(login, "PUSH", map([("queue", address.into()), data(total)])),
        "eventmesh" => {
            let message = json!({"topic": address, "body": text(total)});
            let reply = login.eventmesh("pub").call("ASYNC_MESSAGE_TO_SERVER", &message);
            accepted_if(reply.code() == 0, reply)
        }
        "mqtt" => publish_mqtt(login, &mqtt::message(address, text(total))),
        "stomp" => {
            let mut client = login.stomp();
            client.send("SEND", &[("destination", address), ("receipt", "1")], text(total).as_bytes());
            let reply = client.receive();
            accepted_if(reply.command == "RECEIPT", reply)
        }
        other => panic!("the test has no client for {other}, which offers {address}"),
    }
}

#[test]
fn every_address_reaches_its_topic_or_queue_on_each_server_that_offers_it() {
    let server = start();
    let login = server.login(ROOT);
    let admin = server.admin();
    // A topic and a queue share a name, so that a message cannot reach the wrong one unnoticed.
    job(login, "PUSH", map([("queue", "orders.new".into()), data("0")])).unwrap();
    for name in ["orders.new", "eu/west 1.k\u{f6}ln"] {
        admin.post("/topics", json!({"name": name}));
    }
    let document = login.http("http").get("/v1/asyncapi.json");
    let count = |path: &str| {
        admin.get(&format!("{path}/messages?max=100"))["messages"].as_array().expect("messages").len()
    };

    let mut offers = BTreeSet::new();
    for (id, channel) in document["channels"].as_object().expect("channels") {
        let title = channel["title"].as_str().expect("a title");
        let (kind, name) = title.split_once(' ').expect("a kind and a name");
        let name = if name.starts_with("orders") { "orders.new" } else { "eu%2Fwest%201.k%C3%B6ln" };
        let path = format!("/{kind}s/{name}");
        let address = channel["address"].as_str().expect("an address").replace("{word2}", WORD);
        for reference in channel["servers"].as_array().expect("servers") {
            let listener = reference["$ref"].as_str().expect("a reference").trim_start_matches("#/servers/");
            let description = &document["servers"][listener];
            assert_eq!(description["host"], server.gateway().address(listener));
            let before = count(&path);
            assert_eq!(publish(login, description, channel, &address, "42"), Ok(()), "{id} on {listener}");
            wait_until(&format!("the message for {id} on {listener}"), || {
                (count(&path) == before + 1).then_some(())
            });
            offers.insert((kind, listener));
        }

        let receive = &document["operations"][format!("receive.{id}")]["bindings"]["http"];
        if let Some(method) = receive["method"].as_str() {
            let required = receive["query"]["required"].as_array().into_iter().flatten();
            let query: Vec<_> =
                required.filter_map(Value::as_str).map(|name| format!("&{name}=readers")).collect();
            login.http("http").ok(&format!("{method} /v1{address}?wait=0{}", query.concat()), &Value::Null);
        }
    }
    let listeners = |kind| Vec::from_iter(offers.iter().filter(|offer| offer.0 == kind).map(|offer| offer.1));
    assert_eq!(listeners("topic"), ["amqp", "eventmesh", "http", "messagex", "mqtt", "stomp"]);
    assert_eq!(listeners("queue"), ["amqp", "bunqueue", "http", "messagex", "stomp"]);
}
