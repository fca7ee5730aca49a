//! Revoking the tokens of a JWT user.

use framegate_broker::{Broker, Name, Principal};
use jsonwebtoken::get_current_timestamp;

use super::reused_names::{read, with_broker};
use super::*;

fn token(subject: &str, scope: &str) -> String {
    jwt::token(json!({"sub": subject, "scope": scope, "iat": get_current_timestamp()}))
}

#[test]
fn only_earlier_tokens_are_refused_also_after_a_kill() {
    let gateway = start(&jwt::hmac_config());
    let [earlier, bob] = ["ann", "bob"].map(|subject| token(subject, "publish:topic:t"));
    assert_eq!(
        gateway.http().token(&earlier).send("POST /v1/topics/t/events?vhost=/", &json!(1)).status,
        202
    );
    let backend = token("backend", "tag:revoker write:topic:t");
    assert_eq!(
        gateway.http().token(&backend).send("POST /v1/users/jwt:ann/revoke", &Value::Null).status,
        204
    );
    let later = token("ann", "publish:topic:t");
    let undated = jwt::token(json!({"scope": "publish:topic:t"}));
    let check = |gateway: &Gateway| {
        let statuses = [&earlier, &undated, &later, &bob].map(|token| {
            gateway.http().token(token).send("POST /v1/topics/t/events?vhost=/", &json!(1)).status
        });
        assert_eq!(statuses, [401, 401, 202, 202]);
        assert_eq!(
            gateway.http().token(&earlier).send("POST /v1/topics/t/events?vhost=/", &json!(1)).json()["reason"],
            "token_revoked"
        );
        assert!(
            gateway
                .http()
                .token(&undated)
                .send("POST /v1/topics/t/events?vhost=/", &json!(1))
                .text()
                .contains("needs the claim iat")
        );
        MessageX::connect(&gateway.address("messagex")).fails("AUTH", json!({"token": earlier}));
    };
    check(&gateway);
    let gateway = gateway.kill_and_restart();
    check(&gateway);

    assert_eq!(
        gateway.http().token(&backend).send("POST /v1/users/jwt:bob/revoke?ttl=1", &Value::Null).status,
        204
    );
    wait_until("the end of the revocation", || {
        (gateway.http().token(&bob).send("POST /v1/topics/t/events?vhost=/", &json!(1)).status == 202)
            .then_some(())
    });
}

#[test]
fn revocation_without_a_ttl_is_permanent_even_if_release_0_1_4_stored_it() {
    const DAY_MS: u64 = 86_400_000;
    let gateway = start(&jwt::hmac_config());
    for route in ["POST /v1/users/jwt:ann/revoke", "POST /v1/users/jwt:bob/revoke?ttl=2592000"] {
        gateway.http().authorization(ROOT).ok(route, &Value::Null);
    }
    // Moves the revocations 400 days into the past.
    let gateway = with_broker(gateway, async |broker: &Broker| {
        let store = broker.kv_store(&Name::default(), "identity.revocations.1");
        let mut entries = read(&store).await;
        let now_ms = get_current_timestamp() * 1000;
        for (user, days) in [("cy", 30), ("di", 31)] {
            let cutoff = json!({"issued_before_ms": now_ms, "expires_at_ms": now_ms + days * DAY_MS});
            entries.insert(format!("revocation/jwt:{user}"), json!({"/": cutoff}));
        }
        let mut batch = store.batch();
        for (key, mut cutoffs) in entries {
            for cutoff in cutoffs.as_object_mut().expect("vhosts").values_mut() {
                for time in cutoff.as_object_mut().expect("times").values_mut() {
                    *time = (time.as_u64().expect("milliseconds") - 400 * DAY_MS).into();
                }
            }
            batch.put(&key, cutoffs.to_string().as_bytes());
        }
        store.commit(&Principal::internal(Name::from_static("test")), batch).await.expect("a commit");
    });
    // A new revocation removes those that have expired.
    gateway.http().authorization(ROOT).ok("POST /v1/users/jwt:ed/revoke?ttl=1", &Value::Null);
    let statuses = ["ann", "bob", "cy", "di"].map(|subject| {
        let issued = get_current_timestamp() - 401 * DAY_MS / 1000;
        let token = jwt::token(json!({"sub": subject, "scope": "publish:topic:t", "iat": issued}));
        gateway.http().token(&token).send("POST /v1/topics/t/events", &json!(1)).status
    });
    assert_eq!(statuses, [401, 202, 401, 202]);
}

#[test]
fn permanent_revocations_are_limited_by_the_memory_of_the_index() {
    let gateway = start(&format!("limits.index_bytes_max = 1048576\n{}", jwt::hmac_config()));
    let root = gateway.http().authorization(ROOT);
    // Each call waits for the next full second.
    std::thread::scope(|scope| {
        for user in 0..128 {
            let root = &root;
            scope.spawn(move || root.ok(&format!("POST /v1/users/jwt:{user}/revoke?vhost=/"), &Value::Null));
        }
    });
    let detail = "128 for a vhost and 256 in all; set ttl to the lifetime of your tokens, or raise limits.index_bytes_max";
    root.fails("POST /v1/users/jwt:ann/revoke?vhost=/", Value::Null, 429, detail);
    for route in ["POST /v1/users/jwt:ann/revoke?vhost=/&ttl=60", "POST /v1/users/jwt:0/revoke?vhost=/"] {
        root.ok(route, &Value::Null);
    }
}

#[test]
fn only_a_revoker_revokes_and_only_in_its_vhost() {
    let gateway = start(&format!("vhosts = ['/', 'other']\n{}", jwt::hmac_config()));
    let tokens = ["/", "other", "*"].map(|vhost| token("ann", &format!("write:topic:t@{vhost}")));
    let [mut kept, closed] = ["/", "other"].map(|vhost| log_in(&gateway, "ann", &tokens[2], vhost));
    for (scope, path, status) in [
        ("subscribe:topic:# publish:topic:#", "jwt:ann/revoke", 403),
        ("read:vhost:/ write:vhost:/ configure:vhost:/ tag:monitoring", "jwt:ann/revoke", 403),
        ("tag:revoker write:vhost:other", "jwt:ann/revoke", 403),
        ("tag:revoker write:vhost:other subscribe:topic:t", "jwt:ann/revoke", 403),
        ("tag:revoker write:vhost:/", "ann/revoke", 404),
        ("tag:revoker write:vhost:*", "jwt:ann/revoke?vhost=missing", 404),
        ("tag:revoker write:vhost:/", "jwt:ann/revoke?ttl=0", 400),
        ("tag:revoker write:vhost:/", "jwt:ann/revoke?ttl=99999999", 400),
        ("tag:revoker write:vhost:other", "jwt:ann/revoke?vhost=other", 204),
    ] {
        let response = gateway
            .http()
            .token(&token("backend", scope))
            .send(&format!("POST /v1/users/{path}"), &Value::Null);
        assert_eq!(response.status, status, "{path} with {scope}: {}", response.text());
    }
    let refusal = gateway
        .http()
        .token(&token("backend", "tag:revoker"))
        .send("POST /v1/users/jwt:ann/revoke", &Value::Null);
    assert!(refusal.text().contains("read, write or configure"), "{}", refusal.text());
    assert_closed(closed, "the token was revoked");
    kept.ok("PING", json!({}));
    let statuses = tokens.map(|token| {
        ["/", "other"].map(|vhost| {
            gateway
                .http()
                .token(&token)
                .send(&format!("POST /v1/topics/t/events?vhost={vhost}"), &json!(1))
                .status
        })
    });
    assert_eq!(statuses, [[202, 403], [401, 401], [202, 403]]);
}

#[test]
fn administrator_revokes_the_whole_token_unless_it_names_a_vhost() {
    let gateway = start(&format!("vhosts = ['/', 'other']\n{}", jwt::hmac_config()));
    let full = "tag:administrator configure:vhost:* write:vhost:* read:vhost:*";
    let revoker = token("backend", "tag:revoker write:vhost:*");
    // The statuses of creating a token, and of publishing in each vhost.
    let cases = [
        ("full", full, "root-secret", "", [401, 401, 401]),
        ("tags", "tag:administrator", "root-secret", "", [401, 401, 401]),
        ("elsewhere", "write:vhost:other", "root-secret", "", [401, 401, 401]),
        ("named", full, "root-secret", "?vhost=/", [201, 403, 202]),
        ("moderated", full, &revoker, "", [201, 403, 202]),
    ];
    let tokens = cases.map(|(user, scope, ..)| token(user, scope));
    let connection = log_in(&gateway, "full", &tokens[0], "other");
    for (user, _, actor, query, _) in cases {
        assert_eq!(
            gateway
                .http()
                .token(actor)
                .send(&format!("POST /v1/users/jwt:{user}/revoke{query}"), &Value::Null)
                .status,
            204,
            "{user}"
        );
    }
    assert_closed(connection, "the token was revoked");

    let check = |gateway: &Gateway, round: &str| {
        for ((user, .., expected), token) in cases.iter().zip(&tokens) {
            let new_token = json!({"name": format!("{user}-{round}"), "tags": ["administrator"]});
            let created = gateway.admin().token(token).send("POST /tokens", &new_token);
            let [default, other] = ["/", "other"].map(|vhost| {
                gateway
                    .http()
                    .token(token)
                    .send(&format!("POST /v1/topics/t/events?vhost={vhost}"), &json!(1))
                    .status
            });
            assert_eq!([created.status, default, other], *expected, "{user}");
        }
        assert!(is_accepted(gateway, &format!("Bearer {}", token("tags", "tag:administrator"))));
    };
    check(&gateway, "before");
    check(&gateway.kill_and_restart(), "after");
}

#[test]
fn token_from_the_future_counts_as_earlier_than_a_revocation() {
    let gateway = start(&jwt::hmac_config());
    let now_s = get_current_timestamp();
    let fast_clock_s = now_s + 3;
    let issued =
        |user: &str, iat: u64| jwt::token(json!({"sub": user, "scope": "publish:topic:t", "iat": iat}));
    for (user, iat) in [("fast", fast_clock_s), ("milliseconds", now_s * 1000), ("hour", now_s + 3600)] {
        let earlier = issued(user, iat);
        let connection = log_in(&gateway, user, &earlier, "/");
        assert_eq!(
            gateway
                .http()
                .token("root-secret")
                .send(&format!("POST /v1/users/jwt:{user}/revoke?vhost=/"), &Value::Null)
                .status,
            204
        );
        assert_closed(connection, "the token was revoked");
        assert_eq!(
            gateway.http().token(&earlier).send("POST /v1/topics/t/events?vhost=/", &json!(1)).json()["reason"],
            "token_revoked",
            "{user}"
        );
        assert_eq!(
            gateway
                .http()
                .token(&token(user, "publish:topic:t"))
                .send("POST /v1/topics/t/events?vhost=/", &json!(1))
                .status,
            202,
            "{user}"
        );
    }
    let refusal = gateway
        .http()
        .token(&issued("milliseconds", now_s * 1000))
        .send("POST /v1/topics/t/events?vhost=/", &json!(1))
        .text();
    assert!(refusal.contains("iat is in the future"), "{refusal}");

    wait_until("the issue time to pass", || (get_current_timestamp() > fast_clock_s).then_some(()));
    assert_eq!(
        gateway
            .http()
            .token(&issued("fast", fast_clock_s))
            .send("POST /v1/topics/t/events?vhost=/", &json!(1))
            .status,
        401
    );
}

#[test]
fn command_line_says_when_it_has_revoked_in_only_one_vhost() {
    let gateway = start(&jwt::hmac_config());
    let url = format!("http://{}", gateway.address("http"));
    let operator = format!("Bearer {}", token("ops", "tag:administrator"));
    let arguments = ["jwt", "revoke", "jwt:ops", "--url", &url, "--token", "root-secret"];
    for (env, is_partial) in [(&[("FRAMEGATE_VHOST", "/")][..], true), (&[], false)] {
        let (code, output, errors) = harness::gateway::run(&arguments, env, gateway.home());
        assert_eq!(code, Some(0), "{errors}");
        assert_eq!(output.contains(r#"in vhost "/" only"#), is_partial, "{output}");
        assert_eq!(is_accepted(&gateway, &operator), is_partial);
    }
}
