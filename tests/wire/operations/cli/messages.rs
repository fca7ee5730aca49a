//! Peeking, moving and purging messages, and managing jobs.

use harness::bunqueue::Bunqueue;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{Cli, column};

#[test]
fn moved_messages_keep_their_order_and_headers() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare queue dead");
    cli.ok("declare queue work");
    for data in ["a", "b", "c"] {
        cli.ok(&format!("pub --queue dead {data} --header trace={data}"));
    }
    cli.prints("peek dead --count 1", "header trace a");
    cli.prints("peek dead --count 2", "2 messages; raise --count");
    cli.fails("move dead missing", 1, "missing");
    cli.prints("move dead work --count 2", "moved 2 messages");
    assert_eq!(cli.json("move dead work"), json!({"moved": 1}));
    assert_eq!(cli.json("move dead work"), json!({"moved": 0}));
    let messages = &cli.json("peek work")["messages"];
    assert_eq!(column(messages, "data"), ["a", "b", "c"]);
    assert_eq!(messages[2]["headers"]["trace"], "c");
    cli.ok("declare queue small --max-length 1 --overflow reject-publish");
    cli.fails("move work small", 1, "stopped after moving 1 message");
    cli.prints("purge work", "purged 2 messages");
    cli.prints("peek work", "0 messages");
}

#[test]
fn move_spans_several_requests() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let mut client = harness::peers::amqp::Amqp::connect(&gateway.address("amqp"));
    client.declare("source");
    for _ in 0..1005 {
        client.publish(1, "", "source", 0, harness::amqp_spec::NO_PROPERTIES, b"m");
    }
    // The reply follows the publishes on this channel.
    client.declare("target");
    assert_eq!(cli.json("move source target --count 1003"), json!({"moved": 1003}));
    assert_eq!(column(&cli.json("queues --sort -ready")["queues"], "ready"), [1003, 2]);
}

#[test]
fn text_output_escapes_control_characters() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare queue q\u{202e}");
    cli.ok("pub --queue q\u{202e} \u{1b}[2J\nforged --header a\u{9b}=b\rc");
    cli.prints("queues", r"q\u{202e} 1");
    cli.prints("peek q\u{202e}", r"data \u{1b}[2J\nforged");
    cli.prints("peek q\u{202e}", r"header a\u{9b} b\rc");
}

#[test]
fn json_output_escapes_control_characters_and_keeps_its_value() {
    const TEXT: &str = "a\u{9b}2J\u{7f}\u{202e}é";
    const ESCAPED: &str = r"a\u009b2J\u007f\u202eé";
    let gateway = Gateway::start_with(Options::default().env("FRAMEGATE_LOG__FORMAT", "json"));
    let cli = Cli::new(&gateway);
    cli.ok("declare queue q");
    cli.ok(&format!("pub t {TEXT}"));
    cli.ok(&format!("pub --queue q {TEXT}"));
    for (line, pointer) in [
        ("sub t --from earliest --count 1", "/data"),
        ("peek q --json", "/messages/0/data"),
        ("sub --queue q --peek", "/data"),
        ("sub --queue q --count 1", "/data"),
    ] {
        let output = cli.ok(line);
        assert!(output.contains(ESCAPED), "{line}: {output}");
        let document: Value = serde_json::from_str(&output).expect("JSON");
        assert_eq!(document.pointer(pointer), Some(&json!(TEXT)), "{line}");
    }
    cli.fails(&format!("connections show {TEXT}"), 2, r"a\u009b2J");
    cli.fails(&format!("definitions import {TEXT}"), 2, ESCAPED);

    cli.ok("declare queue q\u{202e}");
    let data = gateway.home().join("data");
    cli.prints(&format!("inspect {}", data.display()), r"queue / q\u{202e} 0 messages,");
    assert!(cli.ok(&format!("inspect {} --json", data.display())).contains(r"q\u202e"));
    cli.ok("delete queue q\u{202e}");
    wait_until("the log line", || gateway.log().contains(r"q\u202e").then_some(()));
    assert!(!gateway.log().contains('\u{202e}'));
}

#[test]
fn each_line_of_the_input_becomes_an_event() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let input = cli.stdin("\u{feff}{\"n\":1}\r\n\n two \n3");
    assert_eq!(input.ok("pub t --lines --id file").lines().count(), 3);
    assert_eq!(input.ok("pub t - --lines --id file").matches(r#""duplicate":true"#).count(), 3);
    let output = cli.ok("sub t --from earliest --count 3");
    let events =
        Value::from_iter(output.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    assert_eq!(column(&events, "data"), [json!({"n": 1}), json!(" two "), json!(3)]);
    assert_eq!(column(&events, "id"), ["file-1", "file-3", "file-4"]);

    cli.ok("declare queue small --max-length 2 --overflow reject-publish");
    cli.stdin("same\nsame\nsame\nsame\n").fails("pub --queue small --lines", 1, "stopped at line 3");
    cli.prints("queues", "small 2");
    cli.fails("pub t data --lines", 2, "--lines reads standard input");
    cli.stdin("{}\n{}\n").fails("pub t -", 0, "pass --lines");
    assert_eq!(cli.stdin("{\n}\n").run("pub t -").2, "");
}

#[test]
fn jobs_are_added_retried_and_removed() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let added = cli
        .stdin("\u{feff}{\"to\":9007199254740993,\r\n  \"n\":18446744073709551617}\r\n")
        .ok("jobs add mail - --name send --delay 1d --attempts 1");
    let id = added.trim();
    cli.prints("jobs list mail --state Delayed", &format!("{id} send delayed"));
    let data = r#"{"to":9007199254740993,"n":18446744073709551617}"#;
    cli.prints(&format!("jobs show {id}"), &format!("data {data}"));
    assert!(cli.ok(&format!("jobs show {id} --json")).contains(data));
    cli.fails(&format!("jobs add mail 1 --id {id}"), 1, "already exists");
    cli.fails("jobs add mail {to:ann}", 2, "{to:ann}");
    cli.ok(&format!("jobs promote {id}"));

    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    let pulled = worker.ok("PULL", [("queue", "mail".into())]);
    assert_eq!(*pulled.get("job").get("data").get("to"), harness::bunqueue::Value::Big((1 << 53) + 1));
    worker.ok("FAIL", [("id", id.into()), ("error", "no mailbox".into())]);
    cli.prints(&format!("jobs show {id}"), "error no mailbox");
    assert_eq!(cli.json(&format!("jobs retry {id}"))["state"], "waiting");

    cli.ok("jobs pause mail");
    assert_eq!(column(&cli.json("jobs")["queues"], "paused"), [true]);
    cli.ok("jobs resume mail");
    cli.prints("jobs", "mail 1 0 0 0 0 0 0 false");
    cli.ok(&format!("jobs remove {id}"));
    cli.fails(&format!("jobs show {id}"), 1, id);
}

#[test]
fn jobs_are_rescheduled_awaited_cancelled_and_scheduled() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let add = "jobs add mail [1,2,3] --each --delay 1d --attempts 1 --idempotency-key k";
    let added = cli.ok(add);
    assert_eq!(cli.ok(add), added);
    let ids: Vec<&str> = added.lines().collect();
    cli.fails(&format!("jobs wait {} --timeout 0", ids[0]), 1, "is still delayed");
    cli.fails(&format!("jobs reschedule {}", ids[0]), 2, "--delay");
    cli.ok(&format!("jobs reschedule {} --delay 0", ids[0]));
    cli.ok(&format!("jobs reschedule {} --at 2000-01-01T00:00:00Z", ids[1]));
    cli.ok(&format!("jobs cancel {}", ids[2]));
    cli.prints("jobs", "mail 2 0 0 0 0 0 0 false");

    let events = gateway.http().get("/v1/queues/mail/events");
    let ack = json!({"id": events[0]["framegateackid"], "result": {"n": u64::MAX}});
    let nack = json!({"id": events[1]["framegateackid"], "error": "no mailbox"});
    gateway.http().post("/v1/acks", json!({"acks": [ack], "nacks": [nack]}));
    assert_eq!(cli.ok(&format!("jobs wait {}", ids[0])).trim(), r#"{"n":18446744073709551615}"#);
    cli.fails(&format!("jobs wait {}", ids[1]), 1, "has failed: no mailbox");
    cli.fails(&format!("jobs cancel {}", ids[0]), 1, "is completed");

    cli.ok("schedules add daily mail {} --cron @daily --timezone Asia/Tokyo --job-name digest");
    cli.prints("schedules show daily", "time zone Asia/Tokyo");
    cli.fails("schedules add daily mail", 2, "--cron");
}

#[test]
fn json_bodies_may_start_with_a_byte_order_mark() {
    let gateway = Gateway::start();
    for (listener, path, body) in [
        ("bunqueue-http", "/queues/mail/jobs", r#"{"data":{}}"#),
        ("http", "/admin/v1/queues", r#"{"name":"q"}"#),
    ] {
        let headers = [("Content-Type", "application/json")];
        let body = format!("\u{feff}{body}\r\n");
        let response =
            gateway.http_on(listener).headers(&headers).send_bytes(&format!("POST {path}"), body.as_bytes());
        assert!((200..300).contains(&response.status), "{path}: {}", response.text());
    }
    Cli::new(&gateway).prints("jobs", "mail 1");
}

#[test]
fn retained_messages_are_added_listed_shown_and_deleted() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("retained add sensors.freezer -18");
    cli.ok("pub plugs.desk ON --retain");
    cli.ok("pub plugs.desk passing");
    assert_eq!(column(&cli.json("retained")["messages"], "data"), ["ON", "-18"]);
    assert_eq!(column(&cli.json("retained list sensors.*")["messages"], "topic"), ["sensors.freezer"]);
    cli.prints("retained list", "plugs.desk");
    cli.prints("retained show plugs.desk", "data ON");
    cli.fails("retained delete plugs.*", 1, "has a wildcard");
    cli.fails("retained delete plugs/desk", 1, "as in 'plugs.desk'");
    cli.ok("retained delete plugs.desk");
    for action in ["show", "delete"] {
        cli.fails(&format!("retained {action} plugs.desk"), 1, "has no retained message");
    }
    cli.fails("pub --queue q x --retain", 2, "--retain");
}

/// Returns the first `count` events of a topic after `from`, with their cursors.
fn read_events(cli: &Cli, topic: &str, from: &str, count: usize) -> Value {
    let output = cli.ok(&format!("sub {topic} --from {from} --count {count} --print-cursor"));
    output.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")).collect()
}

#[test]
fn saved_files_give_the_same_events_or_a_warning() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    for (mode, text, count) in
        [("--lines", "{\"a\":\"é\"}\n \n{\"a\":\"é\"}\n", 2), ("-", "{\n\"a\":\"é\"}\n", 1)]
    {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(bytes));
        let files = [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), windows.as_bytes().to_vec()];
        for file in &files {
            let (code, receipts, warnings) = cli.stdin(file).run(&format!("pub t{count} {mode}"));
            assert_eq!((code, receipts.lines().count(), &*warnings), (Some(0), count, ""), "{file:?}");
        }
        let events = read_events(&cli, &format!("t{count}"), "earliest", count * files.len());
        assert_eq!(column(&events, "data"), vec![json!({"a": "é"}); count * files.len()]);
    }
    let mistakes: [(&str, &[u8], &str); 17] = [
        ("--lines", b"id,note\r\n1,\"two\nlines\"\r\n", "line 1 looks like CSV"),
        ("--lines", b"Orders\nid\tnote\n", "line 2 looks like CSV"),
        ("--lines", br#""{""a"":1}""#, "line 1 looks like CSV"),
        ("--lines --content-type text/csv", b"1;\"a \"\"b\"\"\nc\"\n", "line 1 looks like CSV"),
        ("/bin/sh", b"", "is published, not the file"),
        ("--lines", b"{}\n{\"a\":", "line 2 looks like JSON"),
        ("--lines", b"[\n  {}\n]\n", "line 1 starts indented JSON"),
        ("--lines", b"[{},{}]\n", "array became one event"),
        ("--lines", b"name\ncaf\xe9\n", "line 2 is not UTF-8"),
        ("--lines", b"// export\n{}\n", "line 1 starts with a code fence or a comment"),
        ("--lines", b"", "is empty"),
        ("-", b"", "is empty"),
        ("-", b"{\0}\0", "looks like JSON"),
        ("--lines", b"{}\r{}\r", "line 1 looks like JSON"),
        ("-", b"[1,2,]", "looks like JSON"),
        ("-", b"```json\n{}\n```", "code fence"),
        ("{a:1}", b"", "looks like JSON"),
    ];
    for (mode, file, warning) in mistakes {
        cli.stdin(file).fails(&format!("pub t {mode}"), 0, warning);
    }
    cli.stdin(b"\xff\xfe{").fails("pub t --lines", 1, "save the file as UTF-8");
    for (command, warnings) in [("pub t --lines", 1), ("pub t --lines --content-type text/plain", 0)] {
        assert_eq!(cli.stdin("id,note\n1,a\n").run(command).2.lines().count(), warnings, "{command}");
    }
    for line in ["[INFO] ready\n", r#"ready, with a 5" disk"#, r#""a,b""#, r#"{"a":1,"b":"5\""}"#] {
        assert_eq!(cli.stdin(line).run("pub t --lines").2, "", "{line}");
    }
    assert_eq!(cli.stdin(b"\xff\xfe1\0").run("pub raw - --content-type application/octet-stream").2, "");
    assert_eq!(read_events(&cli, "raw", "earliest", 1)[0]["data_base64"], "//4xAA==");
}

#[test]
fn a_printed_cursor_resumes_a_series_of_negative_readings() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("pub cellar -5");
    cli.ok("pub cellar -5.5");
    let first = &read_events(&cli, "cellar", "earliest", 1)[0];
    assert_eq!(first["data"], -5);
    let cursor = first["framegatecursor"].as_str().expect("a cursor");
    assert_eq!(read_events(&cli, "cellar", cursor, 1)[0]["data"], -5.5);
}
