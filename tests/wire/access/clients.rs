//! Sends one row of the access table (`table.txt`) over its protocol, on a new connection.
//!
//! A row with the field `unanswered` is a command that has no reply on success. The client follows it with a
//! ping, so that there is always a reply to read.

use harness::amqp_spec::*;
use harness::bunqueue::{self, Bunqueue};
use harness::eventmesh::{EventMesh, Generation, user_agent};
use harness::http;
use harness::lines::Lines;
use harness::messagex::MessageX;
use harness::peers::amqp::v1::{self, Amqp10};
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt;
use harness::peers::stomp::Stomp;
use harness::websocket::Ws;
use serde_json::{Value, json};

use super::fixture::Fixture;

/// The text of a successful response, or of an error.
pub(crate) type Outcome = Result<String, String>;

/// Marks the outcome of an event stream that was left unread.
pub(super) const OPEN_STREAM: &str = "(open stream)";

/// Joins everything that `next` reads.
fn transcript(next: impl FnMut() -> Option<String>) -> String {
    std::iter::from_fn(next).collect()
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn outcome(succeeded: bool, text: impl ToString) -> Outcome {
    if succeeded { Ok(text.to_string()) } else { Err(text.to_string()) }
}

pub(crate) struct Client<'a> {
    pub(super) fixture: &'a Fixture,
    pub(super) user: &'a str,
    /// The vhost to ask for, in protocols whose login names one.
    pub(super) vhost: &'a str,
    /// Whether to read until the server ends the response or the connection, instead of only the first reply.
    pub(super) stays: bool,
    /// The headers that HTTP requests and WebSockets carry instead of the user's token. MQTT then sends a password.
    pub(super) headers: Option<&'a [(&'a str, &'a str)]>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(fixture: &'a Fixture, user: &'a str) -> Self {
        Self { fixture, user, vhost: "/", stays: false, headers: None }
    }

    pub(crate) fn send(&self, transport: &str, name: &str, mut fields: Value) -> Outcome {
        match transport {
            "amqp" => self.amqp(name, &fields),
            "amqp10" => self.amqp10(name, &fields),
            "bunqueue" => self.bunqueue(name, &fields),
            "messagex" => self.messagex(MessageX::connect, name, fields),
            "messagex-lines" => self.messagex(MessageX::connect_with_lines, name, fields),
            "mqtt" => self.mqtt(name, &fields),
            "stomp" => self.stomp(name, &fields),
            "lines" | "redis" => self.lines(transport, name, &fields),
            "stateful" => self.stateful(name, &fields),
            "eventmesh" => self.eventmesh(name, &fields),
            "eventmesh-form" => self.eventmesh_form(name, &fields),
            "a2a-rpc" => {
                let request = json!({"jsonrpc": "2.0", "id": 1, "method": name, "params": fields});
                self.http("http", "POST /a2a", &request)
            }
            "cloudevents-ws" => {
                fields["op"] = name.into();
                self.websocket("http", "/v1/ws?", "framegate.v1.json", &fields)
            }
            "eventmesh-ws" => {
                fields["type"] = name.into();
                self.websocket(
                    transport,
                    &format!("/events/stream?clientId={}&", fields["clientId"].as_str().unwrap_or("client")),
                    "",
                    &fields,
                )
            }
            listener => match name.strip_prefix("GET ").filter(|path| path.starts_with("/ws")) {
                Some(path) => self.websocket(listener, &format!("{path}?"), "", &fields),
                None => self.http(listener, name, &fields),
            },
        }
    }

    fn address(&self, listener: &str) -> String {
        self.fixture.gateway.address(listener)
    }

    fn http(&self, listener: &str, route: &str, body: &Value) -> Outcome {
        let stream = match self.headers {
            Some(headers) => self.fixture.gateway.http_on(listener).headers(headers).open(route, body),
            None => self.fixture.gateway.http_on(listener).token(self.user).open(route, body),
        };
        let is_endless = stream.headers.iter().any(|(_, value)| value.starts_with("text/event-stream"));
        if route.starts_with("HEAD") {
            return outcome(stream.status == 200, format!("HTTP {}", stream.status));
        }
        if is_endless && route.starts_with("GET") && !self.stays {
            return outcome(stream.status == 200, format!("HTTP {} {OPEN_STREAM}", stream.status));
        }
        http_outcome(&stream.finish().expect(route))
    }

    fn eventmesh_form(&self, code: &str, fields: &Value) -> Outcome {
        let pairs = fields.as_object().expect("an object").iter();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let texts: Vec<_> = pairs.map(|(name, value)| (name.as_str(), text(value))).collect();
        let form: Vec<_> = texts.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let client = http::Client::new(&self.address("eventmesh-http"));
        http_outcome(&harness::eventmesh::post_form(
            client,
            (self.user, self.user),
            code,
            "eventmeshmessage",
            &form,
        ))
    }

    fn websocket(&self, listener: &str, path: &str, subprotocol: &str, message: &Value) -> Outcome {
        let token =
            if self.headers.is_some() { String::new() } else { format!("access_token={}", self.user) };
        let path = format!("{path}{token}");
        let headers = self.headers.unwrap_or_default();
        let mut socket = Ws::try_open_with(&self.address(listener), &path, subprotocol, headers)
            .map_err(|error| error.to_string())?;
        let mut message = message.clone();
        let unanswered = message.as_object_mut().and_then(|members| members.remove("unanswered"));
        socket.send_text(&message.to_string());
        if unanswered.is_some() {
            socket.send_text(if subprotocol.is_empty() {
                r#"{"type": "ping"}"#
            } else {
                r#"{"op": "ping"}"#
            });
        }
        if self.stays {
            let mut code = 0;
            let text =
                transcript(|| socket.receive().map(|reply| reply.to_string()).map_err(|c| code = c).ok());
            return Err(format!("{text} closed with {code}"));
        }
        let reply = socket.receive().map_err(|code| format!("closed with {code}"))?;
        outcome(!is_error(&reply), reply)
    }

    fn bunqueue(&self, command: &str, fields: &Value) -> Outcome {
        let mut client = Bunqueue::connect(&self.address("bunqueue"));
        let call = |client: &mut Bunqueue, command: &str, fields: &Value| {
            let reply = client.try_call(command, to_msgpack(fields)).expect("a reply");
            outcome(*reply.get("ok") == true.into(), format!("{reply:?}"))
        };
        call(&mut client, "Auth", &json!({"token": self.user}))?;
        if self.stays {
            client.send(command, to_msgpack(fields));
            return Err(transcript(|| client.read_packet().ok().map(|packet| lossy(&packet))));
        }
        call(&mut client, command, fields)
    }

    fn messagex(&self, connect: fn(&str) -> MessageX, command: &str, fields: Value) -> Outcome {
        let mut client = connect(&self.address("messagex"));
        let login = client.call("AUTH", json!({"token": self.user, "vhost": self.vhost}));
        if self.stays && login.is_ok() {
            client.try_send(command, fields).expect("send");
            return Err(transcript(|| client.read_message().ok().map(|message| message.to_string())));
        }
        let reply = if command == "AUTH" { login } else { login.and_then(|_| client.call(command, fields)) };
        reply.map(|reply| reply.to_string()).map_err(|failure| format!("{failure:?}"))
    }

    fn mqtt(&self, command: &str, fields: &Value) -> Outcome {
        let topic = |name: &str| fields[name].as_str().map(mqtt::topic_of);
        let connect = mqtt::v5(fields["client_id"].as_str().unwrap_or_default());
        let connect =
            mqtt::Connect { will: topic("will").map(|topic| mqtt::message(&topic, "x")), ..connect };
        let name = if self.headers.is_some() { self.user } else { "" };
        let connect = connect.with_login(&format!("{}:{name}", self.vhost), self.user);
        let describe = |packet: mqtt::Packet| format!("{packet:?} {}", packet.body());
        let mut client = connect.try_open(&self.fixture.gateway).map_err(describe)?;
        let topic = topic("topic").unwrap_or_default();
        match command {
            "CONNECT" => {}
            "PUBLISH" => {
                let message = mqtt::message(&topic, "x").with_qos(fields["qos"].as_u64().unwrap_or(1) as u8);
                let message = mqtt::Packet { retain: fields["retain"] == true, ..message };
                client.try_publish(&message).map_err(describe)?;
            }
            "SUBSCRIBE" => {
                let reply = client.try_subscribe(&[(&topic, 1)], &[]);
                outcome(reply.payload == [1], describe(reply))?;
                if self.stays {
                    return Err(describe(client.closed()));
                }
                // The user's own message follows the retained ones that the filter has found.
                if topic == "#" {
                    let last = mqtt::message("shared/last", "x");
                    client.publish(&last);
                    return Ok(transcript(|| {
                        Some(client.take()).filter(|m| m.topic != last.topic).map(describe)
                    }));
                }
            }
            "UNSUBSCRIBE" => assert_eq!(client.unsubscribe(&topic), [0x11]),
            "ACK" => {
                for kind in [mqtt::PUBACK, mqtt::PUBCOMP, mqtt::PUBREC, mqtt::PUBREL] {
                    client.ack(kind, 1);
                }
                for kind in [mqtt::PUBREL, mqtt::PUBCOMP] {
                    assert_eq!(client.expect_reply(kind, 1).code, 0x92);
                }
            }
            "PING" => client.ping(),
            "DISCONNECT" => client.disconnect(),
            other => panic!("unknown packet {other}"),
        }
        Ok(String::new())
    }

    fn stomp(&self, command: &str, fields: &Value) -> Outcome {
        let mut client = Stomp::open(&self.address("stomp"));
        let login = if command == "STOMP" { command } else { "CONNECT" };
        let credentials = [("login", self.user), ("passcode", self.user)];
        client.send(login, &[[("accept-version", "1.2"), ("host", self.vhost)], credentials].concat(), b"");
        let mut reply = client.receive();
        if reply.command == "CONNECTED" && command != login {
            let fields = fields.as_object().expect("an object").iter();
            let headers = fields.map(|(name, value)| (name.as_str(), value.as_str().expect("a string")));
            client.send(command, &headers.chain([("receipt", "1")]).collect::<Vec<_>>(), b"");
            reply = client.receive();
            while self.stays && reply.command != "ERROR" {
                reply = client.receive();
            }
        }
        outcome(reply.command != "ERROR", format!("{reply:?}"))
    }

    /// Sends a line to an example plugin. Redis accepts that too, as an inline command.
    fn lines(&self, listener: &str, command: &str, fields: &Value) -> Outcome {
        let is_error = |reply: &str| ["ERR", "BYE", "-"].iter().any(|start| reply.starts_with(start));
        let mut client = Lines::open(&self.address(listener));
        let mut reply = client.call(&format!("AUTH {}", self.user));
        if !is_error(&reply) && command != "AUTH" {
            reply =
                client.call(format!("{command} {}", fields["line"].as_str().unwrap_or_default()).trim_end());
            if self.stays && !is_error(&reply) {
                return Err(client.rest().concat());
            }
        }
        outcome(!is_error(&reply), reply)
    }

    /// Sends a line to the plugin in `harness/stateful.rs`, which numbers its replies.
    fn stateful(&self, command: &str, fields: &Value) -> Outcome {
        let mut client = Lines::open(&self.address("stateful"));
        let login = client.call(&format!("LOGIN {} {}", self.user, self.vhost));
        outcome(login == "1 OK", login)?;
        let reply = client.call(&format!("{command} {}", fields["line"].as_str().unwrap_or_default()));
        outcome(reply.starts_with("2 ") && !reply.starts_with("2 ERR"), reply)
    }

    fn eventmesh(&self, command: &str, body: &Value) -> Outcome {
        let mut client = EventMesh::connect(&self.address("eventmesh"), Generation::B);
        let mut reply = client.call("HELLO_REQUEST", &user_agent("sub", "g", self.user, self.user));
        if reply.code() == 0 && command != "HELLO_REQUEST" {
            client.try_send(command, "1", body).expect("send");
            if self.stays {
                return Err(transcript(|| client.try_read().ok().map(|package| format!("{package:?}"))));
            }
            reply = match body["unanswered"] == true {
                true => client.call("HEARTBEAT_REQUEST", &Value::Null),
                false => client.answer("1"),
            };
        }
        outcome(reply.code() == 0, format!("{reply:?}"))
    }

    /// Uses a link or sends a management request. A row that has an `exchange` sends to that instead of its queue.
    fn amqp10(&self, action: &str, fields: &Value) -> Outcome {
        let mut client = Amqp10::login(&self.fixture.gateway, self.user, &format!("vhost:{}", self.vhost))?;
        let [queue, exchange, key] =
            ["queue", "exchange", "key"].map(|name| fields[name].as_str().unwrap_or_default());
        let queue_path = v1::queue_address(queue);
        let exchange_path = format!("/exchanges/{}", v1::escape(exchange));
        let address = match exchange {
            _ if fields["plain_name"] == true => queue.to_owned(),
            "" => queue_path.clone(),
            _ => v1::exchange_address(exchange, key),
        };
        let selector = |separator: &str| {
            let parts = [("src", exchange), ("dstq", queue), ("key", key)];
            parts.map(|(name, value)| format!("{name}={}", v1::escape(value))).join(separator)
        };
        let (method, path, body) = match action {
            "Open" => return Ok(String::new()),
            "Send" => return client.publish(&address, &v1::Message::new("x")).map(|()| String::new()),
            "Relay" => return client.relay(&address, v1::Message::new("x")).map(|()| String::new()),
            "Receive" => {
                client.consume(v1::source(&address, None), 1)?;
                return if self.stays { Err(client.error()) } else { Ok(String::new()) };
            }
            "DeclareQueue" => ("PUT", queue_path, v1::map(&[])),
            "GetQueue" => ("GET", queue_path, v1::Value::Null),
            "PurgeQueue" => ("DELETE", format!("{queue_path}/messages"), v1::Value::Null),
            "DeleteQueue" => ("DELETE", queue_path, v1::Value::Null),
            "DeclareExchange" => ("PUT", exchange_path, v1::map(&[("type", v1::string("fanout"))])),
            "DeleteExchange" => ("DELETE", exchange_path, v1::Value::Null),
            "Bind" => {
                let binding = [("source", exchange), ("destination_queue", queue), ("binding_key", key)];
                (
                    "POST",
                    "/bindings".to_owned(),
                    v1::map(&binding.map(|(name, text)| (name, v1::string(text)))),
                )
            }
            "ListBindings" => ("GET", format!("/bindings?{}", selector("&")), v1::Value::Null),
            "Unbind" => ("DELETE", format!("/bindings/{};args=", selector(";")), v1::Value::Null),
            "RenewToken" => ("PUT", "/auth/tokens".to_owned(), v1::Value::Binary(self.user.into())),
            other => panic!("unknown action {other}"),
        };
        client.manage(method, &path, body).map(|response| format!("{response:?}"))
    }

    /// Encodes the method from the codec's table; arguments that `fields` omits are zero or empty.
    fn amqp(&self, method: &str, fields: &Value) -> Outcome {
        let credentials = format!("\0{0}\0{0}", self.user);
        let mut client = Amqp::login_as(&self.address("amqp"), self.vhost, credentials.as_bytes());
        let opened = client.method();
        outcome(opened.id == CONNECTION_OPEN_OK, opened.summary())?;
        client.open(1);
        let (class, number, parameters) = super::inventory::amqp_method(method);
        let mut encoded = args();
        let mut bit = 0;
        for (name, kind) in parameters {
            let value = &fields[&name];
            encoded = match kind.as_str() {
                "bool" if bit > 0 => encoded,
                "bool" | "u8" => encoded.octet(0),
                "u16" => encoded.short(0),
                "u64" => encoded.longlong(1),
                "Short" => encoded.text(value.as_str().unwrap_or_default()),
                _ => encoded.long_text(value.as_str().unwrap_or_default().as_bytes()),
            };
            if *value == true {
                *encoded.0.last_mut().expect("a flags octet") |= 1 << bit;
            }
            bit = if kind == "bool" { bit + 1 } else { 0 };
        }
        if method == "BasicConsume" {
            // A stream needs a prefetch limit.
            client.send_method(1, BASIC_QOS, args().long(0).short(1).octet(0));
            client.expect_method(BASIC_QOS_OK);
        }
        if method == "BasicPublish" {
            // In confirm mode the reply is either an ack or the refusal.
            client.send_method(1, CONFIRM_SELECT, args().octet(1));
            client.send(1, class, number, encoded);
            client.frame(FRAME_HEADER, 1, &args().short(BASIC_CLASS).short(0).longlong(0).short(0).0);
        } else if method == "BasicConsume" {
            client.send(1, class, number, encoded);
        } else {
            client.send(u16::from(class != CONNECTION_CLASS), class, number, encoded);
            // A passive exchange.declare provides a reply for methods that have none.
            client.send_method(
                1,
                EXCHANGE_DECLARE,
                args().short(0).text("amq.direct").text("").octet(PASSIVE).table(&[]),
            );
        }
        if self.stays {
            return Err(transcript(|| client.next_frame().map(|(.., payload)| lossy(&payload))));
        }
        let reply = client.method();
        outcome(!matches!(reply.id, CONNECTION_CLOSE | CHANNEL_CLOSE), reply.summary())
    }
}

fn is_error(reply: &Value) -> bool {
    reply["ok"] == false
        || reply["op"] == "error"
        || !reply["error"].is_null()
        || reply["retCode"].as_u64() > Some(0)
}

fn http_outcome(response: &http::Response) -> Outcome {
    let text = response.text();
    let reply = serde_json::from_str(text.trim_start_matches("data: ")).unwrap_or_default();
    outcome(response.status < 300 && !is_error(&reply), format!("HTTP {} {text}", response.status))
}

pub(super) fn to_msgpack(value: &Value) -> bunqueue::Value {
    match value {
        Value::Null => bunqueue::Value::Nil,
        Value::Bool(value) => (*value).into(),
        Value::Number(number) => number.as_f64().expect("a number").into(),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => bunqueue::Value::List(items.iter().map(to_msgpack).collect()),
        Value::Object(members) => bunqueue::Value::Map(
            members.iter().map(|(name, value)| (name.clone(), to_msgpack(value))).collect(),
        ),
    }
}
