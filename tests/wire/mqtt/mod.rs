//! MQTT 3.1, 3.1.1 and 5.0, as `docs/protocols/mqtt.md` describes them.

mod alarms;
mod bridges;
mod compliance;
mod crossing;
mod delivery;
mod displacement;
mod engines;
mod forbidden;
mod last_values;
mod limits;
mod listeners;
mod logins;
mod malformed;
mod monitoring;
mod owners;
mod permissions;
mod pressure;
mod restarts;
mod retained;
mod routing;
mod sessions;
mod shared;
mod stream;
mod versions;
mod wills;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{Connect, Mqtt, v3, v5};
use harness::{Gateway, Options};

const VERSIONS: [fn(&str) -> Connect; 2] = [v3, v5];
const NONE: [&str; 0] = [];
/// A user who may not publish to `forbidden`.
const RESTRICTED_USER: &str = r"
[[auth.users]]
name = 'user'
password = 'user'
permissions = [{ vhost = '/', write = '.*', read = '.*' }]
topic_permissions = [{ write = '^(wills|input|.marker.*)$', read = '.*' }]
";

fn start(config: &str) -> Gateway {
    Gateway::start_with(with_optional_listeners(Options::default().config(config)))
}

/// Connects and subscribes.
#[track_caller]
fn subscriber(gateway: &Gateway, connect: &Connect, filter: &str, options: u8) -> Mqtt {
    let mut client = connect.open(gateway);
    client.subscribe(filter, options);
    client
}

/// Waits for a log line that contains all of `parts`.
fn expect_log_line(gateway: &Gateway, parts: &[&str]) {
    harness::wait_until(&format!("a log line with {parts:?}"), || {
        gateway.log().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
    });
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}
