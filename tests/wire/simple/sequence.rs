//! The example of a `Session` against the server.

use harness::Gateway;
use harness::lines::Lines;

use super::{assert_starts, connect, start};

const CONFIG: &str = r#"
[[auth.tokens]]
name = "ann"
token = "ann"
permissions = [{ vhost = "/", write = "^news$", read = ".*" }]
"#;

fn hello(gateway: &Gateway, expected: &str) -> Lines {
    let mut client = Lines::open(&gateway.address("sequence"));
    assert_eq!(client.call("HELLO ann"), expected);
    client
}

#[test]
fn the_count_follows_the_stored_messages_through_a_takeover_a_refusal_and_a_kill() {
    let gateway = start(CONFIG);
    let mut subscriber = connect(&gateway);
    subscriber.ok("AUTH ann");
    subscriber.ok("SUB news");

    let mut first = hello(&gateway, "AT 0");
    first.write("SEND news one\nSEND news two words\n");
    assert_eq!([first.line(), first.line()], ["AT 1", "AT 2"]);
    assert!(subscriber.line().ends_with(" one") && subscriber.line().ends_with(" two words"));

    let mut second = hello(&gateway, "AT 2");
    assert_starts(&first.rest()[..1], &["BYE "]);
    assert_starts(&[second.call("SEND other three")], &["ERR "]);

    hello(&gateway.kill_and_restart(), "AT 2");
}
