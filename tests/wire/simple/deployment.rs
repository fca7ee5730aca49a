//! Settings, logins without credentials, whole messages, groups and many subscriptions.

use harness::lines::Lines;
use harness::websocket::Ws;
use harness::{Gateway, Options, http};
use serde_json::json;

use super::{USERS, assert_starts, connect, start};

const SYSLOG: &str = r#"
[protocols.syslog]
topic = "logs"
[listeners]
lines.addr = "127.0.0.1:0"
syslog = { addr = "127.0.0.1:0", anonymous_user = "devices" }
syslog-http.addr = "127.0.0.1:0"
open = { kind = "lines", addr = "127.0.0.1:0", anonymous_user = "devices" }
orphaned = { kind = "lines", addr = "127.0.0.1:0", anonymous_user = "nobody" }
[[auth.users]]
name = "devices"
permissions = [{ vhost = "/", configure = "^logs$", write = "^logs$" }]
"#;

fn start_secured(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(&format!("{config}{USERS}")))
}

#[test]
fn syslog_publishes_to_its_configured_topic_on_a_secured_server() {
    let gateway = start_secured(SYSLOG);
    let mut subscriber = connect(&gateway);
    subscriber.ok("AUTH ann a secret");
    subscriber.ok("SUB logs");
    let mut expect = |text: &str| assert_eq!(subscriber.line().rsplit(' ').next(), Some(text));
    for input in ["<11>text\n", "8 <11>text", "<11>text"] {
        let mut device = Lines::open(&gateway.address("syslog"));
        device.write(input);
        assert!(device.finish().is_empty());
        expect("<11>text");
    }
    // A protocol that asks for whole lines does not get a truncated one.
    let mut device = Lines::open(&gateway.address("open"));
    device.write("PUB logs trunc");
    assert!(device.finish().is_empty());

    let address = gateway.address("syslog-http");
    assert_eq!(http::Client::new(&address).send_bytes("POST /messages", b"x").status, 401);
    let reader = "Basic cmVhZGVyOnI=";
    let ann = "Basic YW5uOmEgc2VjcmV0";
    for (login, status) in [(reader, 403), (ann, 202)] {
        let response = http::Client::new(&address)
            .header("authorization", login)
            .send_bytes("POST /messages", b"posted");
        assert_eq!(response.status, status);
    }
    expect("posted");
}

#[test]
fn a_client_without_credentials_has_only_the_rights_of_its_listeners_user() {
    let gateway = start_secured(SYSLOG);
    for (listener, command, reply) in [
        ("open", "PUB logs x", "OK"),
        ("open", "PUB news x", "ERR forbidden"),
        ("open", "SUB logs", "ERR forbidden"),
        ("open", "PUSH q x", "ERR forbidden"),
        ("open", "AUTH ann a secret", "OK"),
        ("open", "AUTH ann wrong", "ERR login_refused"),
        ("orphaned", "PUB logs x", "ERR login_refused"),
        ("lines", "AUTH devices ", "ERR login_refused"),
        ("lines", "PUB logs x", "ERR login_required"),
    ] {
        assert_starts(&[Lines::open(&gateway.address(listener)).call(command)], &[reply]);
    }
}

#[test]
fn a_websocket_protocol_logs_in_at_the_start_reads_whole_messages_and_shares_a_group() {
    let gateway = start_secured("[listeners]\nlines.addr = '127.0.0.1:0'\npackets-ws.addr = '127.0.0.1:0'");
    let open = |query: &str| {
        Ws::try_open(&gateway.address("packets-ws"), &format!("/packets?{query}"), "").expect("an upgrade")
    };
    assert_eq!(open("name=ann").message(), "protocol_error");
    let mut reader = open("name=reader&key=r");
    assert_eq!(reader.message(), "ok");
    reader.send_text(r#"["join", "t", "g"]"#);
    assert_eq!(reader.message(), "forbidden");

    let mut publisher = connect(&gateway);
    publisher.ok("AUTH ann a secret");
    // The first member has no room for the second message.
    let members = ["one", "two"].map(|body| {
        let mut member = open("name=ann&key=a%20secret");
        for packet in [r#"["join", "t", "g"]"#, r#"["join", "#, r#"["leave", "t", "other"]"#] {
            member.send_text(packet);
        }
        for reply in ["ok", "ok", "invalid", "ok"] {
            assert_eq!(member.message(), reply);
        }
        publisher.ok(&format!("PUB t {body}"));
        assert_eq!(member.message(), json!(["g", body]));
        member
    });
    for mut member in members {
        for packet in [r#"["ack", "1"]"#, r#"["leave", "t", "g"]"#] {
            member.send_text(packet);
            assert_eq!(member.message(), "ok");
        }
    }

    let mut member = open("name=ann&key=a%20secret");
    member.send_text(r#"["join", "tenants.*", "g"]"#);
    assert_eq!([member.message(), member.message()], ["ok", "ok"]);
    publisher.ok("PUB tenants.new three");
    assert_eq!(member.message(), json!(["g", "three"]));
}

#[test]
fn a_connection_can_have_a_thousand_subscriptions() {
    let gateway = start("");
    let mut client = connect(&gateway);
    (0..1000).for_each(|index| client.ok(&format!("SUB t{index}")));
    assert_starts(&[client.call("SUB more")], &["ERR limit"]);
    client.ok("UNSUB t0");
    client.ok("SUB more");
}
