//! The mistakes of plugins and of their clients.

use harness::lines::Lines;
use harness::wait_until;

use super::{USERS, assert_starts, connect, start};

const SHARDS: &str = "shards = 2\nvhosts = ['/', 'other']\nplacement.other = 1\n";

#[test]
fn a_publish_creates_no_reserved_queue_and_no_reply_address() {
    let gateway = start("");
    let mut client = connect(&gateway);
    assert_eq!(client.call("PUSH amq.x 1"), "ERR invalid queue name 'amq.x' is reserved");
    for gone in ["amq.gen-1", "framegate.reply.1", "stomp.reply.1"] {
        assert_starts(&[client.call(&format!("PUSH {gone} 1"))], &["ERR not_found"]);
    }
    client.ok("CONSUME stomp.reply.1");
    connect(&gateway).ok("PUSH stomp.reply.1 reply");
    assert_eq!(client.line(), "JOB stomp.reply.1 1 reply");
}

#[test]
fn a_failed_login_on_an_additional_listener_is_logged_with_its_protocol() {
    let gateway = start(&format!("{SHARDS}{USERS}[listeners.extra]\nkind = 'lines'\naddr = '127.0.0.1:0'\n"));
    assert_starts(&[Lines::open(&gateway.address("extra")).call("AUTH ann wrong")], &["ERR login_refused"]);
    let line = wait_until("the log line", || {
        gateway
            .log()
            .lines()
            .find(|line| line.contains("login failed") && line.contains("reason="))
            .map(str::to_owned)
    });
    assert!(line.contains(r#"protocol="lines""#) && line.contains(r#"listener="extra""#), "{line}");
}
