//! The ways to publish a persistent message and wait for its confirm.

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::a2a::text_message;
use harness::peers::amqp::{args, v1};
use harness::peers::mqtt;
use harness::pusher::api;
use serde_json::{Value, json};

use super::ledger::Kind::{self, Jobs, Queue, Topic};
use super::ledger::{Id, Place};
use super::server::{Login, Refusal, accepted_if, socket_listener};
use super::world::pool;
use crate::socket;

type Send = fn(Login<'_>, &Place, Id) -> Result<(), Refusal>;

pub(super) struct Publisher {
    /// The protocol, a slash and the transport.
    pub(super) name: &'static str,
    pub(super) reaches: &'static [Kind],
    /// The kinds of destination that it creates on first use.
    pub(super) creates: &'static [Kind],
    /// Whether the server recognizes a message that is sent again.
    pub(super) deduplicates: bool,
    /// Whether its topics are configured, so that it reaches only those of the pool.
    is_configured: bool,
    pub(super) send: Send,
}

impl Publisher {
    const fn new(name: &'static str, reaches: &'static [Kind], creates: &'static [Kind], send: Send) -> Self {
        Self { name, reaches, creates, deduplicates: false, is_configured: false, send }
    }

    const fn deduplicating(self) -> Self {
        Self { deduplicates: true, ..self }
    }

    const fn configured(self) -> Self {
        Self { is_configured: true, ..self }
    }

    /// Returns whether it can publish to a place that may be outside the pool.
    pub(super) fn suits(&self, place: &Place) -> bool {
        self.reaches.contains(&place.kind) && (!self.is_configured || pool().contains(place))
    }
}

const ANY: &[Kind] = &[Queue, Jobs, Topic];

pub(super) const PUBLISHERS: &[Publisher] = &[
    Publisher::new("a2a/json-rpc", &[Topic], &[Topic], a2a),
    Publisher::new("amqp/confirm", ANY, &[], amqp_confirm),
    Publisher::new("amqp/transaction", ANY, &[], amqp_transaction),
    Publisher::new("amqp10/relay", ANY, &[], amqp10_relay),
    Publisher::new("amqp10/target", ANY, &[], amqp10_target),
    Publisher::new("bunqueue/http", &[Jobs], &[Jobs], bunqueue_http),
    Publisher::new("bunqueue/tcp", &[Jobs], &[Jobs], bunqueue_tcp),
    Publisher::new("cloudevents/http", ANY, &[Topic], cloudevents_http).deduplicating(),
    Publisher::new("cloudevents/jobs", &[Jobs], &[Jobs], cloudevents_jobs),
    Publisher::new("cloudevents/websocket", &[Topic], &[Topic], cloudevents_websocket).deduplicating(),
    Publisher::new("eventmesh/http", &[Topic], &[Topic], eventmesh_http),
    Publisher::new("eventmesh/tcp", &[Topic], &[Topic], eventmesh_tcp),
    Publisher::new("lines/tcp", ANY, &[Queue, Topic], lines),
    Publisher::new("messagex/lines", &[Topic], &[Topic], messagex_lines),
    Publisher::new("messagex/topic", &[Topic], &[Topic], messagex_topic),
    Publisher::new("messagex/tcp", ANY, &[], messagex),
    Publisher::new("mqtt/qos-1", &[Topic], &[], mqtt_qos_1),
    Publisher::new("mqtt/qos-2", &[Topic], &[], mqtt_qos_2),
    Publisher::new("pusher/http", &[Topic], &[Topic], pusher),
    Publisher::new("socket/http", &[Topic], &[], socket_http).configured(),
    Publisher::new("socket/tcp", &[Topic], &[], socket_tcp).configured(),
    Publisher::new("stateful/commit", &[Queue, Jobs], &[], stateful),
    Publisher::new("stomp/tcp", ANY, &[Queue, Topic], stomp),
];

pub(super) fn event(id: Id) -> Value {
    json!({
        "specversion": "1.0", "id": id.0.to_string(), "source": "/conservation", "type": "test",
        "datacontenttype": "text/plain", "data": id.body(),
        "traceparent": format!("00-1{:031x}-00000000000000aa-01", id.0),
    })
}

fn exchange(place: &Place) -> &'static str {
    if place.is_topic() { "amq.topic" } else { "" }
}

fn a2a(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let params = text_message(&id.0.to_string(), &id.body());
    let request = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params});
    let reply = login.http("http").try_ok(&format!("POST /a2a/topics/{}", place.name), &request)?;
    accepted_if(reply.get("result").is_some(), reply)
}

fn amqp_confirm(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let mut client = login.amqp();
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client.publish(1, exchange(place), &place.name, 0, PERSISTENT, id.body().as_bytes());
    let reply = client.method();
    accepted_if(reply.id == BASIC_ACK, reply.summary())
}

fn amqp_transaction(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let mut client = login.amqp();
    client.send_method(1, TX_SELECT, args());
    client.expect_method(TX_SELECT_OK);
    client.publish(1, exchange(place), &place.name, 0, PERSISTENT, id.body().as_bytes());
    client.send_method(1, TX_COMMIT, args());
    let reply = client.method();
    accepted_if(reply.id == TX_COMMIT_OK, reply.summary())
}

fn amqp10_address(place: &Place) -> String {
    if place.is_topic() {
        v1::exchange_address("amq.topic", &place.name)
    } else {
        v1::queue_address(&place.name)
    }
}

fn amqp10_relay(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    login.amqp10().relay(&amqp10_address(place), v1::Message::new(id.body()))
}

fn amqp10_target(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    login.amqp10().publish(&amqp10_address(place), &v1::Message::new(id.body()))
}

fn bunqueue_http(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let route = format!("POST /queues/{}/jobs", place.name);
    let reply = login.http("bunqueue-http").try_ok(&route, &json!({"data": id.body()}))?;
    accepted_if(reply["ok"] == true, reply)
}

fn bunqueue_tcp(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let job = [("queue", place.name.as_str().into()), ("data", id.body().into())];
    let reply = login.bunqueue().call("PUSH", job);
    accepted_if(*reply.get("ok") == true.into(), reply)
}

fn cloudevents_http(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let collection = if place.is_topic() { "topics" } else { "queues" };
    login.http("http").try_ok(&format!("POST /v1/{collection}/{}/events", place.name), &event(id)).map(drop)
}

/// Sends each job twice, with one key.
fn cloudevents_jobs(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let client = login.http("http").header("Idempotency-Key", &id.0.to_string());
    let add = || client.try_ok(&format!("POST /v1/queues/{}/jobs", place.name), &json!({"data": id.body()}));
    add()?;
    // The first response has confirmed the job, whatever becomes of the retry.
    let _ = add();
    Ok(())
}

fn cloudevents_websocket(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let reply = login.websocket().call(json!({"op": "publish", "topic": place.name, "event": event(id)}));
    accepted_if(reply["op"] == "ok", reply)
}

fn eventmesh_http(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let route = format!("POST /events/publish?topic={}", place.name);
    login.http("eventmesh-http").try_ok(&route, &event(id)).map(drop)
}

fn eventmesh_tcp(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let message = json!({"topic": place.name, "properties": {}, "headers": {}, "body": id.body()});
    let reply = login.eventmesh("pub").call("ASYNC_MESSAGE_TO_SERVER", &message);
    accepted_if(reply.code() == 0, reply)
}

/// Sends each event twice. Only this protocol knows its key, so it cannot repeat the events of the others.
fn messagex_lines(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let message = json!({"topic": place.name, "body": id.body(), "idempotencyKey": id.0.to_string()});
    let mut client = login.messagex_with(MessageX::connect_with_lines);
    client.call("TOPIC_PUBLISH", message.clone()).map_err(|failure| format!("{failure:?}"))?;
    // The first response has confirmed the event, whatever becomes of the retry.
    let _ = client.try_send("TOPIC_PUBLISH", message).and_then(|retry| client.try_response(&retry));
    Ok(())
}

fn messagex_topic(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let message = json!({"topic": place.name, "body": id.body()});
    login.messagex().call("TOPIC_PUBLISH", message).map(drop).map_err(|failure| format!("{failure:?}"))
}

fn messagex(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let message = json!({"exchangeName": exchange(place), "routingKey": place.name, "body": id.body(), "persistent": true});
    login.messagex().call("PUBLISH", message).map(drop).map_err(|failure| format!("{failure:?}"))
}

fn mqtt_qos_1(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let mut client = mqtt::v3("").with_login(login.user, login.user).open(login.gateway);
    let message = mqtt::message(&mqtt::topic_of(&place.name), id.body());
    client.try_publish(&message).map_err(|refusal| format!("{refusal:?}"))
}

/// A stored session commits the packet id with the message.
fn mqtt_qos_2(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let mut client = mqtt::v5("").expiring(1).with_login("", login.user).open(login.gateway);
    let message = mqtt::message(&mqtt::topic_of(&place.name), id.body()).with_qos(2);
    client.try_publish(&message).map_err(|refusal| format!("{refusal:?}"))
}

fn pusher(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let event = json!({"name": "test", "channel": place.name, "data": id.body()});
    let response = api(login.gateway, "POST", "/events", &[], &event.to_string());
    accepted_if(response.status == 200, response.text())
}

fn socket_http(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let client = login.gateway.http_on(&socket_listener("socket-http", place));
    let response = socket::github(client, "current", &id.0.to_string(), &id.body());
    accepted_if(response.status == 200, response.text())
}

fn socket_tcp(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let answer = socket::send(login.gateway, &socket_listener("socket", place), id.body().as_bytes());
    accepted_if(answer == b"OK\n", answer)
}

fn lines(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let command = if place.is_topic() { "PUB" } else { "PUSH" };
    let reply = login.lines().call(&format!("{command} {} {}", place.name, id.body()));
    accepted_if(reply == "OK", reply)
}

/// Commits a key with the message, and checks that both are accepted or neither.
fn stateful(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let mut client = login.stateful();
    let reply = client.call(&format!("COMMIT put:sent/{}=1 send:{}={}", id.0, place.name, id.body()));
    let is_accepted = reply == "2 OK";
    let expected = if is_accepted { "3 VALUE 1" } else { "3 NONE" };
    assert_eq!(client.call(&format!("GET sent/{}", id.0)), expected, "after {reply}");
    accepted_if(is_accepted, reply)
}

fn stomp(login: Login<'_>, place: &Place, id: Id) -> Result<(), Refusal> {
    let destination = format!("/{}/{}", if place.is_topic() { "topic" } else { "queue" }, place.name);
    let headers = [("destination", destination.as_str()), ("persistent", "true"), ("receipt", "1")];
    let mut client = login.stomp();
    client.send("SEND", &headers, id.body().as_bytes());
    let reply = client.receive();
    accepted_if(reply.command == "RECEIPT", reply)
}
