//! Every released command, flag and client environment variable still works.

use std::fs;

use harness::Gateway;
use harness::gateway::run;
use serde_json::{Value, json};

use super::client::Client;
use super::data;
use super::recordings::{LATEST, assert_interface_kept, interface};

#[test]
fn released_command_lines_still_work() {
    let gateway = Gateway::start_with(LATEST.options());
    data::unpack(LATEST, &gateway.home().join("released"));
    let mut client = Client::connect(&gateway);
    client.call("http", "POST /v1/topics/archive/events", &json!({}));
    client.call("http", "GET /v1/topics/archive/events?group=billing&from=earliest", &Value::Null);
    for queue in ["work", "backlog"] {
        client.call("messagex", "QUEUE_DECLARE", &json!({"name": queue, "durable": true}));
        client.call(
            "messagex",
            "PUBLISH",
            &json!({"queueName": queue, "body": "queued", "persistent": true}),
        );
    }
    // Without anonymous access the commands succeed only if they send the token.
    let gateway =
        gateway.kill_and_restart_with(LATEST.options().env("FRAMEGATE_AUTH__ALLOW_ANONYMOUS", "false"));
    let url = format!("http://{}", gateway.address("http"));
    let mut differences = Vec::new();
    for line in &interface("commands.txt") {
        if let Some((file, text)) = line.split_once(" <= ") {
            fs::write(gateway.home().join(file), text.replace("\\n", "\n")).expect(file);
            continue;
        }
        let (command, expected) = line.split_once(" => ").expect("a command and its result");
        let (expected_code, text) = expected.split_once(' ').unwrap_or((expected, ""));
        let command = command.replace("URL", &url);
        let (variables, args): (Vec<_>, Vec<_>) =
            command.split(' ').partition(|word| word.starts_with("FRAMEGATE_"));
        let token = if args.contains(&"--token") { "overridden" } else { "compat" };
        let mut env = vec![("FRAMEGATE_URL", url.as_str())];
        // A token would override the user.
        if !command.contains("FRAMEGATE_USER=") {
            env.push(("FRAMEGATE_TOKEN", token));
        }
        env.extend(variables.iter().map(|word| word.split_once('=').expect("NAME=VALUE")));
        let (code, stdout, stderr) = run(&args, &env, gateway.home());
        let output = stdout + &stderr;
        if code != expected_code.parse().ok() || !output.contains(text) {
            differences.push(format!("{line}: got {code:?} {output}"));
        }
    }
    assert_interface_kept("commands.txt", &differences);
}

#[test]
fn help_lists_every_released_flag() {
    let home = tempfile::tempdir().expect("temporary directory");
    let mut differences = Vec::new();
    for line in interface("flags.txt") {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with('-'));
        let (_, help, stderr) = run(&[&command[..], &["-h"]].concat(), &[], home.path());
        // Only the first column counts, because a description may name another flag.
        let entries = help.lines().filter_map(|line| line.trim_start().split("  ").next());
        let listed: Vec<_> = entries
            .filter(|entry| entry.starts_with('-'))
            .flat_map(|entry| entry.split([' ', ',']))
            .collect();
        let missing: Vec<_> = flags.iter().filter(|flag| !listed.contains(flag)).collect();
        if !missing.is_empty() || !stderr.is_empty() {
            differences.push(format!("framegate {}: missing {missing:?} {stderr}", command.join(" ")));
        }
    }
    assert_interface_kept("flags.txt", &differences);
}
