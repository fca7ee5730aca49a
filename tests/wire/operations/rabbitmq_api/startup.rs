//! Definitions that are imported at startup.

use std::fs;
use std::path::Path;

use harness::gateway::run;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{CONFIG, Server, column};

fn write(directory: &Path, name: &str, content: &Value) {
    fs::write(directory.join(name), content.to_string()).expect("a file");
}

fn options(path: &Path, config: &str) -> Options {
    let args = vec!["--definitions".to_owned(), path.display().to_string()];
    Options { args, ..Options::default().config(CONFIG).config(config) }
}

fn administrator() -> Value {
    let permissions = ["/", "billing", "shop"].map(
        |vhost| json!({"user": "guest", "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}),
    );
    json!({
        "users": [{"name": "guest", "password": "guest", "tags": "administrator"}],
        "vhosts": [{"name": "shop"}],
        "permissions": permissions,
    })
}

#[test]
fn the_files_of_a_directory_refer_to_each_other_and_a_restart_keeps_messages() {
    let directory = tempfile::tempdir().expect("a directory");
    let binding =
        json!({"vhost": "shop", "source": "amq.fanout", "destination": "q", "destination_type": "queue"});
    write(directory.path(), "1.json", &json!({"bindings": [binding]}));
    let queues = ["billing", "shop"]
        .map(|vhost| json!({"vhost": vhost, "name": "q", "arguments": {"x-queue-type": "quorum"}}));
    write(directory.path(), "2.json", &json!({"rabbit_version": "4.2.5", "queues": queues}));
    write(directory.path(), "3.json", &administrator());
    fs::write(directory.path().join(".2.json.swp"), "not JSON").expect("a file");
    fs::create_dir(directory.path().join("old")).expect("a directory");

    let server = Server(Gateway::start_with(options(directory.path(), "")));
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "vhost"),
        ["billing", "shop"]
    );
    let message = json!({"routing_key": "", "payload": "x", "properties": {"delivery_mode": 2}});
    assert_eq!(
        server.0.rabbitmq().expect(200, "POST /exchanges/shop/amq.fanout/publish", &message)["routed"],
        true
    );
    server.0.rabbitmq().expect(204, "DELETE /queues/billing/q", &Value::Null);

    let server = Server(server.0.kill_and_restart());
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "messages"), [0, 1]);
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "delivery_limit"),
        [20, 20],
        "the default of RabbitMQ 4"
    );
}

#[test]
fn configured_routes_create_only_the_queues_that_the_files_do_not_define() {
    let directory = tempfile::tempdir().expect("a directory");
    let queues = ["a", "b"].map(|name| json!({"vhost": "/", "name": name, "arguments": {"x-max-length": 9}}));
    write(directory.path(), "d.json", &json!({"queues": queues}));
    let routes = "routes = [{ from = 'queue:a', to = 'queue:b' }, { from = 'queue:b', to = 'queue:c' }]\n";
    let server = Server(Gateway::start_with(options(directory.path(), routes)));
    let limits = ["a", "b", "c"]
        .map(|name| server.0.rabbitmq().expect(200, &format!("GET /queues/%2F/{name}"), &Value::Null)["arguments"]["x-max-length"].as_u64());
    assert_eq!(limits, [Some(9), Some(9), None]);
    let message = json!({"routing_key": "a", "payload": "x", "properties": {}});
    server.0.rabbitmq().expect(200, "POST /exchanges/%2F/amq.default/publish", &message);
    harness::wait_until("the routes", || {
        (server.0.rabbitmq().expect(200, "GET /queues/%2F/c", &Value::Null)["messages"] == 1).then_some(())
    });
}

#[test]
fn unchanged_files_can_be_skipped() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut definitions = json!({"queues": [{"vhost": "/", "name": "q"}]});
    write(directory.path(), "d.json", &definitions);
    let options = options(&directory.path().join("d.json"), "definitions.skip_if_unchanged = true\n");
    let server = Server(Gateway::start_with(options));
    server.0.rabbitmq().expect(204, "DELETE /queues/%2F/q", &Value::Null);
    let server = Server(server.0.kill_and_restart());
    assert_eq!(server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), json!([]));

    definitions["queues"][0]["name"] = "changed".into();
    write(directory.path(), "d.json", &definitions);
    let server = Server(server.0.kill_and_restart());
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "name"), ["changed"]);
}

#[test]
fn a_bad_file_stops_the_start_names_the_entry_and_changes_nothing() {
    let mut gateway = Server::start().0;
    gateway.kill();
    let home = gateway.home();
    let files = gateway.home().join("definitions");
    fs::create_dir(&files).expect("a directory");
    write(&files, "a.json", &administrator());
    write(&files, "b.json", &json!({"queues": [{"vhost": "billing", "name": "good"}]}));
    let start = |path: &str| {
        let mut args = ["--config", "framegate.toml", "--data-dir", "data", "--definitions", path]
            .map(str::to_owned)
            .to_vec();
        for listener in gateway.listeners().keys() {
            args.extend(["--listen".to_owned(), format!("{listener}=127.0.0.1:0")]);
        }
        let (code, _, error) = run(&Vec::from_iter(args.iter().map(String::as_str)), &[], home);
        assert_eq!(code, Some(2), "{error}");
        error
    };
    for (content, expected) in [
        (
            r#"{"queues": [{"vhost": "/", "name": "q", "arguments": {"x-max-length": "many"}}]}"#,
            "c.json: queues[0]: queue 'q' in vhost '/'",
        ),
        (r#"{"exchanges": [{"vhost": "nowhere", "name": "e"}]}"#, "c.json: exchanges[0]: vhost 'nowhere'"),
        (r#"{"users": [{"name": "ann"}, 7]}"#, "c.json: users[1]: expected an object"),
        (r#"{"policies": {}}"#, "c.json: invalid policies"),
        ("{\n\"queues\": [", "c.json: invalid JSON: EOF while parsing a list at line 2"),
    ] {
        fs::write(files.join("c.json"), content).expect("a file");
        let error = start("definitions");
        assert!(error.contains(expected), "{expected}: {error}");
    }
    assert!(start("missing.json").contains("cannot read the definitions in missing.json"));

    let server = Server(gateway.kill_and_restart());
    assert_eq!(
        [
            server.0.rabbitmq().expect(200, "GET /queues", &Value::Null),
            server.0.rabbitmq().expect(200, "GET /users", &Value::Null)
        ],
        [json!([]), json!([])]
    );
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /vhosts", &Value::Null), "name"),
        ["/", "billing"]
    );
}
