//! Finding and closing connections, and managing consumer groups.

use harness::amqp_spec::CONNECTION_CLOSE;
use harness::peers::amqp::Amqp;
use harness::sse::Sse;
use harness::{Gateway, wait_until};
use serde_json::json;

use super::{Cli, column};

#[test]
fn a_stuck_consumer_is_found_and_closed() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare queue q");
    cli.ok("pub --queue q 1");
    let [mut stuck, mut idle] = [(); 2].map(|()| Amqp::connect(&gateway.address("amqp")));
    stuck.consume("q", "stuck", 0);
    stuck.delivery();
    idle.consume("q", "idle", 0);

    let consumers = &cli.json("consumers list q --sort -unacked")["consumers"];
    assert_eq!(column(consumers, "tag"), ["stuck", "idle"]);
    let stuck_id = &consumers[0]["connection"];
    let idle_id = &consumers[1]["connection"];
    cli.prints("consumers", &format!("q - - stuck {stuck_id}"));
    cli.prints("connections", &format!("{stuck_id} amqp"));
    cli.prints(&format!("connections show {stuck_id}"), "unacked 1");
    let log_id = &cli.json(&format!("connections show {stuck_id}"))["log_id"];
    cli.prints(&format!("connections show {stuck_id}"), &format!("log id {log_id}"));

    cli.fails("consumers close q --tag other", 1, r#"no consumer with tag "other""#);
    assert_eq!(cli.json("consumers close q --tag stuck --reason overdue"), json!({"closed": [stuck_id]}));
    assert!(stuck.expect_method(CONNECTION_CLOSE).text_at(2).contains("overdue"));
    drop(stuck);
    assert!(idle.delivery().1, "the message is redelivered");
    cli.ok(&format!("connections close {idle_id}"));
    idle.expect_method(CONNECTION_CLOSE);
    cli.fails("connections close 999999", 1, "999999");
}

#[test]
fn the_id_in_the_log_shows_and_closes_a_connection() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let _stream = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let logged_id = |listener: &str| {
        wait_until("the log line", || {
            let log = gateway.log();
            let line = log.lines().find(|line| line.contains(&format!("listener={listener:?}")))?;
            line.split(' ').find_map(|word| word.strip_prefix("connection=")?.parse::<u64>().ok())
        })
    };
    let amqp = logged_id("amqp");
    let stream = logged_id("http");
    cli.prints("connections", &format!("{stream} cloudevents"));
    assert!(!cli.ok("connections").contains("log id"));
    cli.prints("status", "connections 2");
    assert_eq!(cli.json(&format!("connections show {stream}"))["transport"], "sse");
    assert_eq!(cli.json(&format!("connections show {amqp}"))["protocol"], "amqp");
    cli.ok(&format!("connections close {amqp}"));
    client.expect_method(CONNECTION_CLOSE);
    cli.prints("connections", &format!("{stream} cloudevents"));
}

#[test]
fn a_group_is_listed_moved_and_deleted() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    let members = |count: u64| {
        wait_until("the members", || (cli.json("groups")["groups"][0]["members"] == count).then_some(()));
    };
    let member = Sse::open(&gateway.address("http"), "topic=t&group=g&ack=auto", &[]);
    members(1);
    drop(member);
    members(0);
    let offsets = ["1", "2", "3"].map(|data| cli.json(&format!("pub t {data}"))["offset"].clone());
    cli.prints("groups lag t", &format!("t g {} 3", offsets[0]));
    let second = format!("offset:{}", offsets[1]);
    for (position, lag) in [("LATEST", 0), (&second, 2), ("2001-01-01T00:00:00Z", 3)] {
        assert_eq!(cli.json(&format!("groups seek t g {position}"))["lag"], lag, "{position}");
    }
    cli.fails("groups seek t g lastest", 2, "lastest");
    cli.ok("groups delete t g");
    assert_eq!(cli.json("groups")["groups"], json!([]));
}
