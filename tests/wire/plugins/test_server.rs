//! The helper with which a plugin's test runs a server.

use std::io::{BufRead as _, BufReader, Write as _};

use framegate::testing::{StoredEvent, TestServer};
use framegate_adaptor_api::simple::Command;

#[test]
fn a_test_exchanges_messages_with_its_plugin_on_a_secured_server() {
    let config = r#"
        listeners.lines.anonymous_user = "devices"
        auth.users = [{ name = "devices", permissions = [{ configure = ".*", write = ".*", read = ".*" }] }]
    "#;
    let server = TestServer::start("lines", config);
    assert!(server.events("log.#", 0).is_empty());
    server.publish(Command::enqueue("work", b"job"));
    for _ in 0..2 {
        server.publish(Command::publish("log.a", b"one").once("1"));
    }
    let mut client = server.connect("lines");
    client.write_all(b"PUB log.b two\nCONSUME work\n").unwrap();
    let lines = BufReader::new(&client).lines();
    assert_eq!(Vec::from_iter(lines.take(3).map(Result::unwrap)), ["OK", "OK", "JOB work 1 job"]);

    // It returns more than it waits for, so that a test notices duplicates.
    let events = server.events("log.#", 1);
    assert_eq!(Vec::from_iter(events.iter().map(StoredEvent::text)), ["one", "two"]);
    assert_eq!((events[1].topic(), events[1].attribute("datacontenttype")), ("log.b", Some("text/plain")));

    assert_ne!(server.address("lines-ws"), server.address("lines"));
}

#[test]
#[should_panic(expected = "the protocol \"tracer\" is not linked")]
fn an_unknown_protocol_is_named() {
    drop(TestServer::start("tracer", ""));
}
