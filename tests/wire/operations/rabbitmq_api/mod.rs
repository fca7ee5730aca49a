//! Tests of RabbitMQ's management API.

mod clients;
mod connections;
mod conventions;
mod definitions;
mod identities;
mod metrics;
mod monitors;
mod startup;
mod stomp;
mod topology;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::http::{self, Response};
use harness::peers::amqp::Amqp;
use harness::{Gateway, Options};
use serde_json::Value;

/// The vhost `billing` is on another shard than the listener's vhost.
const CONFIG: &str = "
shards = 2
vhosts = ['/', 'billing']
placement = { billing = 1 }
listeners.amqp-http.addr = '127.0.0.1:0'
protocols.amqp.login_refusal_delay_ms = 0
";

/// A server without configured users, which is managed as `guest`.
struct Server(Gateway);

impl Server {
    fn start() -> Self {
        Self::start_with("")
    }

    fn start_with(config: &str) -> Self {
        Self(Gateway::start_with(Options::default().config(CONFIG).config(config)))
    }

    /// Sends `METHOD path`, where the path is relative to `/api/`. `login` is `user:password`.
    fn send_as(&self, login: &str, route: &str, body: &str) -> Response {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let authorization = format!("Basic {}", STANDARD.encode(login));
        let headers = [("Authorization", authorization.as_str())];
        http::request(
            &self.0.address("amqp-http"),
            method,
            &format!("/api/{path}"),
            &headers,
            body.as_bytes(),
        )
    }

    /// Sends a request that must have this status, and returns the response body.
    #[track_caller]
    fn expect(&self, status: u16, route: &str, body: Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.send_as("guest:guest", route, &body);
        assert_eq!(response.status, status, "{route}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Sends a request that must fail with 400, and returns the reason.
    #[track_caller]
    fn refusal(&self, route: &str, body: Value) -> String {
        self.expect(400, route, body)["reason"].as_str().expect("a reason").to_owned()
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), Value::Null)
    }

    /// Logs in and sends `connection.open`.
    fn log_in(&self, vhost: &str, user: &str, password: &str) -> Amqp {
        Amqp::login_as(&self.0.address("amqp"), vhost, format!("\0{user}\0{password}").as_bytes())
    }

    /// Connects with channel 1 open.
    fn connect_as(&self, vhost: &str, user: &str, password: &str) -> Amqp {
        let mut client = self.log_in(vhost, user, password);
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    }

    fn connect(&self, vhost: &str) -> Amqp {
        self.connect_as(vhost, "guest", "guest")
    }
}

/// Returns one member of each row.
fn column(rows: &Value, name: &str) -> Vec<Value> {
    rows.as_array().expect("an array").iter().map(|row| row[name].clone()).collect()
}
