//! New patterns match whole names, and stored ones allow the names that they allow in RabbitMQ.

use framegate_broker::NamePattern;
use harness::{Gateway, Options};
use serde_json::json;

fn start() -> Gateway {
    let config = "auth.allow_anonymous = true\nlisteners.amqp-http.addr = '127.0.0.1:0'\n";
    Gateway::start_with(Options::default().config(config))
}

#[test]
fn a_new_pattern_is_stored_with_anchors() {
    let gateway = start();
    for (index, (pattern, stored, allowed, refused)) in [
        ("orders", "^orders$", "orders", "payroll.orders orders.eu"),
        ("^orders", "^orders$", "orders", "orders-old"),
        ("orders$", "^orders$", "orders", "payroll.orders"),
        (r"orders\..*", r"^orders\..*", "orders.eu", "payroll.orders.eu"),
        (r"a\.*", r"^a\.*$", "a", "ab"),
        (r"^(a|b)\..*$", r"^(a|b)\..*$", "a.x b.x", "ca.x"),
        ("a|b", "^(?:a|b)$", "a b", "ax xb"),
        ("^a|b$", "^(?:^a|b$)$", "a b", "ax xb"),
        ("^a[(]?|b[)]?$", "^(?:^a[(]?|b[)]?$)$", "a b", "ax xb"),
        ("^a[](]?|b[])]?$", "^(?:^a[](]?|b[])]?$)$", "a b", "ax xb"),
        ("(?i)orders", "^(?:(?i)orders)$", "Orders", "old-orders"),
    ]
    .into_iter()
    .enumerate()
    {
        let permissions = json!([{"configure": "", "write": pattern, "read": ".*"}]);
        let keys = json!([{"exchange": "other", "write": pattern, "read": ""}]);
        let token =
            json!({"name": format!("t{index}"), "permissions": permissions, "topic_permissions": keys});
        let token = gateway.admin().post("/tokens", token);
        assert_eq!([&token["permissions"][0]["write"], &token["topic_permissions"][0]["write"]], [stored; 2]);
        let client = gateway.http().token(token["token"].as_str().unwrap());
        for (topics, status) in [(allowed, 202), (refused, 403)] {
            for topic in topics.split(' ') {
                assert_eq!(client.publish_json(topic, &json!(1)).status, status, "{pattern} on {topic}");
            }
        }
    }
    for (pattern, reason) in [
        (r"^orders\.", r"write '^orders\..*$' for the names that start with it"),
        (r"^(?!amq\.)", r"'^(?!amq\.).*$'"),
        ("tmp-", "'^tmp-.*$'"),
        ("a)|(b", "invalid read pattern"),
    ] {
        let permissions = json!([{"configure": "", "write": "", "read": pattern}]);
        gateway.admin().fails("PUT /users/ann", json!({"permissions": permissions}), 400, reason);
    }
}

#[test]
fn a_pattern_from_rabbitmq_keeps_its_meaning_until_it_is_changed() {
    let gateway = start();
    let admin = gateway.admin();
    let rabbitmq = gateway.http_on("amqp-http").password("root", "root");
    admin.put("/users/root", json!({"password": "root", "tags": ["administrator"]}));
    admin.put("/users/ann", json!({"password": "ann"}));
    let mut permission = json!({"configure": "^tmp-", "write": "orders", "read": ""});
    rabbitmq.put("/api/permissions/%2F/ann", permission.clone());
    rabbitmq
        .put("/api/topic-permissions/%2F/ann", json!({"exchange": "amq.topic", "write": "ord", "read": ""}));
    let publish = |topic| gateway.http().password("ann", "ann").publish_json(topic, &json!(1)).status;
    assert_eq!(publish("payroll.orders"), 202);

    permission["read"] = json!("news");
    let saved = admin.put("/users/ann/permissions", permission.clone());
    assert!(
        saved["warnings"].to_string().contains("still matches any part of a name; write '^orders$'"),
        "{saved}"
    );
    admin.put("/users/ann", json!({"permissions": [permission]}));
    admin.put("/users/ann/topic-permissions/amq.topic", json!({"write": "ord", "read": "news"}));
    let export = rabbitmq.get("/api/definitions");
    let expected =
        json!({"user": "ann", "vhost": "/", "configure": "^tmp-", "write": "orders", "read": "^news$"});
    assert_eq!(export["permissions"], json!([expected]));
    rabbitmq.post("/api/definitions", export);
    assert_eq!(publish("payroll.orders"), 202);

    permission["write"] = json!("orders|records");
    admin.put("/users/ann/permissions", permission);
    assert_eq!(["orders", "payroll.orders"].map(publish), [202, 403]);
}

#[test]
fn syntax_that_rust_reads_differently_has_the_meaning_of_pcre() {
    for (pattern, allowed, refused) in [
        (r"^a\h", "a b", "ab"),
        (r"^a\H", "ab", "a b"),
        (r"^[x\h]$", " ", "a"),
        (r"^a\V", "ab", "a\n"),
        (r"^[^\v]$", "a", "\n"),
        (r"^\<a\>", "<a>", "a"),
        (r"^\O", "O", "a"),
        (r"^(a|b)\g1$", "aa", "ab"),
        ("[[:<:]]a[[:>:]]", "b.a", "ba"),
        ("^[^a&&b]", "c", "a"),
        ("^[^a~~a]", "c", "~"),
        ("^[^+--a]", "c", ","),
        ("^[^--/]", "c", "."),
        ("^[a[^b]]", "b]", "c"),
        ("^[[]a]", "[a]", "a"),
        ("^[]-a]$", "^", "-"),
        (r"^[+-\d]$", "-", ","),
        (r"^[\d-z]$", "-", "a"),
        ("^[a-c-e]$", "-", "d"),
        ("^[a-]$", "-", "b"),
        ("^[[:digit:]x-z]+$", "1y", ":"),
        ("^[[:^digit:]]$", "a", "1"),
        (r"^[\x41-\x43\]]+$", "B]", "D"),
        (r"^\[a&&b\]", "[a&&b]", "a"),
        ("^a{,3}$", "a{,3}", "aa"),
        ("^a{,}$", "a{,}", "aa"),
        ("(?x)^a{1, 2}$", "a{1,2}", "aa"),
        (r"(?i)^\p{Lu}$", "A", "a"),
        (r"(?i)^[x\p{Ll}]$", "X", "A"),
        (r"(?i)^[^\P{Lu}]$", "A", "a"),
        (r"^a\b{end}", "a{end}", "a"),
        (r"\b{start}a", "b{start}a", "a"),
        ("(?i)^k$", "K", "\u{212a}"),
        ("(?i)^[r-t]$", "S", "\u{17f}"),
        ("(?i)^[^Y-b]$", "c", "z"),
        (r"(?i)^\w$", "K", "\u{212a}"),
        ("(?i)^[[:^upper:]]$", "1", "a"),
        ("(?x)^[^ #] # comment", "a", " "),
        ("(?U)^a++a|^b", "b", "aa"),
        (r"^a\Z", "a\n", "a\n\n"),
        ("^(a(?i)b|c)d$", "Cd", "aBD"),
        (r"^(?<n>a|b)(?i)\k<n>(?P=n)\1$", "aAaA", "abab"),
        ("^a(?#[)+$", "aa", ""),
        ("^(a)?(?(1)b|c)$", "ab", "b"),
        (r"^(a|b)\g<1>$", "ab", "b"),
    ] {
        let compiled = NamePattern::strict(pattern).expect(pattern);
        assert_eq!([allowed, refused].map(|name| compiled.is_match(name)), [true, false], "{pattern}");
    }
    for malformed in ["[", "[]", "[a-", "[z-a]", "[a--b]", r"a\", r"[\"] {
        assert!(NamePattern::strict(malformed).is_err(), "{malformed}");
    }
}

#[test]
fn other_syntax_is_refused_as_input_but_keeps_its_meaning_in_stored_patterns() {
    let gateway = Gateway::start();
    for (pattern, allowed) in [(r"^\u0061$", "a"), ("^a{2}{2}$", "aa{2}"), ("(?R)^a$", "a")] {
        let stored = NamePattern::new(pattern).expect(pattern);
        assert_eq!([allowed, "b"].map(|name| stored.is_match(name)), [true, false], "{pattern}");
        let permissions = json!([{"vhost": "/", "configure": "", "write": "", "read": pattern}]);
        for (path, body) in [
            (
                "/admin/v1/users/u",
                json!({"password": "p", "tags": ["administrator"], "permissions": permissions}),
            ),
            ("/admin/v1/policies/p", json!({"pattern": pattern, "definition": {"max-length": 1}})),
        ] {
            let headers = [("Content-Type", "application/json")];
            let body = body.to_string();
            let text =
                gateway.http().headers(&headers).send_bytes(&format!("PUT {path}"), body.as_bytes()).text();
            assert!(text.contains("unsupported syntax"), "{path} {pattern}: {text}");
        }
    }
}

#[test]
fn a_configured_pattern_keeps_its_meaning_on_other_gateways() {
    for (pattern, allowed, refused) in [
        (r"\<a\>", "b.a", "ba"),
        (r"\b{start}a\b{end}", "a.b", "ab"),
        (r"\b{start-half}a\b{end-half}", "a", "ba"),
        (r"^\v$", "\x0B", "\n"),
        (r"^\\<$", r"\<", r"\"),
    ] {
        let local = NamePattern::from(regex_lite::Regex::new(pattern).expect(pattern));
        let remote = NamePattern::strict(local.as_str()).expect(pattern);
        assert_eq!([allowed, refused].map(|name| remote.is_match(name)), [true, false], "{pattern}");
    }
}
