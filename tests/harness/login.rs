//! Logged-in clients of each protocol.

use crate::amqp_spec::CONNECTION_OPEN_OK;
use crate::bunqueue::Bunqueue;
use crate::eventmesh::{EventMesh, Generation, user_agent};
use crate::lines::Lines;
use crate::messagex::MessageX;
use crate::peers::amqp::Amqp;
use crate::peers::amqp::v1::Amqp10;
use crate::peers::stomp::Stomp;
use crate::websocket::Ws;
use crate::{Gateway, http};

/// Opens connections as one user, whose name is also its password and its token. The clients panic if a connection breaks.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The server.
    pub gateway: &'a Gateway,
    /// The name of the user.
    pub user: &'static str,
}

impl Login<'_> {
    /// The consumer group of an EventMesh client.
    pub const GROUP: &'static str = "workers";

    /// Returns an HTTP client for a listener.
    pub fn http(&self, listener: &str) -> http::Client {
        self.gateway.http_on(listener).token(self.user).labelling_events()
    }

    /// Connects over AMQP, and opens channel 1.
    pub fn amqp(&self) -> Amqp {
        let plain = format!("\0{0}\0{0}", self.user);
        let mut client = Amqp::login_as(&self.gateway.address("amqp"), "/", plain.as_bytes());
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    }

    /// Connects over AMQP 1.0, and begins a session.
    pub fn amqp10(&self) -> Amqp10 {
        Amqp10::login(self.gateway, self.user, "localhost").expect("a login")
    }

    /// Connects to bunqueue's TCP listener.
    pub fn bunqueue(&self) -> Bunqueue {
        let mut client = Bunqueue::connect(&self.gateway.address("bunqueue"));
        client.ok("Auth", [("token", self.user.into())]);
        client
    }

    /// Connects over EventMesh's TCP protocol, to publish or to subscribe.
    pub fn eventmesh(&self, purpose: &str) -> EventMesh {
        let mut client = EventMesh::connect(&self.gateway.address("eventmesh"), Generation::B);
        let reply = client.call("HELLO_REQUEST", &user_agent(purpose, Self::GROUP, self.user, self.user));
        assert_eq!(reply.code(), 0, "{reply:?}");
        client
    }

    /// Connects over MessageX.
    pub fn messagex(&self) -> MessageX {
        self.messagex_with(MessageX::connect)
    }

    /// Connects over MessageX, with the framing of `connect`.
    pub fn messagex_with(&self, connect: fn(&str) -> MessageX) -> MessageX {
        let mut client = connect(&self.gateway.address("messagex"));
        client.ok("AUTH", serde_json::json!({"token": self.user}));
        client
    }

    /// Connects over STOMP.
    pub fn stomp(&self) -> Stomp {
        let mut client = Stomp::open(&self.gateway.address("stomp"));
        client.send("CONNECT", &[("accept-version", "1.2"), ("passcode", self.user)], b"");
        client.expect("CONNECTED");
        client
    }

    /// Connects to the example protocol `lines`.
    pub fn lines(&self) -> Lines {
        let mut client = Lines::open(&self.gateway.address("lines"));
        client.ok(&format!("AUTH {}", self.user));
        client
    }

    /// Connects to the plugin in `harness/stateful.rs`. Its replies are numbered, and the login has the first.
    pub fn stateful(&self) -> Lines {
        let mut client = Lines::open(&self.gateway.address("stateful"));
        assert_eq!(client.call(&format!("LOGIN {} /", self.user)), "1 OK");
        client
    }

    /// Opens a WebSocket.
    pub fn websocket(&self) -> Ws {
        let query = format!("?access_token={}", self.user);
        Ws::try_connect(&self.gateway.address("http"), &query, "framegate.v1.json").expect("a WebSocket")
    }
}
