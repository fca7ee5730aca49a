//! The rules for destinations: topic permissions, implicit creation, and a queue and a topic of one name.

mod creation;
mod dead_letters;
mod exchanges;
mod names;
mod queues_and_topics;
mod reply_queues;
mod topic_permissions;

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::{Gateway, Options, http};
use serde_json::{Value, json};

const CONFIG: &str = r#"
[listeners]
stomp.addr = "127.0.0.1:0"
amqp-http.addr = "127.0.0.1:0"
[protocols.eventmesh]
hook_addresses = ["127.0.0.0/8"]
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
"#;
const ALL: &str = "permissions = [{ configure = '.*', write = '.*', read = '.*' }]";
const STREAM: [(&str, Field); 1] = [("x-queue-type", Field::Text("stream"))];

/// A server with the administrator `root`. Each user's name is also the password and the token.
struct Server(Gateway);

impl Server {
    /// Starts a server with additional configuration, and with users and their TOML settings.
    fn start(config: &str, users: &[(&str, &str)]) -> Self {
        let mut options = Options::default().config(CONFIG).config(config);
        let root = format!("tags = ['administrator']\n{ALL}");
        for (name, settings) in [&[("root", root.as_str())], users].concat() {
            for (table, secret) in [("users", "password"), ("tokens", "token")] {
                options = options
                    .config(&format!("[[auth.{table}]]\nname = '{name}'\n{secret} = '{name}'\n{settings}\n"));
            }
        }
        Self(Gateway::start_with(options))
    }

    fn events(&self, user: &str, query: &str) -> Sse {
        let stream = self.0.http().token(user).open(&format!("GET /v1/sse?{query}"), &Value::Null);
        assert_eq!(stream.status, 200);
        Sse::of(stream)
    }

    fn stomp(&self, user: &str) -> Stomp {
        let mut client = Stomp::open(&self.0.address("stomp"));
        client.send("CONNECT", &[("accept-version", "1.2"), ("login", user), ("passcode", user)], b"");
        client.expect("CONNECTED");
        client
    }

    /// Sends one STOMP command on a new connection, and returns the message of its error.
    fn stomp_error(&self, user: &str, command: &str, headers: &[(&str, &str)]) -> Option<String> {
        let mut client = self.stomp(user);
        client.send(command, &[headers, &[("id", "1"), ("receipt", "1")]].concat(), b"");
        let reply = client.receive();
        (reply.command != "RECEIPT").then(|| reply.header("message").to_owned())
    }

    fn messagex(&self, user: &str) -> MessageX {
        let mut client = MessageX::connect(&self.0.address("messagex"));
        client.ok("AUTH", json!({"token": user}));
        client
    }

    /// Performs an action on a new AMQP channel with confirms, and summarizes the next method.
    fn amqp(&self, user: &str, action: impl FnOnce(&mut Amqp)) -> String {
        let mut client = Amqp::login_as(&self.0.address("amqp"), "/", format!("\0{user}\0{user}").as_bytes());
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client.send_method(1, CONFIRM_SELECT, args().octet(0));
        client.expect_method(CONFIRM_SELECT_OK);
        client.send_method(1, BASIC_QOS, args().long(0).short(10).octet(0));
        client.expect_method(BASIC_QOS_OK);
        action(&mut client);
        client.method().summary()
    }
}

/// Returns the data of the next CloudEvent.
fn next_data(events: &mut Sse) -> Value {
    loop {
        let event = events.next_event().json();
        if event.get("specversion").is_some() {
            return event["data"].clone();
        }
    }
}

fn subscribe(client: &mut Stomp, destination: &str) {
    client.call("SUBSCRIBE", &[("id", destination), ("destination", destination)], b"");
}

fn send(client: &mut Stomp, destination: &str, body: &str) {
    client.call("SEND", &[("destination", destination), ("persistent", "true")], body.as_bytes());
}

fn receive(client: &mut Stomp) -> String {
    String::from_utf8_lossy(&client.expect("MESSAGE").body).into_owned()
}
