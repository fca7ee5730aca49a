//! A server whose vhost `shop` is added at run time and placed on shard 1. The cluster tests include this file.

use harness::gateway::run;
use harness::sharding::log_in;
use harness::{Gateway, Options};
use serde_json::json;

pub(crate) const SHOP: &str = "shards = 2\nplacement.shop = 1\n";

pub(crate) fn add_vhost(gateway: &Gateway, name: &str) {
    gateway.admin().put(&format!("/vhosts/{name}"), json!({}));
}

pub(crate) fn stop(gateway: &mut Gateway) {
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
}

/// Returns a stopped server with the vhosts `a` and `shop`, and one message in `shop`.
pub(crate) fn stopped_shop(options: Options) -> Gateway {
    let mut gateway = Gateway::start_with(options);
    for vhost in ["a", "shop"] {
        add_vhost(&gateway, vhost);
    }
    let mut client = log_in(&gateway, "shop");
    client.declare("q");
    client.publish("q", &json!("order"));
    drop(client);
    stop(&mut gateway);
    gateway
}

#[track_caller]
pub(crate) fn assert_order(gateway: &Gateway) {
    assert_eq!(log_in(gateway, "shop").get("q").expect("a message")["body"], "order");
}

/// Runs a command on the configuration and data of a stopped server, and returns its standard error.
#[track_caller]
pub(crate) fn expect_exit(stopped: &Gateway, command: &[&str], code: i32) -> String {
    let args = [command, &["--config=framegate.toml", "--data-dir=data"]].concat();
    let (actual, output, error) = run(&args, &[], stopped.home());
    assert_eq!(actual, Some(code), "{command:?}: {output}{error}");
    error
}

/// Asserts that the server refuses to start, and names the shard, its state and the command.
#[track_caller]
pub(crate) fn assert_lost(stopped: &Gateway, shard: u16, state: &str) {
    let listeners =
        Vec::from_iter(stopped.listeners().keys().map(|name| format!("--listen={name}=127.0.0.1:0")));
    let error = expect_exit(stopped, &Vec::from_iter(listeners.iter().map(String::as_str)), 70);
    for text in [&format!("shard {shard} has existed"), state, &format!("framegate recreate-shard {shard}")] {
        assert!(error.contains(text), "{text:?} is not in: {error}");
    }
}

/// Recreates the lost shard 0 of [`stopped_shop`], and checks that shard 1 keeps its data.
pub(crate) fn check_recreation_of_shard_0(stopped: Gateway) -> Gateway {
    assert!(expect_exit(&stopped, &["recreate-shard", "1"], 2).contains("it exists"));
    assert!(expect_exit(&stopped, &["recreate-shard", "0"], 0).contains("stored users"));
    assert!(expect_exit(&stopped, &["recreate-shard", "0"], 2).contains("it exists"));
    let gateway = stopped.kill_and_restart();
    for vhost in ["b", "c", "d", "shop"] {
        add_vhost(&gateway, vhost);
    }
    assert_order(&gateway);
    gateway
}
