//! The JWT cache counts the real size of its logins, and stays within its limit.

use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::{idle_bytes, options, token};

const MIB: f64 = 1_048_576.0;
const CACHE_BYTES: &str = "framegate_jwt_cache_bytes";

fn start() -> Gateway {
    let mut options = options().config("rabbitmq_scopes = true\n").env("COUNT_ALLOCATIONS", "1");
    options.config.insert_str(0, "vhosts = ['/', 'shop-1', 'shop-2', 'shop-3', 'shop-4', 'shop-5']\n");
    Gateway::start_with(options)
}

/// Returns `count` scopes, with a number in place of each `N`.
fn scopes(template: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|index| template.replace('N', &index.to_string()))).join(" ")
}

/// Logs in with a token for each of `count` users, and has its patterns matched by a publish that they refuse.
fn use_tokens(gateway: &Gateway, prefix: &str, claims: &Value, count: usize) {
    for index in 0..count {
        let token = token(&format!("{prefix}-{index}"), claims.clone());
        let response = gateway.http().token(&token).send("POST /v1/topics/rooms.forbidden/events", &json!(1));
        assert_eq!(response.status, 403, "{}", response.text());
    }
}

#[test]
fn estimate_covers_the_measured_size_of_each_kind_of_token() {
    let gateway = start();
    let few = "subscribe:topic:rooms.lobby publish:topic:rooms.lobby";
    let info = json!({"avatar": "x".repeat(900)});
    use_tokens(&gateway, "warm", &json!({"scope": few}), 20);
    for (kind, claims, count) in [
        ("few", json!({"scope": few}), 300),
        ("service", json!({"scope": "tag:monitoring read:vhost:* configure:vhost:*"}), 300),
        ("info", json!({"scope": few, "name": "Ann Example", "info": info}), 200),
        ("many", json!({"scope": scopes("subscribe:topic:rooms.room-N", 40)}), 60),
        ("mixed", json!({"scope": scopes("publish:topic:rooms.N write:topic:orders.N", 20)}), 60),
        ("wildcards", json!({"scope": scopes("write:topic:rooms.N.#.*.x.#", 10)}), 60),
        ("keys", json!({"scope": scopes("write:%2F/amq.topic/rooms.N.* read:%2F/logs-N/a.#", 10)}), 60),
        ("vhosts", json!({"scope": scopes("write:shop-*/{vhost}-N-*", 5)}), 60),
    ] {
        let live_before = idle_bytes(&gateway);
        let estimate_before = gateway.metric(CACHE_BYTES);
        use_tokens(&gateway, kind, &claims, count);
        let estimate = (gateway.metric(CACHE_BYTES) - estimate_before) / count as f64;
        let measured = wait_until(&format!("{kind} tokens to take at most {estimate} bytes"), || {
            Some((idle_bytes(&gateway) - live_before) / count as f64).filter(|bytes| *bytes <= estimate)
        });
        println!("{kind}: estimated {estimate:.0} bytes for each token, and measured {measured:.0}");
        assert!(estimate < 1.5 * measured, "{kind}: estimated {estimate}, but measured {measured}");
    }
}

#[test]
fn tokens_with_large_logins_take_at_most_16_mib() {
    let gateway = start();
    let claims = json!({"scope": scopes("write:topic:N.#.a.#.b.#.c.#", 60)});
    let before = idle_bytes(&gateway);
    // Together, these logins would take about 24 MiB.
    use_tokens(&gateway, "user", &claims, 400);
    let growth = idle_bytes(&gateway) - before;
    assert!((12.0 * MIB..16.0 * MIB).contains(&growth), "{growth} bytes");
    assert!((15.5 * MIB..16.0 * MIB).contains(&gateway.metric(CACHE_BYTES)));
}
