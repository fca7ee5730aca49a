//! Declaring, binding and deleting; policies, definitions and the status.

use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::{Cli, column};

#[test]
fn declared_objects_route_messages_until_they_are_unbound() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let queue = cli.json("declare queue q --message-ttl 7d --max-bytes 1GB --overflow Reject-Publish");
    assert_eq!(
        ["durable", "message_ttl_ms", "bytes_max", "overflow"].map(|member| queue[member].clone()),
        [json!(true), json!(604_800_000), json!(1_000_000_000), json!("reject-publish")]
    );
    assert_eq!(cli.json("declare exchange x --kind HEADERS --transient")["durable"], false);
    cli.ok("bind x q --arg region=eu");
    cli.prints("bindings --exchange x", r#"x q - - {"region":"eu"}"#);
    cli.ok("pub --exchange x key hello --header region=eu");
    cli.prints("queues", "q 1");

    cli.fails("declare queue q", 1, "409");
    cli.fails("declare queue r --message-ttl 60", 2, "expected a unit");
    cli.fails("unbind x q", 1, "there is no binding");
    cli.fails("delete queue q --if-empty", 1, "409");
    cli.ok("unbind x q --arg region=eu");
    assert_eq!(cli.json("bindings --exchange x")["bindings"], json!([]));
    cli.prints("delete queue q", r#"deleted queue "q" with 1 message"#);
    cli.ok("delete exchange x");
    for kind in ["queue", "exchange", "topic"] {
        cli.fails(&format!("delete {kind} missing"), 1, "missing");
    }
}

#[test]
fn retention_and_policies_change_existing_objects() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare topic t --max-age 1h --max-bytes 1MiB");
    let topic = cli.json("retention t --max-age 2D");
    assert_eq!([&topic["age_ms_max"], &topic["bytes_max"]], [172_800_000, 1 << 20]);
    cli.fails("retention t", 2, "--max-age");
    cli.fails("retention t --reset --max-age 1d", 2, "--reset");
    cli.ok("declare topic plain");
    let [reset, plain] = [cli.json("retention t --reset"), cli.json("topics show plain")];
    assert_eq!([&reset["age_ms_max"], &reset["bytes_max"]], [&plain["age_ms_max"], &plain["bytes_max"]]);
    cli.fails("declare topic sensors.#", 1, "protocols.mqtt.history_topics");

    cli.ok("declare queue q");
    cli.ok("policies set cap ^q$ max-length=1 message-ttl=1d dead-letter-routing-key=7 --apply-to Queues");
    let definition = json!({"max-length": 1, "message-ttl": 86_400_000, "dead-letter-routing-key": "7"});
    assert_eq!(column(&cli.json("policies")["policies"], "definition"), [definition]);
    cli.prints("policies", "cap ^q$ queues 0");
    cli.ok("pub --queue q first");
    cli.ok("pub --queue q second");
    assert_eq!(column(&cli.json("peek q")["messages"], "data"), ["second"]);
    cli.fails("policies delete cap --operator", 1, "cap");
    cli.ok("policies delete cap");
    assert_eq!(cli.json("policies")["policies"], json!([]));
}

#[test]
fn the_vhost_option_applies_to_every_request() {
    let gateway = Gateway::start_with(Options::default().config("vhosts = [\"/\", \"a b\"]\n"));
    let cli = Cli::new(&gateway);
    let tenant = cli.env("FRAMEGATE_VHOST", "a b");
    tenant.ok("declare queue q");
    tenant.ok("pub --queue q 1");
    tenant.ok("pub t 2");
    tenant.ok("declare --vhost / queue other");
    cli.prints("queues --all-vhosts", "a b q 1");
    assert_eq!(column(&cli.json("queues")["queues"], "name"), ["other"]);
    assert_eq!(cli.json("topics")["topics"], json!([]));
    assert_eq!(tenant.json("sub t --from EARLIEST --count 1")["data"], 2);
    assert_eq!(tenant.json("sub --queue q --count 1")["data"], 1);
    assert_eq!(tenant.json("status")["totals"]["unacked"], 0);

    tenant.prints("limits --max-queues 1", "maximum queues 1");
    tenant.prints("limits --max-connections 5", "maximum queues 1");
    tenant.fails("declare queue second", 1, "limit");
    tenant.prints("limits --max-queues none", "maximum connections 5");
    tenant.ok("declare queue second");
}

#[test]
fn exported_definitions_import_into_another_server() {
    let source = Gateway::start();
    let target = Gateway::start();
    let from = Cli::new(&source);
    let to = Cli::new(&target);
    from.ok("declare queue q --max-length 3");
    from.ok("bind amq.topic q orders.#");
    let file = source.home().join("definitions.json").display().to_string();
    from.ok(&format!("definitions export {file}"));
    let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&file).expect("the export"));
    assert_eq!(mode & 0o077, 0, "the file may hold password hashes");

    to.prints(&format!("import rabbitmq {file} --dry-run"), "queues 1");
    assert_eq!(to.json("queues")["queues"], json!([]));
    to.fails(&format!("import rabbitmq {file} --data-dir d"), 2, "running server");
    to.fails(&format!("import bunqueue {file} --dry-run"), 2, "only to `import rabbitmq`");
    to.stdin("{\n\"queues\": [,").fails("definitions import -", 2, "line 2");
    let saved_on_windows = format!("\u{feff}{}", from.ok("definitions export").replace('\n', "\r\n"));
    to.stdin(saved_on_windows).ok("definitions import -");
    assert_eq!(column(&to.json("queues")["queues"], "length_max"), [3]);
    to.prints("bindings --exchange amq.topic", "amq.topic q - orders.#");
    to.prints(&format!("definitions import {file}"), "no differences");

    let topic =
        |age| json!({"framegate_topics": [{"vhost": "/", "name": "t", "age_ms_max": age}]}).to_string();
    to.stdin(topic(1)).prints("definitions import -", r#"create topic "t" in vhost "/""#);
    to.stdin(topic(2)).prints("definitions import - --dry-run", "age_ms_max: 1 -> 2");
    let longer = from.ok("definitions export").replace(r#""x-max-length": 3"#, r#""x-max-length": 9"#);
    to.stdin(longer).fails("definitions import -", 1, "cannot change x-max-length from 3 to 9");

    source.admin().put("/users/ann", json!({"password": "example", "tags": ["administrator"]}));
    let from = from.login("ann", "example");
    let (_, public, warnings) = from.run("definitions export");
    assert!(!public.contains("argon2") && warnings.contains("--secrets"), "{public}{warnings}");
    to.stdin(public).fails("definitions import -", 1, "--secrets");
    to.stdin(from.ok("definitions export --secrets")).prints("definitions import -", r#"create user "ann""#);
    to.login("ann", "example").ok("users");
}

#[test]
fn an_export_names_the_bindings_that_rabbitmq_cannot_import() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let arguments = json!({"void": null, "list": [1], "table": {"a": 1}, "bytes": "Not UTF-8, base64 is: /w==", "text": "a"});
    let binding = json!({"vhost": "/", "source": "amq.headers", "destination": "q", "destination_type": "queue", "routing_key": "", "arguments": arguments});
    let file = json!({"queues": [{"vhost": "/", "name": "q"}], "bindings": [binding]});
    cli.stdin(file.to_string()).ok("definitions import -");

    let (code, _, warnings) = cli.run("definitions export");
    assert_eq!(code, Some(0), "{warnings}");
    assert!(warnings.contains(r#""q" to "amq.headers" in vhost "/": the argument "void" is"#), "{warnings}");
    for name in ["list", "table", "bytes"] {
        assert!(warnings.contains(&format!("{name:?} will not match")), "{warnings}");
    }
    assert!(!warnings.contains(r#""text""#), "{warnings}");
}

#[test]
fn an_invalid_definition_is_not_reported_as_missing() {
    let gateway = Gateway::start();
    let binding = |source: &str, queue: &str| json!({"vhost": "/", "source": source, "destination": queue, "destination_type": "queue", "routing_key": "k"});
    let long_name = "v".repeat(300);
    let file = json!({
        "vhosts": [{"name": long_name}],
        "exchanges": [{"vhost": "/", "name": "x", "type": "round"}],
        "queues": [
            {"vhost": "/", "name": "bad", "arguments": {"x-max-length": "many"}},
            {"vhost": "/", "name": "good"},
            {"vhost": long_name, "name": "q"},
        ],
        "bindings": [binding("amq.topic", "bad"), binding("x", "good"), binding("amq.topic", "absent")],
    });
    let (code, _, errors) = Cli::new(&gateway).stdin(file.to_string()).run("definitions import -");
    assert_eq!(code, Some(1), "{errors}");
    for expected in ["x-max-length", "round", "queue 'absent' does not exist"] {
        assert!(errors.contains(expected), "{expected}: {errors}");
    }
    assert_eq!(errors.matches("does not define it").count(), 1, "{errors}");
}

#[test]
fn list_works_under_every_noun() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    for line in ["declare queue q", "declare queue list", "bind amq.topic q k", "pub t 1", "jobs add mail 1"]
    {
        cli.ok(line);
    }
    for (noun, row) in [
        ("queues", "q 0"),
        ("topics", "t 1"),
        ("exchanges", "amq.topic topic"),
        ("bindings", "amq.topic q"),
        ("jobs", "mail 1"),
        ("nodes", "name version"),
        ("limits", "maximum queues"),
    ] {
        cli.prints(&format!("{noun} list"), row);
    }
    let others = "connections consumers sessions groups routes policies users tokens vhosts permissions topic-permissions";
    for noun in others.split(' ') {
        assert_eq!(cli.ok(&format!("{noun} list")), cli.ok(noun), "{noun}");
    }
    assert_eq!(column(&cli.json("queues --unused list q")["queues"], "name"), ["q"]);
    assert_eq!(column(&cli.json("queues list list")["queues"], "name"), ["list"]);
    cli.fails("queues --unused delete q", 2, "applies only to `list`");
    cli.fails("topics ls", 0, "\"ls\" is taken as a name");
    cli.fails("nodes lst", 2, "lst");
    cli.fails("jobs list --state failed", 2, "<QUEUE>");
}

#[test]
fn status_fails_during_an_alarm_and_health_does_not() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    wait_until("the first disk check", || cli.json("status")["nodes"][0]["disk_free_bytes"].as_u64());
    for line in ["alarms 0", "uptime", "disk free"] {
        cli.prints("status", line);
    }
    assert_eq!(column(&cli.json("nodes")["nodes"], "shards"), [json!([0])]);

    let small_disk = Options::default().env("FRAMEGATE_FAULTS", &format!("quota={}", 512 << 20));
    let gateway = Gateway::start_with(small_disk.config("limits.disk_free_min_bytes = \"1GiB\"\n"));
    let cli = Cli::new(&gateway);
    let (_, stdout, stderr) =
        wait_until("the alarm", || Some(cli.run("status")).filter(|run| run.0 == Some(1)));
    assert!(stdout.contains("alarm disk_low") && stderr.contains("1 alarm"), "{stdout}{stderr}");
    let (code, stdout, _) = cli.run("status --json");
    assert!(code == Some(1) && stdout.contains(r#""kind":"disk_low""#), "{stdout}");
    cli.prints("health", "ready");
    cli.prints("problems", "detail the alarm disk_low is raised");
}

#[test]
fn problems_lists_the_memory_alarm_while_it_blocks_publishers() {
    let config = "[limits]\nindex_bytes_max = 131072\nlook_every_ms = 10\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let cli = Cli::new(&gateway);
    let details = || column(&cli.json("problems --reason publishers_blocked")["problems"], "detail");
    gateway.admin().post("/queues", json!({"name": "q"}));
    assert!(details().is_empty());
    let event = |id: u32| json!({"specversion": "1.0", "id": id.to_string(), "source": "/", "type": "t"});
    let mut ids = 0..;
    wait_until("the alarm", || {
        let batch = ids.by_ref().take(500).map(event).collect();
        (gateway.http().post_event("/v1/queues/q/events", &batch).status == 503).then_some(())
    });
    wait_until("the problem", || (details() == ["the alarm memory is raised"]).then_some(()));
    gateway.admin().delete("/queues/q");
    wait_until("its end", || details().is_empty().then_some(()));
}

#[test]
fn nouns_add_show_and_delete_their_objects() {
    let config = "auth.allow_anonymous = true";
    let gateway = Gateway::start_with(harness::Options::default().config(config));
    let cli = Cli::new(&gateway);
    for (noun, arguments, field) in [
        ("queues", "n --max-length 5", "maximum length 5"),
        ("queues", "n --message-ttl 1500ms", "message TTL 1500ms"),
        ("topics", "n --max-age 7d", "maximum age 7d"),
        ("exchanges", "n --kind fanout", "kind fanout"),
        ("policies", "n ^a$ max-length=1", "pattern ^a$"),
        ("routes", "topic:t queue:q --name n", "to queue:q"),
        ("jobs", "mail 1 --id n", "queue mail"),
        ("vhosts", "n --description shop", "description shop"),
        ("users", "n --no-password --tag monitoring", "tags monitoring"),
        ("tokens", "n --tag monitoring", "tags monitoring"),
    ] {
        cli.ok(&format!("{noun} add {arguments}"));
        cli.prints(&format!("{noun} show n"), field);
        cli.ok(&format!("{noun} delete n"));
        cli.fails(&format!("{noun} show n"), 1, "not");
    }
    // The server's own tasks have connected by now.
    cli.prints("status", "connections 0");
    assert_eq!(cli.json("connections")["total"], 0);
    assert_ne!(cli.json("connections list --internal")["total"], 0);
    cli.ok("bindings add amq.direct q key");
    cli.prints("bindings --queue q list --exchange amq.direct", "amq.direct q - key");
    cli.ok("bindings delete amq.direct q key");
    cli.prints("queues show q", "overflow drop-head");
    cli.ok("policies add full ^q$ overflow=reject-publish");
    let shown = cli.ok("queues show q");
    assert!(shown.contains("reject-publish") && !shown.contains("drop-head"), "{shown}");
    cli.prints("limits show", "maximum queues none");
    let nodes = cli.json("nodes");
    cli.prints(&format!("nodes show {}", nodes["nodes"][0]["name"].as_str().expect("a name")), "role owner");

    cli.ok("pub orders 1");
    let pulled = gateway.http().fetch("/v1/topics/orders/events?group=g&wait=0");
    assert_eq!(pulled.status, 200);
    cli.prints("groups show orders g", "group g");
    gateway.http().get("/v1/topics/tenants.%23/events?group=g");
    cli.ok("pub tenants.a 1");
    cli.prints("groups list tenants.#", "tenants.# g 0 1");
    cli.prints("groups show tenants.# g", "topic tenants.#");
    assert!(cli.ok("sub tenants.# --group g --count 1").contains(r#""framegatetopic":"tenants.a""#));
    cli.ok("groups delete tenants.# g");
    assert_eq!(column(&cli.json("groups")["groups"], "topic"), ["orders"]);
    for line in ["peek orders", "purge orders", "queues show orders", "sub --queue orders"] {
        cli.fails(line, 1, "a topic has that name");
    }
    assert!(!cli.run("peek missing").2.contains("topic"));
}
