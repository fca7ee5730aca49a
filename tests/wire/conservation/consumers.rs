//! The ways to receive and acknowledge messages.

use std::collections::VecDeque;

use harness::amqp_spec::*;
use harness::bunqueue::Value as Packed;
use harness::messagex::MessageX;
use harness::peers::amqp::{Field, args, v1};
use harness::peers::mqtt;
use harness::pusher::Pusher;
use harness::sse::Sse;
use serde_json::{Value, json};

use self::Source::{Group, History, Jobs, NewEvents, Pattern, Queue};
use super::ledger::{Id, Kind};
use super::server::{GROUP, Login, Refusal, accepted_if};

/// What a consumer reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Queue,
    Jobs,
    Group,
    /// The events that a topic gets from now on.
    NewEvents,
    /// A topic's retained events.
    History,
    /// The new events of all topics that match a pattern.
    Pattern,
}

impl Source {
    pub(super) fn kind(self) -> Kind {
        match self {
            Queue => Kind::Queue,
            Jobs => Kind::Jobs,
            Group => Kind::Group,
            NewEvents | History | Pattern => Kind::Topic,
        }
    }
}

/// Receives at most one message. It appends the id before it acknowledges, so that the caller knows of the
/// delivery even if the connection then breaks.
pub(super) type Receive = Box<dyn FnMut(&mut Vec<Id>)>;

type Open = fn(Login<'_>, &str, Source) -> Result<Receive, Refusal>;

pub(super) struct Consumer {
    /// The protocol, a slash and the transport.
    pub(super) name: &'static str,
    pub(super) reads: &'static [Source],
    /// Whether it waits for the server's reply to each acknowledgement.
    pub(super) confirms_acks: bool,
    pub(super) open: Open,
}

impl Consumer {
    const fn new(name: &'static str, reads: &'static [Source], open: Open) -> Self {
        Self { name, reads, confirms_acks: false, open }
    }

    const fn confirming(self) -> Self {
        Self { confirms_acks: true, ..self }
    }
}

pub(super) const CONSUMERS: &[Consumer] = &[
    Consumer::new("a2a/sse", &[NewEvents], a2a),
    Consumer::new("amqp/consume", &[Queue, Jobs, NewEvents, History], amqp),
    Consumer::new("amqp10/link", &[Queue, Jobs, NewEvents, History], amqp10),
    Consumer::new("bunqueue/tcp", &[Jobs], bunqueue).confirming(),
    Consumer::new("cloudevents/poll", &[Queue, Jobs, Group], poll).confirming(),
    Consumer::new("cloudevents/sse", &[Queue, Jobs, Group, NewEvents, History, Pattern], sse).confirming(),
    Consumer::new("cloudevents/websocket", &[Queue, Jobs, Group, NewEvents, History, Pattern], websocket),
    Consumer::new("eventmesh/tcp", &[Group, NewEvents], eventmesh),
    Consumer::new("lines/tcp", &[Queue, Jobs, NewEvents, Pattern], lines),
    Consumer::new("messagex/lines", &[Queue, Jobs, NewEvents, History], messagex_lines).confirming(),
    Consumer::new("messagex/topic", &[NewEvents, History, Pattern], messagex_topic),
    Consumer::new("messagex/tcp", &[Queue, Jobs, Group, NewEvents, History], messagex).confirming(),
    Consumer::new("mqtt/session", &[NewEvents, Pattern], mqtt_session),
    Consumer::new("pusher/websocket", &[NewEvents], pusher),
    Consumer::new("stateful/commit", &[Queue], stateful),
    Consumer::new("stomp/stream", &[NewEvents, History], stomp_stream),
    Consumer::new("stomp/tcp", &[Queue, Jobs, NewEvents, Pattern], stomp),
];

fn a2a(login: Login<'_>, name: &str, _: Source) -> Result<Receive, Refusal> {
    let request = json!({"jsonrpc": "2.0", "id": 1, "method": "SubscribeToTask", "params": {"id": name}});
    let mut stream = Sse::of(login.http("http").try_open(&format!("POST /a2a/topics/{name}"), &request)?);
    // An error is a JSON body, which contains no event.
    let first = stream.try_next().expect("a response");
    accepted_if(first.as_ref().is_some_and(|event| event.json().get("result").is_some()), first)?;
    Ok(Box::new(move |ids| ids.push(Id::of_delivery(&stream.next_event().data))))
}

fn amqp(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let mut client = login.amqp();
    client.send_method(1, BASIC_QOS, args().long(0).short(10).octet(0));
    client.expect_method(BASIC_QOS_OK);
    let options =
        if source == History { vec![("x-stream-offset", Field::Text("first"))] } else { Vec::new() };
    client.send_method(1, BASIC_CONSUME, args().short(0).text(name).text("").octet(0).table(&options));
    let reply = client.method();
    accepted_if(reply.id == BASIC_CONSUME_OK, reply.summary())?;
    Ok(Box::new(move |ids| {
        let (tag, _, content) = client.delivery();
        ids.push(Id::of_delivery(&String::from_utf8_lossy(&content.body)));
        client.ack(tag, false);
    }))
}

fn amqp10(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    const CREDIT: u32 = 10;
    let mut client = login.amqp10();
    let filter = (source == History).then(|| ("rabbitmq:stream-offset-spec", v1::string("first")));
    let handle = client.consume(v1::source(&v1::queue_address(name), filter), CREDIT)?;
    let mut received = 0;
    Ok(Box::new(move |ids| {
        let delivery = client.receive().expect("a delivery");
        ids.push(Id::of_delivery(&delivery.message.text()));
        client.settle(delivery.id, v1::code::ACCEPTED);
        received += 1;
        client.allow(handle, received, CREDIT);
    }))
}

fn pusher(login: Login<'_>, name: &str, _: Source) -> Result<Receive, Refusal> {
    let mut client = Pusher::connect(login.gateway);
    client.send("pusher:subscribe", json!({"channel": name}));
    let reply = client.ws.message();
    accepted_if(reply["event"] == "pusher_internal:subscription_succeeded", reply)?;
    Ok(Box::new(move |ids| ids.push(Id::of_delivery(&client.ws.message().to_string()))))
}

fn bunqueue(login: Login<'_>, name: &str, _: Source) -> Result<Receive, Refusal> {
    let mut client = login.bunqueue();
    let pull = [("queue", Packed::from(name)), ("owner", "worker".into())];
    let reply = client.call("PULL", pull.clone());
    accepted_if(*reply.get("ok") == true.into(), &reply)?;
    let mut first = Some(reply);
    Ok(Box::new(move |ids| {
        let reply = first.take().unwrap_or_else(|| client.ok("PULL", pull.clone()));
        if let job @ Packed::Map(_) = reply.get("job") {
            ids.push(Id::of_delivery(job.get("data").text()));
            client.ok("ACK", [("id", job.get("id").clone()), ("token", reply.get("token").clone())]);
        }
    }))
}

fn poll(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let route = match source {
        Group => format!("GET /v1/topics/{name}/events?group={GROUP}&max=1"),
        _ => format!("GET /v1/queues/{name}/events?max=1"),
    };
    let client = login.http("http");
    let mut first = Some(client.try_ok(&route, &Value::Null)?);
    Ok(Box::new(move |ids| {
        let batch = first.take().unwrap_or_else(|| client.ok(&route, &Value::Null));
        if let Some(event) = batch.get(0) {
            ids.push(Id::of_delivery(&event.to_string()));
            client.ok("POST /v1/acks", &json!({"acks": [event["framegateackid"]]}));
        }
    }))
}

fn sse(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let query = match source {
        Queue | Jobs => format!("queue={name}&ack=explicit"),
        Group => format!("topic={name}&group={GROUP}&ack=explicit"),
        NewEvents | Pattern => format!("topic={}", name.replace('#', "%23")),
        History => format!("topic={name}&from=earliest"),
    };
    let client = login.http("http");
    let mut stream = Sse::of(client.try_open(&format!("GET /v1/sse?{query}"), &Value::Null)?);
    Ok(Box::new(move |ids| {
        let event = stream.next_event();
        ids.push(Id::of_delivery(&event.data));
        if source.kind() != Kind::Topic {
            client.ok("POST /v1/acks", &json!({"acks": [event.json()["framegateackid"]]}));
        }
    }))
}

fn websocket(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let mut request = match source {
        Queue | Jobs => json!({"queue": name, "ack": "explicit"}),
        Group => json!({"topic": name, "group": GROUP, "ack": "explicit"}),
        NewEvents | Pattern => json!({"topic": name}),
        History => json!({"topic": name, "from": "earliest"}),
    };
    request["op"] = "subscribe".into();
    request["sub"] = "s".into();
    let mut client = login.websocket();
    let reply = client.call(request);
    accepted_if(reply["op"] == "ok", reply)?;
    Ok(Box::new(move |ids| {
        let message = client.message();
        ids.push(Id::of_delivery(&message.to_string()));
        if source.kind() != Kind::Topic {
            client.send_text(&json!({"op": "ack", "sub": "s", "ackIds": [message["ackId"]]}).to_string());
        }
    }))
}

fn eventmesh(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let mode = if source == Group { "CLUSTERING" } else { "BROADCASTING" };
    let topics = json!({"topicList": [{"topic": name, "mode": mode, "type": "ASYNC"}]});
    let mut client = login.eventmesh("sub");
    for (command, body) in [("SUBSCRIBE_REQUEST", topics), ("LISTEN_REQUEST", Value::Null)] {
        let reply = client.call(command, &body);
        accepted_if(reply.code() == 0, reply)?;
    }
    Ok(Box::new(move |ids| {
        let push = client.push();
        ids.push(Id::of_delivery(&push.body.to_string()));
        client.ack(&push);
    }))
}

fn messagex_topic(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let request = json!({"topic": name, "from": if source == History { "earliest" } else { "latest" }});
    let mut client = login.messagex();
    client.call("TOPIC_SUBSCRIBE", request).map_err(|failure| format!("{failure:?}"))?;
    Ok(Box::new(move |ids| {
        let mut events = std::iter::repeat_with(|| client.event());
        let event = events.find(|event| event["event"] != "TOPIC_POSITION").expect("an event");
        assert_eq!(event["event"], "TOPIC_MESSAGE", "{event}");
        ids.push(Id::of_delivery(&event.to_string()));
    }))
}

fn messagex(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    messagex_consume(login.messagex(), name, source)
}

fn messagex_lines(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    messagex_consume(login.messagex_with(MessageX::connect_with_lines), name, source)
}

fn messagex_consume(mut client: MessageX, name: &str, source: Source) -> Result<Receive, Refusal> {
    let (command, mut request) = match source {
        Group => ("GROUP_CONSUME", json!({"topic": name, "group": GROUP, "prefetch": 10})),
        _ => ("CONSUME", json!({"queueName": name, "prefetch": 10})),
    };
    if source == History {
        request["arguments"] = json!({"streamOffset": "first"});
    }
    client.call(command, request).map_err(|failure| format!("{failure:?}"))?;
    Ok(Box::new(move |ids| {
        let delivery = client.delivery();
        ids.push(Id::of_delivery(&delivery.to_string()));
        client.ack(&delivery);
    }))
}

/// Is offline while the messages are published, and resumes its session for each of them.
fn mqtt_session(login: Login<'_>, name: &str, _: Source) -> Result<Receive, Refusal> {
    let mut connect = mqtt::v5("").expiring(60).with_login("", login.user);
    let mut client = connect.open(login.gateway);
    let address = login.gateway.address("mqtt");
    connect.client_id = client.connack.text(mqtt::ASSIGNED_CLIENT_ID).expect("a client id").to_owned();
    let reply = client.try_subscribe(&[(&mqtt::topic_of(name), 1)], &[]);
    accepted_if(reply.payload == [1], reply)?;
    client.disconnect();
    Ok(Box::new(move |ids| {
        let mut client = connect.over(mqtt::tcp(&address)).expect("the session");
        ids.push(Id::of_delivery(&client.take().body()));
        client.disconnect();
    }))
}

fn lines(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let mut client = login.lines();
    let reply =
        client.call(&format!("{} {name}", if source.kind() == Kind::Topic { "SUB" } else { "CONSUME" }));
    accepted_if(reply == "OK", reply)?;
    Ok(Box::new(move |ids| {
        let line = std::iter::repeat_with(|| client.line()).find(|line| line != "OK").expect("a line");
        let [kind @ ("MSG" | "JOB"), _, tag, body] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("expected a message, got {line}")
        };
        ids.push(Id::of_delivery(body));
        if kind == "JOB" {
            client.write(format!("ACK {tag}\n"));
        }
    }))
}

/// Holds a claim, and acknowledges each message in a commit that also records its id.
fn stateful(login: Login<'_>, name: &str, _: Source) -> Result<Receive, Refusal> {
    let mut client = login.stateful();
    assert_eq!(client.call(&format!("CLAIM {}/{name}", login.user)), "2 OK");
    let reply = client.call(&format!("CONSUME {name}"));
    accepted_if(reply == "3 OK", reply)?;
    Ok(Box::new(move |ids| {
        let is_confirm = |line: &str| line.split_once(' ').is_some_and(|(_, reply)| reply == "OK");
        let line = std::iter::repeat_with(|| client.line()).find(|line| !is_confirm(line)).expect("a line");
        let ["MESSAGE", seq, body] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("expected a message, got {line}")
        };
        let id = Id::of_delivery(body);
        ids.push(id);
        client.write(format!("COMMIT ack:{seq} put:received={}\n", id.0));
    }))
}

fn stomp(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let is_topic = source.kind() == Kind::Topic;
    let (prefix, ack) = if is_topic { ("topic", "auto") } else { ("queue", "client-individual") };
    stomp_subscription(login, &[("destination", &format!("/{prefix}/{name}")), ("ack", ack)], !is_topic)
}

/// A prefetch limit of two makes the stream wait for acknowledgements.
fn stomp_stream(login: Login<'_>, name: &str, source: Source) -> Result<Receive, Refusal> {
    let destination = format!("/amq/queue/{name}");
    let headers = [
        ("destination", destination.as_str()),
        ("x-stream-offset", if source == History { "first" } else { "next" }),
        ("ack", "client-individual"),
        ("prefetch-count", "2"),
    ];
    stomp_subscription(login, &headers, true)
}

fn stomp_subscription(login: Login<'_>, headers: &[(&str, &str)], acks: bool) -> Result<Receive, Refusal> {
    let mut client = login.stomp();
    client.send("SUBSCRIBE", &[&[("id", "s"), ("receipt", "1")], headers].concat(), b"");
    let mut early = VecDeque::new();
    let reply = loop {
        match client.receive() {
            packet if packet.command == "MESSAGE" => early.push_back(packet),
            packet => break packet,
        }
    };
    accepted_if(reply.command == "RECEIPT", reply)?;
    Ok(Box::new(move |ids| {
        let message = early.pop_front().unwrap_or_else(|| client.expect("MESSAGE"));
        ids.push(Id::of_delivery(&String::from_utf8_lossy(&message.body)));
        if acks {
            client.send("ACK", &[("id", message.header("ack"))], b"");
        }
    }))
}
