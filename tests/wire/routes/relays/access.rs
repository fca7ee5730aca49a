//! Who may add a relay, what it refuses, and that its password is never shown.

use std::fs;

use harness::gateway::run;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{wait_for, wait_for_error};

const SECRET: &str = "s3cret-word";

#[test]
fn the_password_survives_a_restart_and_appears_in_no_output() {
    let remote = Gateway::start_with(Options::default().config(&format!(
        "protocols.amqp.login_refusal_delay_ms = 0\n[[auth.users]]\nname = 'ann'\npassword = '{SECRET}'\n\
         permissions = [{{ vhost = '/', configure = 'ann.*', write = 'ann.*|amq.default', read = 'ann.*' }}]\n"
    )));
    let gateway = Gateway::start();
    let address = remote.address("amqp");
    let mut shown = String::new();
    let mut cli = |gateway: &Gateway, line: &str, password: &str| {
        let env = [("FRAMEGATE_URL", &*gateway.address("http")), ("FRAMEGATE_REMOTE_PASSWORD", password)];
        let (code, out, error) = run(&Vec::from_iter(line.split(' ')), &env, gateway.home());
        assert_eq!(code, Some(0), "{line}: {error}");
        shown += &(out + &error);
    };
    for (queue, password, error) in [
        ("ann.q", &*format!("{SECRET}-wrong"), "source: ACCESS_REFUSED - Login was refused"),
        ("bob.q", SECRET, "source: ACCESS_REFUSED"),
    ] {
        cli(
            &gateway,
            &format!("routes add queue:{queue} queue:q --name r --from-url amqp://ann@{address}"),
            password,
        );
        wait_for_error(&gateway, error);
        cli(&gateway, "routes", "");
        cli(&gateway, "routes delete r", "");
    }
    cli(
        &gateway,
        &format!("routes add queue:q queue:ann.q --name r --to-url amqp://ann@{address} --json"),
        SECRET,
    );
    let gateway = gateway.kill_and_restart();
    cli(&gateway, "pub --queue q 1", "");
    assert_eq!(wait_for(&gateway, "forwarded", 1)["to_url"], format!("amqp://ann:***@{address}"));
    cli(&gateway, "definitions export", "");
    for path in ["routes", "routes/r", "flow", "connections", "consumers", "events", "overview"] {
        shown += &gateway.admin().get(&format!("/{path}")).to_string();
    }
    shown += &gateway.http().fetch("/metrics").text();

    let url = format!("amqp://ann:{SECRET}@{address}");
    for (route, code) in [
        (format!("from = 'queue:a'\nfrom_url = '{url}'"), 0),
        (format!("from = 'queue:a'\nfrom_url = '{url}?x=1'"), 2),
        (format!("from = 'queue:a'\nform_url = '{url}'"), 2),
        (format!("from = '{url}'"), 2),
    ] {
        fs::write(gateway.home().join("check.toml"), format!("[[routes]]\nto = 'queue:b'\n{route}\n"))
            .expect("written");
        let (status, out, error) = run(&["--check", "--config", "check.toml"], &[], gateway.home());
        assert_eq!(status, Some(code), "{error}");
        shown += &(out + &error);
    }
    shown += &gateway.log();
    assert!(shown.contains("ann:***@") && !shown.contains(SECRET), "{shown}");
}

#[test]
fn invalid_relays_are_refused_with_the_reason() {
    let gateway = Gateway::start_with(Options::default().config("vhosts = ['/', 'other']\n"));
    let url = |rest: &str| format!("amqp://ann:{SECRET}@127.0.0.1{rest}");
    gateway.admin().post("/routes", json!({"from": "queue:x", "to": "queue:y", "to_vhost": "other"}));
    for (members, status, reason) in [
        (json!({"to_url": format!("http://ann:{SECRET}@127.0.0.1")}), 400, "expected amqp://"),
        (json!({"to_url": url(":0")}), 400, "expected a port"),
        (json!({"to_url": url(":1?verify=verify_none")}), 400, "expected verify_peer"),
        (json!({"to_url": url(":1?cacertfile=a")}), 400, "need amqps://"),
        (json!({"to_url": "amqp://ann:***@127.0.0.1:1"}), 400, "the password is masked"),
        (json!({"to_url": url(":1"), "to_vhost": "other"}), 400, "the URL's path"),
        (json!({"to": url(":1")}), 400, "must be topic:NAME"),
        (json!({"to_vhost": "missing"}), 404, "does not exist"),
        (json!({"to_vhost": "other", "filter": "type = 'a'"}), 400, "invalid filter"),
        (json!({"to_vhost": "other", "prefetch": 0}), 400, "invalid prefetch"),
        (json!({"to_vhost": "other", "to": "jobs:j"}), 400, "expected queue:NAME"),
        (json!({"to_vhost": "other", "from": "topic:t", "until_empty": true}), 400, "must be a queue"),
        (json!({"to_key": "k"}), 400, "only an exchange takes a key"),
        (json!({"to_predeclared": true}), 400, "invalid to_predeclared"),
        (json!({"to": "exchange:amq.direct", "to_predeclared": true}), 400, "a relay to a queue"),
        (json!({"until_empty": true}), 400, "invalid until_empty"),
        (json!({"from": "exchange:missing"}), 404, "missing"),
        (
            json!({"from": "queue:y", "from_vhost": "other", "to": "queue:x"}),
            409,
            "queue:y in vhost other -> queue:x",
        ),
    ] {
        let mut route = json!({"from": "queue:a", "to": "queue:b"});
        members.as_object().into_iter().flatten().for_each(|(key, value)| route[key] = value.clone());
        let (actual, problem) = gateway.admin().call("POST /routes", &route);
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(
            actual == status && detail.contains(reason) && !detail.contains(SECRET),
            "{route}: {problem}"
        );
    }
}

#[test]
fn each_end_needs_the_permissions_of_its_own_vhost_and_a_remote_one_an_administrator() {
    let all = "configure = '.*', write = '.*', read = '.*'";
    let gateway = Gateway::start_with(Options::default().config(&format!(
        "vhosts = ['/', 'shared', 'closed']\n\
         [[auth.tokens]]\nname = 'ann'\ntoken = 'ann-token-0123456789'\ntags = ['administrator']\n\
         permissions = [{{ vhost = '/', {all} }}, {{ vhost = 'shared', configure = 'ann', write = 'ann' }}]\n\
         [[auth.tokens]]\nname = 'bob'\ntoken = 'bob-token-0123456789'\ntags = ['monitoring']\n\
         permissions = [{{ vhost = '*', {all} }}]\n\
         [[auth.tokens]]\nname = 'cy'\ntoken = 'cy-token-0123456789'\ntags = ['administrator']\n\
         permissions = [{{ vhost = '/', configure = 'cy.*', write = 'cy.*', read = 'cy.*' }}]\n"
    )));
    let add = |user: &str, route: Value| {
        let login = [("Authorization", &*format!("Bearer {user}-token-0123456789"))];
        gateway.admin().headers(&login).send_text("POST /routes", &route.to_string()).status
    };
    let remote =
        json!({"from": "queue:q", "to": "queue:r", "to_url": format!("amqp://{}", gateway.address("amqp"))});
    assert_eq!([add("bob", remote.clone()), add("ann", remote)], [403, 201]);
    for (to, vhost, status) in [
        ("queue:ann", "shared", 201),
        ("queue:bob", "shared", 403),
        ("exchange:amq.direct", "shared", 403),
        ("queue:ann", "closed", 403),
    ] {
        assert_eq!(
            add("ann", json!({"from": "queue:q", "to": to, "to_vhost": vhost})),
            status,
            "{to} in {vhost}"
        );
    }
    assert_eq!(add("ann", json!({"from": "queue:ann", "from_vhost": "shared", "to": "queue:in"})), 403);

    // A route's name must not lead its refused messages into an existing queue of others.
    let named = |name: &str| json!({"name": name, "from": "queue:cy.1", "to": "exchange:cy"});
    gateway.admin().token("ann-token-0123456789").post("/queues", json!({"name": "bob.refused"}));
    assert_eq!(add("cy", named("bob")), 403);
    assert_eq!(add("cy", named("other")), 201);
}

#[test]
fn an_imported_shovel_needs_the_permissions_of_its_route() {
    let gateway = Gateway::start_with(Options::default().config(
        "vhosts = ['/', 'shared', 'closed']\nauth.allow_anonymous = true\n\
         [listeners.amqp-http]\naddr = '127.0.0.1:0'\n\
         [[auth.tokens]]\nname = 'ann'\ntoken = 'ann-token-0123456789'\ntags = ['administrator']\n\
         permissions = [{ vhost = '/', configure = 'ann.*', write = 'ann.*', read = 'ann.*' }, \
         { vhost = 'shared', configure = 'ann', write = 'ann' }]\n",
    ));
    let shovel = |name: &str, vhost: &str, from: (&str, &str), to: (&str, &str)| {
        json!({"component": "shovel", "vhost": vhost, "name": name, "value": {
            "src-uri": format!("amqp://{}", from.0), "src-queue": from.1,
            "dest-uri": format!("amqp://{}", to.0), "dest-queue": to.1,
        }})
    };
    let routes = |vhost: &str| {
        let reply = gateway.admin().get(&format!("/routes?vhost={vhost}"));
        Vec::from_iter(reply["routes"].as_array().into_iter().flatten().map(|route| route["name"].clone()))
    };
    let login = [("Authorization", "Bearer ann-token-0123456789")];
    for (listener, path, home) in [
        ("http", "/admin/v1/definitions?vhost=%2F", "/"),
        ("http", "/admin/v1/definitions", "closed"),
        ("amqp-http", "/api/definitions/%2F", "/"),
        ("amqp-http", "/api/definitions", "closed"),
    ] {
        let file = json!({"parameters": [
            shovel("closed-source", "/", ("/closed", "ann"), ("", "ann.1")),
            shovel("unreadable", "/", ("/shared", "ann"), ("", "ann.2")),
            shovel("unwritable", "/", ("", "ann.3"), ("/shared", "bob")),
            shovel("own-vhost", "/", ("", "bob"), ("", "ann.4")),
            shovel("stored-elsewhere", home, ("/closed", "a"), ("/closed", "b")),
            shovel("allowed", "/", ("", "ann.5"), ("/shared", "ann")),
        ]});
        let response =
            gateway.http_on(listener).headers(&login).send_text(&format!("POST {path}"), &file.to_string());
        let text = response.text();
        assert!(response.status < 300, "{path}: {text}");
        if listener == "http" {
            assert_eq!(text.matches(": skipped: ").count(), 5, "{path}: {text}");
        }
        assert_eq!(routes("%2F"), ["allowed"], "{path}");
        assert!(routes("closed").is_empty(), "{path}");
        gateway.admin().delete("/routes/allowed");
    }
}
