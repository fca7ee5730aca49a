//! Sends a message to a secured server with `logger` from util-linux.

use std::process::Command;

use framegate::testing::TestServer;

#[path = "../src/syslog.rs"]
mod syslog;

const CONFIG: &str = r#"
protocols.syslog.topic = "logs"
listeners.syslog.anonymous_user = "devices"
auth.users = [{ name = "devices", scopes = ["write:topic:logs"] }]
"#;

#[test]
fn a_logged_message_is_stored() {
    let server = TestServer::start("syslog", CONFIG);
    let port = server.address("syslog").port().to_string();
    let logger = Command::new("logger").args(["--tcp", "-n", "127.0.0.1", "-P", &port, "disk full"]).status();
    assert!(logger.expect("logger is installed").success());
    assert!(server.events("logs", 1)[0].text().ends_with("disk full"));
}
