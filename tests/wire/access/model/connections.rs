//! One interface over the harness's clients. An error that is not about access fails the test.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::amqp_spec::*;
use harness::http;
use harness::messagex::{Failure, MessageX};
use harness::peers::amqp::v1::{self, Amqp10};
use harness::peers::amqp::{Amqp, ReceivedMethod, args};
use harness::peers::mqtt::{self, Mqtt};
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::{Value, json};

use super::logins::{DEFAULT_VHOST, Protocol, Topic, Vhost};
use super::rules::{Denial, Outcome};
use super::server::{Credentials, Server};

/// The longest lifetime that a message can get. MQTT counts in seconds.
pub(super) const LIFETIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Unlimited,
    /// The protocol's shortest time to live.
    Shortest,
    /// The CloudEvents attribute `expirytime`, on HTTP and WebSocket.
    UntilNow,
}

pub(super) trait Connection {
    /// Publishes a JSON string, and waits for the confirm.
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome;

    fn subscribe(&mut self, topic: Topic) -> Outcome;

    /// Returns a text that contains the next packet's payload, or `None` if the server ends the connection.
    fn receive(&mut self) -> Option<String>;
}

pub(super) fn connect(
    server: &Server,
    credentials: &Credentials,
    protocol: Protocol,
    vhost: Vhost,
) -> Outcome<Box<dyn Connection>> {
    Ok(match protocol {
        Protocol::Http => Box::new(Http {
            address: server.address("http"),
            authorization: authorization(credentials),
            vhost,
            stream: None,
        }),
        Protocol::WebSocket => Box::new(connect_websocket(server, credentials, vhost)?),
        Protocol::Mqtt => {
            let client = connect_mqtt(server, credentials, vhost, mqtt::v5(""));
            Box::new(client.map_err(mqtt_denial)?)
        }
        Protocol::MqttOverWebSocket => {
            let socket = mqtt::websocket(&server.address("http"), &[]).expect("an upgrade");
            let client = with_login(mqtt::v5(""), credentials, vhost).over(socket);
            Box::new(client.map_err(|connack| mqtt_denial(connack.code))?)
        }
        Protocol::Amqp => Box::new(connect_amqp(server, credentials, vhost)?),
        Protocol::Amqp10 => Box::new(connect_amqp10(server, credentials, vhost)?),
        Protocol::Stomp => Box::new(connect_stomp(server, credentials, vhost)?),
        Protocol::RawTcp => Box::new(connect_messagex(server, credentials, vhost)?),
    })
}

/// Returns the user name, which is empty for a token, and the password.
fn user_and_password(credentials: &Credentials) -> Option<(&str, &str)> {
    match credentials {
        Credentials::Password { user, password } => Some((user, password)),
        Credentials::Token(token) => Some(("", token)),
        Credentials::None | Credentials::Certificate => None,
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn authorization(credentials: &Credentials) -> Option<String> {
    Some(match user_and_password(credentials)? {
        ("", token) => format!("Bearer {token}"),
        (user, password) => format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
    })
}

pub(super) fn http_outcome(status: u16) -> Outcome {
    match status {
        101 | 200..300 => Ok(()),
        401 => Err(Denial::Refused),
        403 => Err(Denial::Forbidden),
        _ => panic!("unexpected HTTP status {status}"),
    }
}

fn event(text: &str, lifetime: Lifetime) -> Value {
    let id = uuid::Uuid::new_v4().to_string();
    let mut event = json!({"specversion": "1.0", "id": id, "source": "/model", "type": "t", "data": text});
    match lifetime {
        Lifetime::Unlimited => {}
        Lifetime::Shortest => event["emttl"] = 1.into(),
        Lifetime::UntilNow => event["expirytime"] = jiff::Timestamp::now().to_string().into(),
    }
    event
}

struct Http {
    address: String,
    authorization: Option<String>,
    vhost: Vhost,
    stream: Option<Sse>,
}

impl Http {
    fn headers(&self) -> Vec<(&str, &str)> {
        self.authorization.iter().map(|value| ("Authorization", value.as_str())).collect()
    }
}

impl Connection for Http {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let path = format!("/v1/topics/{topic}/events?vhost={}", self.vhost);
        let client = http::Client::new(&self.address).headers(&self.headers());
        http_outcome(client.post_event(&path, &event(text, lifetime)).status)
    }

    fn subscribe(&mut self, topic: Topic) -> Outcome {
        let stream =
            Sse::open(&self.address, &format!("topic={topic}&vhost={}", self.vhost), &self.headers());
        http_outcome(self.stream.insert(stream).status)
    }

    fn receive(&mut self) -> Option<String> {
        let event = self.stream.as_mut().expect("a subscription").try_next();
        event.expect("an event or the end of the stream").map(|event| event.data)
    }
}

fn connect_websocket(server: &Server, credentials: &Credentials, vhost: Vhost) -> Outcome<Ws> {
    let authorization = authorization(credentials);
    let headers: Vec<_> = authorization.iter().map(|value| ("Authorization", value.as_str())).collect();
    let path = format!("/v1/ws?vhost={vhost}");
    Ws::try_open_with(&server.address("http"), &path, "framegate.v1.json", &headers).map_err(|error| {
        match *error {
            tungstenite::Error::Http(response) => {
                http_outcome(response.status().as_u16()).expect_err("a refusal")
            }
            other => panic!("{other}"),
        }
    })
}

fn websocket_call(socket: &mut Ws, operation: Value) -> Outcome {
    let id = socket.send(operation);
    loop {
        match socket.receive() {
            Ok(reply) if reply["id"] != id => {}
            Ok(reply) if reply["op"] == "ok" => return Ok(()),
            Ok(reply) if reply["code"] == "forbidden" => return Err(Denial::Forbidden),
            Ok(reply) if reply["code"] == "unauthenticated" => return Err(Denial::Refused),
            Err(4401) => return Err(Denial::Refused),
            Err(4403) => return Err(Denial::Forbidden),
            other => panic!("unexpected WebSocket reply {other:?}"),
        }
    }
}

impl Connection for Ws {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        websocket_call(self, json!({"op": "publish", "topic": topic, "event": event(text, lifetime)}))
    }

    fn subscribe(&mut self, topic: Topic) -> Outcome {
        websocket_call(self, json!({"op": "subscribe", "sub": "s", "topic": topic}))
    }

    fn receive(&mut self) -> Option<String> {
        Self::receive(self).ok().map(|message| message.to_string())
    }
}

fn with_login(connect: mqtt::Connect, credentials: &Credentials, vhost: Vhost) -> mqtt::Connect {
    match user_and_password(credentials) {
        Some((user, password)) if vhost == DEFAULT_VHOST => connect.with_login(user, password),
        Some((user, password)) => connect.with_login(&format!("{vhost}:{user}"), password),
        None => connect,
    }
}

/// Connects over TCP or TLS. The error is the reason code of the `CONNACK`.
pub(super) fn connect_mqtt(
    server: &Server,
    credentials: &Credentials,
    vhost: Vhost,
    connect: mqtt::Connect,
) -> Result<Mqtt, u8> {
    let client = match credentials {
        Credentials::Certificate => connect.over(server.connect_with_certificate()),
        _ => with_login(connect, credentials, vhost).over(mqtt::tcp(&server.address("mqtt"))),
    };
    client.map_err(|connack| connack.code)
}

pub(super) fn mqtt_denial(code: u8) -> Denial {
    match code {
        0x86 => Denial::Refused,
        0x87 => Denial::Forbidden,
        _ => panic!("unexpected MQTT reason code {code:#x}"),
    }
}

impl Connection for Mqtt {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let mut message = mqtt::message(&mqtt::topic_of(topic), json!(text).to_string());
        if lifetime != Lifetime::Unlimited {
            message = message.with_number(mqtt::MESSAGE_EXPIRY, 1);
        }
        self.try_publish(&message).map_err(|reply| mqtt_denial(reply.code))
    }

    fn subscribe(&mut self, topic: Topic) -> Outcome {
        match self.try_subscribe(&[(topic, 0)], &[]).payload[..] {
            [0] => Ok(()),
            [code] => Err(mqtt_denial(code)),
            _ => panic!("no SUBACK"),
        }
    }

    fn receive(&mut self) -> Option<String> {
        Self::receive(self).map(|packet| packet.body())
    }
}

fn connect_amqp(server: &Server, credentials: &Credentials, vhost: Vhost) -> Outcome<Amqp> {
    let (user, password) = user_and_password(credentials).expect("a password or a JWT");
    let plain = format!("\0{user}\0{password}");
    let mut client =
        Amqp::try_login_as(&server.address("amqp"), vhost, plain.as_bytes()).map_err(|close| {
            assert!(close.summary().starts_with("connection 403"), "{}", close.summary());
            Denial::Refused
        })?;
    amqp_reply(&mut client, CONNECTION_OPEN_OK)?;
    client.open(1);
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    Ok(client)
}

/// Waits for a reply, and skips the deliveries before it.
fn amqp_reply(client: &mut Amqp, expected: MethodId) -> Outcome {
    let is_denial = |reply: &ReceivedMethod| {
        ["channel 403", "connection 530"].iter().any(|it| reply.summary().starts_with(it))
    };
    loop {
        match client.method() {
            reply if reply.id == expected => return Ok(()),
            reply if reply.id == BASIC_DELIVER => drop(client.content()),
            reply if is_denial(&reply) => return Err(Denial::Forbidden),
            // The login service decides once the client has named its vhost.
            reply if expected == CONNECTION_OPEN_OK && reply.summary().starts_with("connection 403") => {
                return Err(Denial::Refused);
            }
            reply => panic!("unexpected AMQP method {}", reply.summary()),
        }
    }
}

impl Connection for Amqp {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let properties = match lifetime {
            Lifetime::Unlimited => args().short(0),
            _ => args().short(property::EXPIRATION).text("1"),
        };
        let body = json!(text).to_string();
        self.pipeline(|client| {
            Self::publish(client, 1, "amq.topic", topic, 0, &properties.0, body.as_bytes());
        });
        amqp_reply(self, BASIC_ACK)
    }

    /// Consumes the topic as a stream, with enough prefetch to need no acknowledgements.
    fn subscribe(&mut self, topic: Topic) -> Outcome {
        self.send_method(1, BASIC_QOS, args().long(0).short(u16::MAX).octet(0));
        self.expect_method(BASIC_QOS_OK);
        self.send_method(1, BASIC_CONSUME, args().short(0).text(topic).text("").octet(0).table(&[]));
        amqp_reply(self, BASIC_CONSUME_OK)
    }

    fn receive(&mut self) -> Option<String> {
        let method = self.method();
        if method.id == CONNECTION_CLOSE {
            return None;
        }
        assert_eq!(method.id, BASIC_DELIVER, "{}", method.summary());
        Some(lossy(&self.content().body))
    }
}

fn connect_amqp10(server: &Server, credentials: &Credentials, vhost: Vhost) -> Outcome<Amqp10> {
    let (user, password) = user_and_password(credentials).expect("a password or a JWT");
    let mut client = Amqp10::raw(&server.address("amqp"));
    client.authenticate_with(user, password).map_err(|outcome| {
        assert_eq!(outcome, "sasl-outcome Ubyte(1)");
        Denial::Refused
    })?;
    match client.open(&format!("vhost:{vhost}")) {
        Err(error) if error.contains("login refused") || error.contains("JWT refused") => {
            Err(Denial::Refused)
        }
        opened => amqp10_outcome(opened).map(|()| client),
    }
}

fn amqp10_outcome<T>(reply: Result<T, String>) -> Outcome {
    reply.map(drop).map_err(|error| {
        assert!(error.contains("access to"), "unexpected AMQP 1.0 error {error:?}");
        Denial::Forbidden
    })
}

impl Connection for Amqp10 {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let ttl_ms = (lifetime != Lifetime::Unlimited).then_some(1);
        let message = v1::Message { ttl_ms, ..v1::Message::new(json!(text).to_string()) };
        amqp10_outcome(Self::publish(self, &v1::exchange_address("amq.topic", topic), &message))
    }

    /// Consumes the topic as a stream, with enough credit to need no more.
    fn subscribe(&mut self, topic: Topic) -> Outcome {
        amqp10_outcome(self.consume(v1::source(&v1::queue_address(topic), None), u16::MAX.into()))
    }

    fn receive(&mut self) -> Option<String> {
        Self::receive(self).ok().map(|delivery| delivery.message.text())
    }
}

fn connect_stomp(server: &Server, credentials: &Credentials, vhost: Vhost) -> Outcome<Stomp> {
    let mut headers = vec![("accept-version", "1.2"), ("host", vhost)];
    if let Some((user, password)) = user_and_password(credentials) {
        headers.extend([("login", user), ("passcode", password)].into_iter().filter(|it| !it.1.is_empty()));
    }
    let mut client = Stomp::open(&server.address("stomp"));
    client.send("CONNECT", &headers, b"");
    stomp_reply(&mut client).map(|()| client)
}

/// Waits for `CONNECTED` or a receipt, and skips the messages before it.
fn stomp_reply(client: &mut Stomp) -> Outcome {
    loop {
        let reply = client.receive();
        match reply.command.as_str() {
            "MESSAGE" => {}
            "ERROR" => return Err(denial_in(reply.header("message"))),
            _ => return Ok(()),
        }
    }
}

/// Classifies an error by its text, for protocols that have no code for each kind of denial.
fn denial_in(message: &str) -> Denial {
    match message.to_lowercase() {
        text if text == "login refused" || text.starts_with("jwt refused") => Denial::Refused,
        text if text.starts_with("access to") => Denial::Forbidden,
        _ => panic!("unexpected error {message:?}"),
    }
}

impl Connection for Stomp {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let destination = format!("/topic/{topic}");
        let mut headers = vec![("destination", destination.as_str()), ("receipt", "1")];
        if lifetime != Lifetime::Unlimited {
            headers.push(("expiration", "1"));
        }
        self.send("SEND", &headers, json!(text).to_string().as_bytes());
        stomp_reply(self)
    }

    fn subscribe(&mut self, topic: Topic) -> Outcome {
        self.send(
            "SUBSCRIBE",
            &[("id", "s"), ("destination", &format!("/topic/{topic}")), ("receipt", "1")],
            b"",
        );
        stomp_reply(self)
    }

    /// The server closes the connection after an `ERROR`.
    fn receive(&mut self) -> Option<String> {
        let packet = Self::receive(self);
        (packet.command != "ERROR").then(|| lossy(&packet.body))
    }
}

fn connect_messagex(server: &Server, credentials: &Credentials, vhost: Vhost) -> Outcome<MessageX> {
    let mut client = MessageX::connect(&server.address("messagex"));
    let login = match user_and_password(credentials) {
        Some(("", token)) => json!({"token": token, "vhost": vhost}),
        Some((user, password)) => json!({"username": user, "password": password, "vhost": vhost}),
        None => return Ok(client),
    };
    messagex_outcome(client.call("AUTH", login)).map(|()| client)
}

fn messagex_outcome(reply: Result<Value, Failure>) -> Outcome {
    reply.map(drop).map_err(|failure| match failure.code.as_str() {
        "AUTH_FAILED" => denial_in(&failure.message),
        "FORBIDDEN" => Denial::Forbidden,
        _ => panic!("unexpected MessageX failure {failure:?}"),
    })
}

impl Connection for MessageX {
    fn publish(&mut self, topic: Topic, text: &str, lifetime: Lifetime) -> Outcome {
        let mut message = json!({"topic": topic, "body": text});
        if lifetime != Lifetime::Unlimited {
            message["properties"] = json!({"expiration": 1});
        }
        messagex_outcome(self.call("TOPIC_PUBLISH", message))
    }

    fn subscribe(&mut self, topic: Topic) -> Outcome {
        messagex_outcome(self.call("TOPIC_SUBSCRIBE", json!({"topic": topic})))
    }

    fn receive(&mut self) -> Option<String> {
        match self.try_event() {
            Ok(event) => Some(event.to_string()),
            Err(error) => {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "neither an event nor a close");
                None
            }
        }
    }
}
