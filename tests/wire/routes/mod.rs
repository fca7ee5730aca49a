//! Routes, moves and deduplication follow the rules for removal.

mod changes;
mod dedup;
mod jobs;
mod messages;
mod relays;

use harness::Gateway;
use serde_json::json;

fn add_route(gateway: &Gateway, from: &str, to: &str) {
    gateway.admin().post("/routes", json!({"from": from, "to": to}));
}
