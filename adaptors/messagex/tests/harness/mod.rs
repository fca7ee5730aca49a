//! Drives one session without sockets, acting as both client and broker.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::session::{Chunk, SessionContext, UnfinishedBudget};
use framegate_adaptor_api::{
    LoginError, Outbound, Progress, Serve, ServerState, Session, SessionError, Welcome,
};
use framegate_broker::{
    BrokerError, ConnectionId, ConsumerId, Delivery, Effect, Envelope, Kind, Name, Origin, Position, Query,
    Reply, Request, RequestId, Seq,
};
use framegate_frame::{Frame, Limits};
use framegate_messagex as _;
use serde_json::{Value, json};

pub(crate) fn context(anonymous: bool, settings: Value) -> SessionContext {
    let adaptors = Adaptors::collect().expect("one adaptor");
    SessionContext {
        peer: ([127, 0, 0, 1], 9).into(),
        listener: "messagex",
        vhost: Name::from_static("/"),
        anonymous,
        headers: adaptors.headers().clone(),
        adaptors,
        state: ServerState::default(),
        budget: UnfinishedBudget::default(),
        settings: Arc::new(settings),
        message_bytes_max: 1 << 24,
    }
}

/// A session under test, with its unread input and its output.
pub(crate) struct Peer {
    session: Box<dyn Session>,
    pub(crate) out: Outbound,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The error that ended the session, if any.
    pub(crate) ended: Option<SessionError>,
}

impl Peer {
    /// Opens a connection that allows anonymous access.
    pub(crate) fn open() -> Self {
        Self::with(&context(true, Value::Null))
    }

    pub(crate) fn logged_in() -> Self {
        let mut peer = Self::open();
        peer.send("AUTH", "auth", json!({"username": "guest", "password": "guest"}));
        peer.welcome();
        peer.received();
        peer
    }

    pub(crate) fn with(context: &SessionContext) -> Self {
        let protocols = protocols().expect("one protocol");
        let Serve::Stream(open) = protocols[0].mounts[0].serve else { panic!("not a stream") };
        let mut peer = Self {
            session: open(context),
            out: Outbound::default(),
            input: Vec::new(),
            output: Vec::new(),
            ended: None,
        };
        peer.session.open(&mut peer.out);
        peer
    }

    pub(crate) fn send(&mut self, command: &str, request_id: &str, payload: Value) {
        let mut message =
            json!({"version": 1, "type": "COMMAND", "command": command, "requestId": request_id});
        message["payload"] = payload;
        self.packet(&message);
    }

    pub(crate) fn packet(&mut self, message: &Value) {
        self.feed(&length_prefixed(message.to_string().as_bytes()));
    }

    /// Supplies input like the driver, which offers unconsumed bytes again.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Progress {
        self.input.extend_from_slice(bytes);
        self.read()
    }

    pub(crate) fn read(&mut self) -> Progress {
        if self.ended.is_some() {
            return Progress::default();
        }
        match self.session.read(&self.input, &mut self.out) {
            Ok(progress) => {
                self.input.drain(..progress.consumed);
                progress
            }
            Err(error) => {
                self.ended = Some(error);
                Progress::default()
            }
        }
    }

    /// Completes the pending login and resumes reading.
    pub(crate) fn login(&mut self, result: Result<Welcome, LoginError>) {
        self.out.login.take().expect("a login");
        if let Err(error) = self.session.logged_in(result, &mut self.out) {
            self.ended = Some(error);
        }
        self.read();
    }

    pub(crate) fn welcome(&mut self) {
        self.login(Ok(Welcome {
            connection: ConnectionId(7),
            user: Name::from_static("guest"),
            account: 0,
            vhost: Name::from_static("/"),
        }));
    }

    pub(crate) fn effect(&mut self, effect: Effect) {
        self.session.effect(effect, &mut self.out).expect("effects do not end a session");
    }

    /// Replies to a request. Follow-up topic lookups find nothing.
    pub(crate) fn reply(&mut self, id: RequestId, result: Result<Reply, BrokerError>) {
        self.effect(Effect::Reply(id, result));
        let is_topic_lookup =
            |request: &Request| matches!(request, Request::Query(Query::Topics | Query::Topic(_)));
        while let Some(index) = self.out.requests.iter().position(|(_, request)| is_topic_lookup(request)) {
            let (id, request) = self.out.requests.remove(index);
            let kind = Kind::Topic;
            let vhost = Name::from_static("/");
            let reply = match request {
                Request::Query(Query::Topic(name)) => Err(BrokerError::NotFound { kind, name, vhost }),
                _ => Ok(Reply::Topics(Vec::new())),
            };
            self.effect(Effect::Reply(id, reply));
        }
    }

    pub(crate) fn tick(&mut self, now: Duration) -> Option<Duration> {
        match self.session.tick(now, &mut self.out) {
            Ok(next) => Some(next),
            Err(error) => {
                self.ended = Some(error);
                None
            }
        }
    }

    pub(crate) fn drain(&mut self) {
        self.session.drain(&mut self.out);
    }

    /// Returns the messages sent to the client since the last call.
    pub(crate) fn received(&mut self) -> Vec<Value> {
        for chunk in self.out.take_chunks() {
            if let Chunk::Bytes(bytes) = chunk {
                self.output.extend_from_slice(&bytes);
            }
        }
        let mut messages = Vec::new();
        let mut rest = self.output.as_slice();
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let (payload, after) = after.split_at(u32::from_be_bytes(*length) as usize);
            assert!((1..=1_048_576).contains(&payload.len()));
            messages.push(serde_json::from_slice(payload).expect("JSON"));
            rest = after;
        }
        assert!(rest.is_empty());
        self.output.clear();
        messages
    }

    /// Expects exactly one message.
    pub(crate) fn single_message(&mut self) -> Value {
        let mut messages = self.received();
        assert_eq!(messages.len(), 1, "{messages:?}");
        messages.remove(0)
    }

    /// Expects one failure response and returns its code.
    pub(crate) fn failure(&mut self) -> String {
        let message = self.single_message();
        assert_eq!(message["success"], false, "{message}");
        assert!(message.get("payload").is_none());
        message["error"]["code"].as_str().expect("a code").to_owned()
    }

    /// Expects one successful response and returns its payload.
    pub(crate) fn success(&mut self) -> Value {
        let message = self.single_message();
        assert_eq!(message["success"], true, "{message}");
        assert!(message.get("error").is_none());
        message["payload"].clone()
    }

    pub(crate) fn requests(&mut self) -> Vec<(RequestId, Request)> {
        std::mem::take(&mut self.out.requests)
    }

    /// Expects exactly one broker request.
    pub(crate) fn request(&mut self) -> (RequestId, Request) {
        let mut requests = self.requests();
        assert_eq!(requests.len(), 1, "{requests:?}");
        requests.remove(0)
    }

    /// Starts a consumer of `orders`.
    pub(crate) fn consumer(&mut self, tag: &str, auto_ack: bool) -> ConsumerId {
        self.send("CONSUME", tag, json!({"queueName": "orders", "consumerTag": tag, "autoAck": auto_ack}));
        let (id, request) = self.requests().pop().expect("a request");
        let Request::Consume(consume) = request else { panic!("{request:?}") };
        self.reply(id, Ok(Reply::Done));
        self.received();
        consume.consumer
    }

    /// Delivers a text message and returns its delivery tag.
    pub(crate) fn deliver(&mut self, consumer: ConsumerId, seq: u64) -> String {
        self.effect(Effect::Delivery(delivery(consumer, seq, text_frame("hello"))));
        self.single_message()["payload"]["deliveryTag"].as_str().expect("a tag").to_owned()
    }
}

pub(crate) fn length_prefixed(payload: &[u8]) -> Vec<u8> {
    let mut bytes = u32::try_from(payload.len()).expect("small").to_be_bytes().to_vec();
    bytes.extend_from_slice(payload);
    bytes
}

pub(crate) fn frame(attributes: &[(&str, &str)], data: &[u8]) -> Frame {
    let attributes = attributes.iter().copied();
    Frame::build(framegate_frame::FrameKind::Event, attributes, data, &Limits::GATEWAY).expect("a frame")
}

pub(crate) fn text_frame(text: &str) -> Frame {
    frame(&[("id", "m-1"), ("datacontenttype", "text/plain")], text.as_bytes())
}

pub(crate) fn delivery(consumer: ConsumerId, seq: u64, frame: Frame) -> Delivery {
    Delivery {
        consumer,
        position: Position::Queue(Seq(seq)),
        token: None,
        attempt: 1,
        redelivered: false,
        envelope: Envelope {
            exchange: Name::from_static("shop"),
            keys: [Name::from_static("order.new")].into_iter().collect(),
            time_ms: 1_704_164_645_000,
            ..Envelope::default()
        },
        frame,
        origin: origin(seq),
    }
}

pub(crate) fn origin(seq: u64) -> Origin {
    Origin { vhost: Name::from_static("/"), name: Name::from_static("orders"), id: 3, seq }
}
