//! Pusher's protocol: channels, the HTTP API, webhooks and the configuration of apps.

mod api;
mod apps;
mod channels;
mod compliance;
mod options;
mod webhooks;

use harness::Gateway;
use harness::pusher::{Pusher, options};
use serde_json::{Value, json};

fn start(app_settings: &str) -> Gateway {
    Gateway::start_with(options(app_settings))
}

#[track_caller]
fn expect_error(client: &mut Pusher, code: Option<u16>, text: &str) {
    let error = client.expect("pusher:error");
    assert_eq!(error["data"]["code"], json!(code), "{error}");
    assert!(error["data"]["message"].as_str().is_some_and(|message| message.contains(text)), "{error}");
}

#[track_caller]
fn assert_subscription_refused(client: &mut Pusher, request: Value, code: Option<u16>, text: &str) {
    client.send("pusher:subscribe", request);
    expect_error(client, code, text);
    client.expect("pusher:subscription_error");
}
