//! How the settings find their listeners. The crate's own tests check each key.

use super::listener;
use crate::operations::cli::configuration::check;

#[test]
fn a_mistake_stops_the_start_and_names_the_table() {
    let tcp = "[listeners.socket]\naddr = '127.0.0.1:0'\n";
    for (file, message) in [
        (tcp.to_owned(), "protocols.socket.socket = (unset): topic: is required"),
        (format!("{tcp}[protocols.socket]\ntopic = 'hunter2'"), "write them in [protocols.socket.socket]"),
        (
            "[protocols.socket.sensor]\nsecret = 'hunter2'".to_owned(),
            "no such listener; add [listeners.sensor]",
        ),
        ("[protocols.socket.socket]\ntopic = 't'".to_owned(), "no such listener"),
        (listener("web", "http", "", "topic = 't'"), "no such listener"),
        (
            listener("a", "socket-udp", "", "topic = 't'\nlength_bytes = 2"),
            "length_bytes: has an effect only",
        ),
        (listener("a", "socket", "", "topic = 't'\nsecret = 'hunter2'"), "secret: has an effect only"),
        (listener("a", "socket-http", "", "topic = 't'\nsignature = 'github'"), "set either secret or"),
        (listener("a", "socket-http", "", "topic = 't'\nkey = 'hunter2'"), "unknown field `key`"),
    ] {
        let error = check(&file, &[], &[]).expect_err(&file);
        assert!(error.contains(message) && !error.contains("hunter2"), "{file}: {error}");
    }
}

#[test]
fn a_secret_may_come_from_the_environment_and_is_not_shown() {
    let file = listener(
        "My-hooks",
        "socket-http",
        "",
        "topic = 't'\nsignature = 'github'\nprevious_secret = 'hunter2'",
    );
    let env = [("FRAMEGATE_PROTOCOLS__SOCKET__MY_HOOKS__SECRET", "hunter2")];
    let effective = check(file, &env, &[]).unwrap();
    assert!(effective.contains("\nsecret = \"***\"") && !effective.contains("hunter2"), "{effective}");
}

#[test]
fn a_listener_that_is_off_keeps_its_settings() {
    let file = listener("sensors", "socket", "", "topic = 't'\nanswer = 'true'");
    let effective = check(file, &[], &["--listen", "sensors=off"]).unwrap();
    assert!(effective.contains("answer = \"true\""), "{effective}");
}
