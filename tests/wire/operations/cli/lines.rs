//! `framegate pub --lines` sends waiting lines together, with the same result as one at a time.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use harness::gateway::binary;
use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{Cli, column};

fn numbers(count: u32) -> String {
    (1..=count).map(|number| format!("{number}\n")).collect()
}

fn parse_lines(output: &str) -> Value {
    output.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")).collect()
}

fn stored(cli: &Cli, topic: &str) -> Value {
    parse_lines(&cli.ok(&format!("sub {topic} --from earliest --no-follow")))
}

fn values(count: u32) -> Vec<Value> {
    (1..=count).map(Value::from).collect()
}

#[test]
fn waiting_lines_share_a_request_for_every_destination() {
    const LINES: u32 = 2500;
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare queue q");
    cli.ok("bind amq.direct q key");
    let queue = format!("sub --queue q --count {LINES}");
    for (id, destination, reader) in [
        ("a", "t", "sub t --from earliest --no-follow"),
        ("b", "kept --retain", "sub kept --from earliest --no-follow"),
        ("c", "--queue q", &queue),
        ("d", "--exchange amq.direct key", &queue),
    ] {
        let syncs_before = gateway.metric("framegate_storage_syncs_total");
        let receipts =
            parse_lines(&cli.stdin(numbers(LINES)).ok(&format!("pub {destination} --lines --id {id}")));
        let syncs = gateway.metric("framegate_storage_syncs_total") - syncs_before;
        assert!((1.0..250.0).contains(&syncs), "{destination}: {syncs} syncs");
        let events = parse_lines(&cli.ok(reader));
        assert_eq!(column(&events, "data"), values(LINES), "{destination}");
        assert_eq!(column(&receipts, "id"), column(&events, "id"), "{destination}");
        assert_eq!(receipts[2000]["id"], format!("{id}-2001"));
    }
    let repeated = parse_lines(&cli.stdin(numbers(LINES + 1)).ok("pub t --lines --id a"));
    assert_eq!(column(&repeated, "offset"), Vec::from_iter((0..=LINES).map(Value::from)));
    assert_eq!(column(&repeated, "duplicate").iter().position(|is| is == false), Some(LINES as usize));
    assert!(gateway.admin().get("/retained").to_string().contains("2500"));

    let mut stream = Sse::open(&gateway.address("http"), "topic=live", &[]);
    assert_eq!(cli.stdin(numbers(100)).ok("pub live --lines --ephemeral").lines().count(), 100);
    let events = parse_lines(&Vec::from_iter((0..100).map(|_| stream.next_event().data)).join("\n"));
    assert_eq!(column(&events, "data"), values(100));
}

#[test]
fn a_line_of_a_batch_is_stored_as_it_would_be_alone() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let data: [&[u8]; 7] =
        [b"first", b" {\"a\": 1.50} ", b"null", b"say \"\\hi\"\t", b"caf\xe9", b"\"x\"", b"{a"];
    for (topic, options) in [
        ("a", "--source /s%41"),
        ("b", "--type t\"é --partition-key k% --header x-Y=1,2 --header n=3"),
        ("c", "--content-type text/plain"),
        ("d", "--content-type application/json"),
        ("e", "--content-type application/x-mine;q=\"1\""),
    ] {
        cli.stdin(data.join(&b'\n')).ok(&format!("pub {topic} --lines --id i\"d {options}"));
        // A repeated id is a duplicate only if the attributes and the data are the same.
        for (line, number) in data.iter().zip(1..) {
            let receipt = cli.stdin(line).ok(&format!("pub {topic} - --id i\"d-{number} {options}"));
            assert!(receipt.contains(r#""duplicate":true"#), "{options}: {receipt}");
        }
    }

    let events = String::from_iter((1..=20).map(|n| format!("{}\n", json!({"type": "own", "data": n}))));
    let structured = "pub f --lines --content-type application/cloudevents+json";
    cli.stdin(events + "{\"type\":\"a\"},{\"type\":\"b\"}\n{\"type\":\"c\"}\n").fails(
        structured,
        1,
        "stopped at line 21",
    );
    assert_eq!(column(&stored(&cli, "f"), "data"), values(20));
}

#[test]
fn a_refused_line_stops_the_command_after_all_earlier_ones() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    gateway.admin().put("/schemas/number", json!({"pattern": "checked", "schema": {"type": "number"}}));
    cli.ok("pub used other --id f-1502");
    for (topic, bad, reason) in [
        ("checked", "{}".to_owned(), "400"),
        ("used", "0".to_owned(), "409"),
        ("large", "x".repeat(1024 * 1024 + 1), "413"),
    ] {
        // The line after the first bad one is bad too, and the server may name either.
        let input = format!("{}\n{bad}\n{bad}\n{}", numbers(1500), numbers(500));
        let (code, receipts, error) = cli.stdin(input).run(&format!("pub {topic} --lines --id f"));
        assert!(
            error.contains("stopped at line 1502: ") && error.contains(&format!("answered {reason}")),
            "{error}"
        );
        assert_eq!((code, receipts.lines().count()), (Some(1), 1500), "{topic}");
        let mut data = column(&stored(&cli, topic), "data");
        data.retain(|data| data != "other");
        assert_eq!(data, values(1500), "{topic}");
    }
    cli.ok("declare queue small --max-length 700 --overflow reject-publish");
    cli.stdin(numbers(2000)).fails("pub --queue small --lines", 1, "stopped at line 701: ");
    cli.prints("queues", "small 700");
}

#[test]
fn batches_shrink_to_the_limits_of_the_server() {
    for (limit, line_bytes) in [("batch_events_max = 7", 1), ("batch_bytes_max = 65536", 50_000)] {
        let gateway =
            Gateway::start_with(Options::default().config(&format!("[protocols.cloudevents]\n{limit}\n")));
        let cli = Cli::new(&gateway);
        let input = numbers(100).replace('\n', &format!("{}\n", " ".repeat(line_bytes)));
        assert_eq!(cli.stdin(input).ok("pub t --lines").lines().count(), 100);
        assert_eq!(column(&stored(&cli, "t"), "data"), values(100));
    }
}

#[test]
fn a_line_does_not_wait_for_the_next_and_a_lost_batch_is_named() {
    let mut gateway = Gateway::start();
    let mut child = Command::new(binary())
        .args(["pub", "t", "--lines", "--id", "f", "--url", &gateway.address("http")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut input = child.stdin.take().expect("a pipe");
    let mut receipts = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    for (text, number) in [("1\n", 1), ("2\n\n", 2), ("4\nhalf of a ", 4), ("line\n", 5)] {
        input.write_all(text.as_bytes()).expect("write");
        let receipt = receipts.next().expect("a receipt").expect("UTF-8");
        assert!(receipt.contains(&format!("\"f-{number}\"")), "{receipt}");
    }
    assert_eq!(stored(&Cli::new(&gateway), "t")[3]["data"], "half of a line");

    gateway.kill();
    input.write_all(b"6\n7\n8\n").expect("write");
    let error = String::from_utf8(child.wait_with_output().expect("the command ends").stderr).expect("UTF-8");
    assert!(error.contains("stopped at line 6: ") && error.contains("lines 6 to 8 may have"), "{error}");
}
