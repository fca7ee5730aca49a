//! Opens one connection of every kind, and reads the registry through the admin API.

use std::thread::JoinHandle;

use harness::amqp_spec::{CONNECTION_CLOSE, CONNECTION_OPEN_OK};
use harness::bunqueue::Bunqueue;
use harness::eventmesh::{EventMesh, Generation, user_agent};
use harness::http::{self, Response};
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

pub(super) const ADMIN_TOKEN: &str = "administrator-token-0123456789";

pub(super) fn start(config: &str) -> Gateway {
    let admin = format!(
        "[[auth.tokens]]\nname = 'admin'\ntoken = '{ADMIN_TOKEN}'\ntags = ['administrator']\n\
         permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]\n"
    );
    let args = ["--listen", "messagex-http=127.0.0.1:0"].map(str::to_owned).to_vec();
    Gateway::start_with(Options { args, ..Options::default() }.config(&format!("{config}\n{admin}")))
}

/// Creates a token with every permission, and returns its secret.
pub(super) fn create_token(gateway: &Gateway, name: &str) -> String {
    let created = gateway
        .admin()
        .token(ADMIN_TOKEN)
        .post("/tokens", json!({"name": name, "permissions": all_permissions()}));
    created["token"].as_str().expect("a token").to_owned()
}

/// Creates the token `app`, and for AMQP a user of that name whose password is the token's secret.
pub(super) fn create_app(gateway: &Gateway) -> String {
    let token = create_token(gateway, "app");
    gateway
        .admin()
        .token(ADMIN_TOKEN)
        .put("/users/app", json!({"password": token, "permissions": all_permissions()}));
    token
}

pub(super) fn all_permissions() -> Value {
    json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}])
}

fn connections_of(gateway: &Gateway, user: &str) -> Vec<Value> {
    let listed = gateway.admin().token(ADMIN_TOKEN).get("/connections");
    listed["connections"]
        .as_array()
        .expect("a list")
        .iter()
        // A broker connection that has only just opened may be listed without its client.
        .filter(|row| row["user"] == user && row["protocol"].is_string())
        .cloned()
        .collect()
}

pub(super) fn wait_for_connections(gateway: &Gateway, user: &str, count: usize) -> Vec<Value> {
    let listed = || Some(connections_of(gateway, user)).filter(|rows| rows.len() == count);
    wait_until(&format!("{count} connections of {user}"), listed)
}

pub(super) fn close(gateway: &Gateway, connection: &Value) {
    gateway
        .admin()
        .token(ADMIN_TOKEN)
        .delete(&format!("/connections/{}?reason=maintenance", connection["id"]));
}

/// An open connection.
pub(super) struct Client {
    /// The protocol and the transport.
    pub(super) kind: (&'static str, &'static str),
    /// Waits for the server to close the connection, and returns what it said.
    pub(super) farewell: Box<dyn FnOnce() -> String>,
}

fn client(
    protocol: &'static str,
    transport: &'static str,
    farewell: impl FnOnce() -> String + 'static,
) -> Client {
    Client { kind: (protocol, transport), farewell: Box::new(farewell) }
}

/// Returns the messages before the close frame, and its code.
fn websocket_farewell(mut socket: Ws) -> String {
    let mut farewell = String::new();
    loop {
        match socket.receive() {
            Ok(message) => farewell.push_str(&message.to_string()),
            Err(code) => return format!("{farewell} {code}"),
        }
    }
}

/// Opens a connection of every kind that needs no agent, with `token` as its token or password.
pub(super) fn connect_all(gateway: &Gateway, token: &str) -> Vec<Client> {
    let mut amqp = Amqp::login_as(&gateway.address("amqp"), "/", format!("\0app\0{token}").as_bytes());
    amqp.expect_method(CONNECTION_OPEN_OK);
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.ok("AUTH", json!({"token": token}));
    messagex.declare("empty");
    let mut bunqueue = Bunqueue::connect(&gateway.address("bunqueue"));
    bunqueue.ok("Auth", [("token", token.into())]);
    let mut eventmesh = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
    let mut agent = user_agent("sub", "billing", "", "");
    agent["token"] = token.into();
    assert_eq!(eventmesh.call("HELLO_REQUEST", &agent).code(), 0);
    let mut cloudevents = Ws::connect(&gateway.address("http"));
    assert_eq!(cloudevents.call(json!({"op": "hello", "token": token, "client": "page"}))["op"], "welcome");
    cloudevents.subscribe("s", "orders.*");

    let bearer = format!("Bearer {token}");
    let request = |listener: &str, method: &'static str, path: &'static str, body: &'static str| {
        let address = gateway.address(listener);
        let bearer = bearer.clone();
        move || {
            http::open(&address, method, path, &[("Authorization", &bearer)], body.as_bytes())
                .expect("a response")
        }
    };
    let subscription = r#"{"clientId":"c","topic":"orders","mode":"BROADCAST"}"#;
    let subscribed = request("eventmesh-http", "POST", "/events/subscribe", subscription)();
    assert_eq!(subscribed.status, 200);
    let stream = |protocol, listener, path| {
        let stream = request(listener, "GET", path, "")();
        assert_eq!(stream.status, 200, "{path}");
        client(protocol, "sse", move || stream.finish().expect("the whole body").text())
    };
    let poll = |protocol, listener, path| {
        let open = request(listener, "GET", path, "");
        let poll: JoinHandle<Response> = std::thread::spawn(move || open().finish().expect("the whole body"));
        client(protocol, "long-poll", move || poll.join().expect("the poll ends").text())
    };
    let websocket = |protocol, listener, path: &str| {
        let socket = Ws::try_open(&gateway.address(listener), &format!("{path}access_token={token}"), "")
            .expect("a WebSocket");
        client(protocol, "websocket", move || websocket_farewell(socket))
    };
    vec![
        client("amqp", "tcp", move || amqp.expect_method(CONNECTION_CLOSE).text_at(2)),
        client("messagex", "tcp", move || messagex.read_message().expect("a message").to_string()),
        client("bunqueue", "tcp", move || {
            String::from_utf8_lossy(&bunqueue.read_packet().expect("a packet")).into()
        }),
        client("eventmesh", "tcp", move || eventmesh.push().desc().to_owned()),
        client("cloudevents", "websocket", move || websocket_farewell(cloudevents)),
        websocket("bunqueue", "bunqueue-http", "/ws?"),
        websocket("eventmesh", "eventmesh-http", "/events/stream?clientId=c&"),
        stream("cloudevents", "http", "/v1/sse?topic=news.*"),
        stream("bunqueue", "bunqueue-http", "/events"),
        stream("eventmesh", "eventmesh-http", "/events/stream?clientId=c"),
        poll("cloudevents", "http", "/v1/queues/empty/events?wait=60"),
        poll("bunqueue", "bunqueue-http", "/queues/jobs/jobs?timeout=60000"),
        poll("eventmesh", "eventmesh-http", "/events/poll?clientId=c&timeoutMs=60000"),
    ]
}

/// Asserts that every client is told `reason`. Two WebSockets have it only in their close frame.
pub(super) fn assert_farewells(clients: Vec<Client>, reason: &str) {
    for Client { kind, farewell } in clients {
        let farewell = farewell();
        match kind {
            ("bunqueue" | "eventmesh", "websocket") => assert!(farewell.ends_with(" 1008"), "{farewell}"),
            _ => assert!(farewell.contains(reason), "{kind:?}: {farewell}"),
        }
    }
}
