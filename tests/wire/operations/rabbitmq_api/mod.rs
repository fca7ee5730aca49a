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

use harness::amqp_spec::CONNECTION_OPEN_OK;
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

    /// Sends a request that must fail with 400, and returns the reason.
    #[track_caller]
    fn refusal(&self, route: &str, body: Value) -> String {
        self.0.rabbitmq().expect(400, route, &body)["reason"].as_str().expect("a reason").to_owned()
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
