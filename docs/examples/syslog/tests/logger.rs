//! Sends messages to a secured server with `logger` from util-linux.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use framegate::Gateway;
use framegate_adaptor_api::tokio::runtime::Runtime;

#[path = "../src/syslog.rs"]
mod syslog;

const CONFIG: &str = r#"
storage.backend = "memory"
protocols.syslog.topic = "logs"
listeners.http.addr = "127.0.0.1:0"
listeners.syslog = { addr = "127.0.0.1:0", anonymous_user = "devices" }
auth.anonymous_read = ["logs"]
auth.users = [{ name = "devices", scopes = ["write:topic:logs"] }]
"#;

#[test]
fn a_logged_message_reaches_a_subscriber() {
    let runtime = Runtime::new().expect("a runtime");
    let builder = Gateway::builder().data_dir(env!("CARGO_TARGET_TMPDIR")).config(CONFIG);
    let gateway = runtime.block_on(builder.start()).expect("the server starts");

    let mut subscriber = TcpStream::connect(gateway.address("http").expect("a listener")).expect("connect");
    subscriber.set_read_timeout(Some(Duration::from_secs(10))).expect("set the timeout");
    subscriber.write_all(b"GET /v1/sse?topic=logs HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("write");
    let mut lines = BufReader::new(subscriber).lines().map(|line| line.expect("read"));
    assert_eq!(lines.next().as_deref(), Some("HTTP/1.1 200 OK"));

    let port = gateway.address("syslog").expect("a listener").port().to_string();
    let logger = Command::new("logger").args(["--tcp", "-n", "127.0.0.1", "-P", &port, "disk full"]).status();
    assert!(logger.expect("logger is installed").success());
    assert!(lines.take(50).any(|line| line.contains("disk full")));
    runtime.block_on(gateway.shutdown()).expect("the server stops");
}
