//! Several shards in one process.

use harness::gateway::run;
use harness::messagex::MessageX;
use harness::sharding::{TWO_SHARDS, check_vhost_selection, log_in};
use harness::{Gateway, Options, http};
use serde_json::json;

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(TWO_SHARDS).config(config))
}

#[test]
fn clients_reach_the_shard_of_their_vhost() {
    let gateway = start("");
    check_vhost_selection(&gateway, "a");
    // The job of `/v1` counts three times: when it is added, rescheduled and completed.
    assert_eq!(gateway.metric("framegate_messages_added_total{shard=\"0\"}"), 6.0);
    assert!(gateway.metric("framegate_messages_added_total{shard=\"1\"}") >= 5.0);
}

#[test]
fn each_shard_recovers_from_its_own_journal() {
    let gateway = start("");
    for vhost in ["/", "billing"] {
        let mut client = log_in(&gateway, vhost);
        client.declare("q");
        client.publish("q", &json!(vhost));
    }
    let gateway = gateway.kill_and_restart().restart();
    assert!(gateway.home().join("data/shard-1").is_dir());
    for vhost in ["/", "billing"] {
        let mut client = log_in(&gateway, vhost);
        assert_eq!(client.get("q").expect("a message")["body"], vhost);
        assert_eq!(client.get("q"), None);
    }
}

#[test]
fn a_placement_that_separates_a_vhost_from_its_data_is_refused() {
    let mut gateway = start("");
    log_in(&gateway, "billing").declare("q");
    gateway.kill();
    for (shards, expected) in [(2, "billing"), (1, "shard-1")] {
        let config = format!("shards = {shards}\nvhosts = ['/', 'billing']");
        std::fs::write(gateway.home().join("moved.toml"), config).expect("write failed");
        let (code, _, error) = run(&["--config", "moved.toml", "--data-dir", "data"], &[], gateway.home());
        assert_eq!(code, Some(2), "{error}");
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(gateway.kill_and_restart().admin().fetch("/queues/q?vhost=billing").status, 200);
}

#[test]
fn probes_cover_all_shards_and_memory_limits_are_divided() {
    let gateway = start("[cluster]\nnode = 'g0'\n[limits]\ncache_bytes_max = 64000000\n");
    let shards = [0, 1].map(|shard| json!({"shard": shard, "owner": "g0", "epoch": 1}));
    assert_eq!(
        gateway.http().fetch("/clusterz").json(),
        json!({"node": "g0", "role": "owner", "shards": shards})
    );
    assert_eq!(gateway.metric("framegate_cache_bytes_max{shard=\"1\"}"), 32e6);
    assert_eq!(gateway.metric("framegate_cache_bytes_max"), 64e6);
    assert_eq!(
        gateway.http().fetch("/metrics").text().matches("# TYPE framegate_messages_removed ").count(),
        1
    );
}

#[test]
fn permissions_apply_on_every_shard() {
    let gateway = start(
        "[[auth.tokens]]\nname = 'ann'\ntoken = 't'\npermissions = [{ vhost = '/', write = '.*', configure = '.*' }]\n",
    );
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.fails("AUTH", json!({"token": "t", "vhost": "billing"})), "AUTH_FAILED");
    client.ok("AUTH", json!({"token": "t"}));
    for (query, status) in
        [("vhost=billing", 401), ("vhost=billing&access_token=t", 403), ("access_token=t", 202)]
    {
        let path = format!("/v1/topics/t/events?{query}");
        assert_eq!(gateway.http().send_bytes(&format!("POST {path}"), b"x").status, status, "{query}");
    }
}

#[test]
fn invalid_handovers_are_rejected_with_their_cause() {
    let gateway = start(
        "[[auth.tokens]]\nname = 'a'\ntoken = 'admin'\ntags = ['administrator']\n\
         [[auth.tokens]]\nname = 'm'\ntoken = 'monitor'\ntags = ['monitoring']\n",
    );
    let url = gateway.address("http");
    for (shard, token, expected) in [
        ("0", "wrong", "401: login refused"),
        ("0", "monitor", "403: user 'm' needs the tag administrator"),
        ("2", "admin", "404: unknown shard \"2\": expected an integer from 0 to 1"),
        ("1", "admin", "409: cannot hand over to node \"g1\": listeners.cluster is off"),
    ] {
        let (code, _, error) =
            run(&["handover", shard, "g1", "--url", &url, "--token", token], &[], gateway.home());
        assert_eq!(code, Some(1));
        assert!(error.contains(expected), "{error}");
    }
    let path = "/admin/v1/shards/0/handover?access_token=admin";
    assert_eq!(http::Client::new(&url).send_bytes(&format!("POST {path}"), b"").status, 400);
    assert_eq!(
        http::Client::new(&url)
            .header("Origin", "http://localhost")
            .send_bytes(&format!("POST {path}"), b"")
            .status,
        403
    );
}
