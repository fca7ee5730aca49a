//! Every command, flag and client environment variable of 0.1.0 still works.

use harness::Gateway;
use harness::gateway::run;
use serde_json::json;

use super::client::Client;
use super::{assert_compatible, data, options, recording};

#[test]
fn released_command_lines_still_work() {
    let gateway = Gateway::start_with(options());
    data::unpack(&gateway.home().join("released"));
    let mut client = Client::connect(&gateway);
    client.call("http", "POST /v1/topics/archive/events", &json!({}));
    for queue in ["work", "backlog"] {
        client.call("messagex", "QUEUE_DECLARE", &json!({"name": queue, "durable": true}));
        client.call(
            "messagex",
            "PUBLISH",
            &json!({"queueName": queue, "body": "queued", "persistent": true}),
        );
    }
    // Without anonymous access the commands succeed only if they send the token.
    let gateway = gateway.kill_and_restart_with(options().env("FRAMEGATE_AUTH__ALLOW_ANONYMOUS", "false"));
    let url = format!("http://{}", gateway.address("http"));
    let mut differences = Vec::new();
    for line in recording("commands.txt").lines().filter(|line| !line.starts_with('#')) {
        let (command, expected) = line.split_once(" => ").expect("a command and its result");
        let (expected_code, text) = expected.split_once(' ').unwrap_or((expected, ""));
        let command = command.replace("URL", &url);
        let args: Vec<_> = command.split(' ').collect();
        let token = if args.contains(&"--token") { "overridden" } else { "compat" };
        let env = [("FRAMEGATE_URL", url.as_str()), ("FRAMEGATE_TOKEN", token)];
        let (code, stdout, stderr) = run(&args, &env, gateway.home());
        let output = stdout + &stderr;
        if code != expected_code.parse().ok() || !output.contains(text) {
            differences.push(format!("{line}: got {code:?} {output}"));
        }
    }
    assert_compatible(&differences);
}
