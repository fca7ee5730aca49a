//! An imported shovel starts, overflows and finishes as RabbitMQ's does.

use harness::gateway::run;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::waiting::{REFUSED, bodies, declare_full};
use super::{connect, contents, fill, numbered, publish, url, wait_for, wait_for_error};

fn shovel(name: &str, from: &str, to: &str, delete_after: &str) -> Value {
    let target = if to.starts_with("amq.") { "dest-exchange" } else { "dest-queue" };
    let value = json!({
        "src-uri": "amqp://", "src-queue": from, "src-delete-after": delete_after, "dest-uri": "amqp://", target: to,
    });
    json!({"component": "shovel", "vhost": "/", "name": name, "value": value})
}

/// Returns the warnings, which a dry run must predict.
fn import(gateway: &Gateway, shovels: &[Value]) -> Value {
    let [predicted, warnings] = ["POST /definitions?dry_run=true", "POST /definitions"]
        .map(|path| gateway.admin().ok(path, &json!({"parameters": shovels}))["warnings"].take());
    assert_eq!(predicted, warnings);
    warnings
}

#[test]
fn a_shovel_that_closes_a_cycle_is_reported() {
    let gateway = Gateway::start();
    let shovels = [shovel("r", "a", "b", "never"), shovel("back", "b", "a", "never")];
    let warning =
        "shovel 'back' in vhost '/': skipped: the route forms a cycle: queue:b -> queue:a -> queue:b";
    assert_eq!(import(&gateway, &shovels), json!([warning]));
    assert_eq!(import(&gateway, &shovels[1..]), json!([warning]));
}

#[test]
fn predeclared_settings_are_reported_unless_they_are_false() {
    let gateway = Gateway::start();
    for key in ["src-predeclared", "dest-predeclared"] {
        let mut entry = shovel("r", "a", "b", "never");
        entry["value"][key] = false.into();
        assert_eq!(import(&gateway, std::slice::from_ref(&entry)), json!([]));
        entry["value"][key] = true.into();
        let warning = format!("shovel 'r' in vhost '/': {key} is not enforced");
        assert_eq!(import(&gateway, &[entry]), json!([warning]));
    }
}

#[test]
fn a_shovel_starts_after_the_bindings_of_every_vhost_exist() {
    let gateway = Gateway::start();
    fill(connect(&gateway, "/"), "from", &numbered(3));
    let mut away = shovel("r", "from", "amq.fanout", "never");
    away["value"]["dest-uri"] = "amqp:///shop".into();
    // Creating these takes longer than a relay needs to connect.
    let queues = Vec::from_iter((0..1000).map(|n| json!({"vhost": "shop", "name": format!("q{n}")})));
    let binding =
        json!({"vhost": "shop", "source": "amq.fanout", "destination": "q0", "destination_type": "queue"});
    gateway.admin().post("/definitions", json!({"vhosts": [{"name": "/"}, {"name": "shop"}]}));
    let definitions = json!({"queues": queues, "bindings": [binding], "parameters": [away]});
    gateway.admin().ok("POST /definitions", &definitions);
    assert_eq!(wait_for(&gateway, "forwarded", 3)["skipped"], 0);
    assert_eq!(contents(connect(&gateway, "shop"), "q0").len(), 3);
}

#[test]
fn a_finished_shovel_can_be_repeated_and_reversed() {
    let gateway = Gateway::start();
    for count in [2, 0, 3] {
        if count > 0 {
            fill(connect(&gateway, "/"), "a", &numbered(count));
        }
        assert_eq!(import(&gateway, &[shovel("r", "a", "b", "queue-length")]), json!([]));
        assert_eq!(wait_for(&gateway, "state", "finished")["forwarded"], count);
    }
    assert_eq!(import(&gateway, &[shovel("back", "b", "a", "queue-length")]), json!([]));
    gateway.admin().wait_for_ready("a", 5);
}

#[test]
fn queue_length_leaves_later_messages_in_the_source() {
    let gateway = Gateway::start();
    declare_full(&gateway);
    fill(connect(&gateway, "/"), "from", &numbered(3));
    import(&gateway, &[shovel("r", "from", "to", "queue-length")]);
    wait_for_error(&gateway, REFUSED);
    fill(connect(&gateway, "/"), "from", &numbered(2));
    gateway.admin().delete("/policies/full");
    wait_for(&gateway, "state", "finished");
    assert_eq!(bodies(&gateway), ["0", "1", "2"]);
    gateway.admin().wait_for_ready("from", 2);
}

#[test]
fn a_full_target_drops_its_head_for_a_shovel() {
    let gateway = Gateway::start();
    gateway.admin().put("/policies/short", json!({"pattern": "^to$", "definition": {"max-length": 2}}));
    fill(connect(&gateway, "/"), "from", &numbered(5));
    import(&gateway, &[shovel("r", "from", "to", "never")]);
    wait_for(&gateway, "forwarded", 5);
    assert_eq!(bodies(&gateway), ["3", "4"]);
}

#[test]
fn retries_leave_no_copies_in_the_other_queues_of_a_local_exchange() {
    let gateway = Gateway::start();
    declare_full(&gateway);
    gateway.admin().post("/queues", json!({"name": "other"}));
    for queue in ["to", "other"] {
        gateway.admin().post("/bindings", json!({"exchange": "amq.fanout", "queue": queue, "key": ""}));
    }
    fill(connect(&gateway, "/"), "from", &numbered(2));
    import(&gateway, &[shovel("r", "from", "amq.fanout", "never")]);
    wait_for_error(&gateway, REFUSED);
    gateway.admin().delete("/policies/full");
    wait_for(&gateway, "forwarded", 2);
    assert_eq!(bodies(&gateway), ["0", "1"]);
    assert_eq!(gateway.admin().get("/queues/other")["ready"], 2);
}

#[test]
fn a_local_shovel_keeps_the_routing_key() {
    let gateway = Gateway::start();
    fill(connect(&gateway, "/"), "from", &numbered(1));
    let mut local = shovel("r", "from", "to", "never");
    for key in ["src-protocol", "dest-protocol"] {
        local["value"][key] = "local".into();
    }
    assert_eq!(import(&gateway, &[local]), json!([]));
    wait_for(&gateway, "forwarded", 1);
    let (delivery, _) = connect(&gateway, "/").get("to").expect("a message");
    assert_eq!(delivery.text_at(10), "from");
}

#[test]
fn a_shovel_does_not_gain_the_permissions_of_the_importer() {
    let gateway = Gateway::start();
    let mut confined = shovel("r", "secret", "mine", "never");
    confined["value"]["src-uri"] = "amqp://app:password@/%2F".into();
    let warnings = import(&gateway, &[confined]).to_string();
    assert!(
        warnings.contains("skipped: its src-uri names a user") && !warnings.contains("password"),
        "{warnings}"
    );
}

#[test]
fn a_shovel_whose_url_leads_back_through_a_binding_is_blocked() {
    for (end, key, is_cycle) in
        [("dest-uri", None, true), ("src-uri", Some("in"), true), ("dest-uri", Some("out"), false)]
    {
        let gateway = Gateway::start();
        let queues = ["in", "out"].map(|name| json!({"vhost": "/", "name": name}));
        let bindings = ["in", "out"].map(|name| {
            json!({"vhost": "/", "source": "amq.direct", "destination": name, "destination_type": "queue", "routing_key": name})
        });
        gateway.admin().post("/definitions", json!({"queues": queues, "bindings": bindings}));
        publish(connect(&gateway, "/"), "amq.direct", "in", &numbered(3));
        let mut bridge = shovel("r", "in", "amq.direct", "never");
        bridge["value"][end] = url(&gateway).into();
        if let Some(key) = key {
            bridge["value"]["dest-exchange-key"] = key.into();
        }
        assert_eq!(import(&gateway, &[bridge]), json!([]));
        if is_cycle {
            wait_for_error(&gateway, "its target exchange routes to its source queue");
            assert_eq!(gateway.admin().get("/routes")["routes"][0]["forwarded"], 0);
            gateway.admin().delete("/routes/r");
        }
        let holder = if is_cycle { "in" } else { "out" };
        gateway.admin().wait_for_ready(holder, 3);
        assert_eq!(contents(connect(&gateway, "/"), holder), numbered(3));
    }
}

#[test]
fn shovels_that_form_a_cycle_through_a_url_of_this_server_are_blocked() {
    for back in [None, Some(shovel("back", "b", "a", "never"))] {
        let gateway = Gateway::start();
        fill(connect(&gateway, "/"), "a", &numbered(3));
        let mut looping = shovel("r", "a", if back.is_some() { "b" } else { "a" }, "never");
        looping["value"]["dest-uri"] = url(&gateway).into();
        let shovels = Vec::from_iter(std::iter::once(looping).chain(back));
        assert_eq!(import(&gateway, &shovels), json!([]));
        let routes = wait_until("a blocked relay", || {
            Some(gateway.admin().get("/routes")).filter(|routes| routes.to_string().contains("forms a cycle"))
        });
        let routes = routes["routes"].as_array().expect("a list");
        assert!(routes.iter().any(|route| route["state"] == "blocked" && route["forwarded"] == 0));
    }
}

#[test]
fn queues_that_routes_create_have_the_default_type_unless_that_is_a_stream() {
    let routes = "[[routes]]\nfrom = 'topic:t'\nto = 'queue:configured'\n";
    for (default_type, expected) in [("quorum", "quorum"), ("stream", "classic")] {
        let gateway = Gateway::start();
        let vhosts =
            ["/", "shop"].map(|name| json!({"name": name, "metadata": {"default_queue_type": default_type}}));
        let mut away = shovel("r", "from", "away", "never");
        away["value"]["dest-uri"] = "amqp:///shop".into();
        let parameters = [shovel("near", "a", "b", "never"), away];
        gateway.admin().post("/definitions", json!({"vhosts": vhosts, "parameters": parameters}));
        publish(connect(&gateway, "/"), "", "from", &numbered(1));
        wait_for(&gateway, "forwarded", 1);
        let gateway = gateway.kill_and_restart_with(Options::default().config(routes));
        let exported = gateway.admin().get("/definitions");
        let queues = exported["queues"].as_array().expect("a list");
        assert_eq!(queues.len(), 5);
        for queue in queues {
            assert_eq!(queue["arguments"]["x-queue-type"], expected, "{queue}");
        }
    }
}

#[test]
fn relay_connections_have_distinct_names() {
    let gateway =
        Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    import(&gateway, &[shovel("r", "a", "b", "never"), shovel("other", "c", "d", "never")]);
    let address = gateway.address("amqp-http");
    let login = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")];
    let rows = wait_until("two relay connections", || {
        let reply = harness::http::Client::new(&address).headers(&login).fetch("/api/connections").json();
        reply.as_array().filter(|rows| rows.len() >= 2).cloned()
    });
    for row in &rows {
        assert_eq!(rows.iter().filter(|other| other["name"] == row["name"]).count(), 1, "{row}");
    }
}

#[test]
fn a_shovel_that_reads_from_a_host_is_copied_only_at_the_cutover() {
    let upstream = Gateway::start();
    let gateway = Gateway::start();
    let mut shovels = ["local", "pull", "listed", "push"].map(|name| shovel(name, name, "q", "never"));
    shovels[0]["value"]["src-uri"] = "amqp://?heartbeat=5".into();
    shovels[1]["value"]["src-uri"] = url(&upstream).into();
    shovels[2]["value"]["src-uri"] = json!([url(&upstream)]);
    shovels[3]["value"]["dest-uri"] = url(&upstream).into();
    let rabbit = Receiver::with(move |request| {
        let body =
            if request.path == "/api/definitions" { json!({"parameters": shovels}) } else { json!([]) };
        Reaction::Respond(200, String::new(), body.to_string().into_bytes())
    });
    let from = format!("http://guest:guest@{}", rabbit.address());
    let to = gateway.address("http");
    for (flags, expected, advice) in [
        (&[][..], &["local", "push"][..], "imported only after"),
        (
            &["--move-messages", "--broker-url", &url(&upstream)],
            &["listed", "local", "pull", "push"],
            "it runs in both",
        ),
    ] {
        let args = [&["import", "rabbitmq", "--from", &from, "--url", &to], flags].concat();
        let (code, _, error) = run(&args, &[], gateway.home());
        assert_eq!(code, Some(0), "{error}");
        assert!(
            error.lines().any(|line| line.contains("shovel \"pull\"") && line.contains(advice)),
            "{error}"
        );
        assert!(error.contains("shovel \"push\"") && !error.contains("shovel \"local\""), "{error}");
        let routes = gateway.admin().get("/routes")["routes"].take();
        let mut names = Vec::from_iter(
            routes.as_array().expect("a list").iter().filter_map(|route| route["name"].as_str()),
        );
        names.sort_unstable();
        assert_eq!(names, expected);
    }
}

#[test]
fn a_shovel_from_a_host_does_not_start_while_the_move_refuses_a_queue() {
    let upstream = Gateway::start();
    let gateway = Gateway::start();
    let short = json!({"vhost": "a/b", "name": "out", "arguments": {"x-message-ttl": 1}});
    gateway.admin().post("/definitions", json!({"vhosts": [{"name": "a/b"}], "queues": [short]}));
    let mut shovels = [("due", "out"), ("refused", "out")].map(|(from, to)| shovel(from, from, to, "never"));
    for shovel in &mut shovels {
        shovel["value"]["dest-uri"] = "amqp:///a%2Fb".into();
    }
    shovels[1]["value"]["src-uri"] = url(&upstream).into();
    let queues = [json!({"vhost": "a/b", "name": "out", "arguments": {}, "messages": 0})];
    let rabbit = Receiver::with(move |request| {
        let body = match request.path.split('?').next().unwrap_or_default() {
            "/api/definitions" => json!({"queues": queues, "parameters": shovels}),
            "/api/definitions/%2F" => json!({"parameters": shovels}),
            "/api/queues" => json!(queues),
            _ => json!({}),
        };
        Reaction::Respond(200, String::new(), body.to_string().into_bytes())
    });
    let from = format!("http://guest:guest@{}", rabbit.address());
    let to = gateway.address("http");
    let broker = url(&upstream);
    let args =
        ["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--broker-url", &broker];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    let (_, _, error) = run(&[&args[..6], &["--vhost", "/", "--dry-run"]].concat(), &[], gateway.home());
    assert!(
        error.contains(r#""refused" in vhost "/": it delivers into framegate's copy of another vhost"#),
        "{error}"
    );
    let routes = gateway.admin().get("/routes").to_string();
    assert!(routes.contains("due") && !routes.contains("refused"), "{routes}");
}
