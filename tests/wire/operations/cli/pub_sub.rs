//! `framegate sub` and `pub` lose no message and print no password.

use std::process::{Command, Output, Stdio};

use harness::Gateway;
use harness::gateway::binary;
use harness::messagex::MessageX;
use serde_json::{Value, json};

fn command(gateway: &Gateway, args: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(args.split(' ')).env("FRAMEGATE_URL", gateway.address("http"));
    command
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a command that must succeed silently, and returns one member of each line that it prints.
fn output_fields(gateway: &Gateway, args: &str, member: &str) -> Vec<Value> {
    let output = command(gateway, args).output().expect("run command");
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""), "{args}");
    let lines = String::from_utf8(output.stdout).expect("UTF-8");
    lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("valid JSON")[member].take())
        .collect()
}

fn gateway_with_queue(messages: u32) -> Gateway {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    for n in 0..messages {
        client.publish("q", &json!(n));
    }
    gateway
}

#[test]
fn sub_consumes_the_requested_count_and_peek_consumes_nothing() {
    let gateway = gateway_with_queue(80);
    assert_eq!(output_fields(&gateway, "sub --queue q --count 1", "data"), [0]);
    assert_eq!(output_fields(&gateway, "sub --queue q --peek", "redelivered"), [false; 79]);
    assert_eq!(output_fields(&gateway, "sub --queue q --count 70", "data"), (1..71).collect::<Vec<_>>());
    assert_eq!(output_fields(&gateway, "sub --queue q --peek --count 2", "data"), ["71", "72"]);
    assert_eq!(output_fields(&gateway, "sub --queue q --peek", "held"), [false; 9]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_write_error_fails_the_command_and_acknowledges_nothing() {
    let gateway = gateway_with_queue(3);
    output_fields(&gateway, "pub t 1", "id");
    for args in ["sub --queue q", "sub --queue q --peek", "sub t --from earliest", "status", "queues"] {
        let full = std::fs::File::create("/dev/full").expect("open file");
        let output = command(&gateway, args).stdout(full).output().expect("run command");
        assert_eq!(output.status.code(), Some(1), "{args}");
        assert!(stderr(&output).contains("cannot write to standard output"), "{output:?}");
    }
    assert_eq!(output_fields(&gateway, "sub --queue q --peek", "held"), [false; 3]);
}

#[test]
fn closed_output_ends_sub_and_acknowledges_nothing() {
    let gateway = gateway_with_queue(3);
    let (writer, _reader) = std::os::unix::net::UnixStream::pair().expect("sockets");
    writer.shutdown(std::net::Shutdown::Write).expect("connection should close cleanly");
    let output = command(&gateway, "sub --queue q").stdout(std::os::fd::OwnedFd::from(writer)).output();
    assert_eq!(output.expect("run command").status.code(), Some(0));
    assert_eq!(output_fields(&gateway, "sub --queue q --peek", "held"), [false; 3]);
}

#[test]
fn pub_warns_about_piped_input_that_it_does_not_read() {
    let gateway = Gateway::start();
    let output = command(&gateway, "pub t").stdin(Stdio::piped()).output().expect("run command");
    assert!(output.status.success() && stderr(&output).contains("pass `-`"), "{output:?}");
    assert_eq!(output_fields(&gateway, "pub t", "duplicate"), [false]);
}

#[test]
fn sub_starts_at_an_offset_or_a_time_and_refuses_a_misspelt_position() {
    let gateway = Gateway::start();
    let offsets: Vec<_> =
        (0..3).flat_map(|n| output_fields(&gateway, &format!("pub t {n}"), "offset")).collect();
    assert_eq!(
        output_fields(&gateway, &format!("sub t --count 2 --from offset:{}", offsets[1]), "data"),
        [1, 2]
    );
    assert_eq!(output_fields(&gateway, "sub t --count 1 --from 2001-01-01T00:00:00+01:00", "data"), [0]);
    for position in ["lastest", "offset:x", "2001-01-01"] {
        let output = command(&gateway, &format!("sub t --from {position}")).output().expect("run command");
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains(position), "{output:?}");
    }
}

#[test]
fn errors_mask_the_password_of_the_url() {
    let gateway = Gateway::start();
    for args in ["status", "pub t 1", "sub t", "sub --queue q"] {
        let args = format!("{args} --url http://ann:hunter2@{}/missing", gateway.address("http"));
        let error = stderr(&command(&gateway, &args).output().expect("run command"));
        assert!(error.contains("ann:***@") && !error.contains("hunter2"), "{error}");
    }
}
