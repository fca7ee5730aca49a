//! Definitions on the admin API: what an export holds, and what an import changes or refuses.

mod changes;
mod objects;
mod round_trip;
mod webhooks;

use harness::client::Client;
use harness::{Gateway, Options};

/// The vhost `billing` is on a second shard.
const CONFIG: &str = r#"
shards = 2
placement = { billing = 1 }
vhosts = ["/", "billing"]
listeners.amqp-http.addr = "127.0.0.1:0"
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.0/8"]
[[auth.tokens]]
name = "root"
token = "root"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"#;

fn start() -> Gateway {
    Gateway::start_with(Options::default().config(CONFIG))
}

fn admin(gateway: &Gateway) -> Client {
    gateway.admin().token("root")
}
