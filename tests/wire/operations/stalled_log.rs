//! A log reader that stalls neither stops the server nor keeps it from exiting.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use harness::peers::amqp::Amqp;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, http, wait_until};
use nix::sys::signal::Signal;
use serde_json::json;

const DROPPED: &str = "framegate_log_lines_dropped_total";

/// Returns the reader of a stream, and its writer, on which the next write blocks.
fn full_stream() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().expect("a socket pair");
    reader.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
    writer.set_nonblocking(true).expect("set socket option");
    while writer.write(&[b'\n'; 1024]).is_ok() {}
    writer.set_nonblocking(false).expect("set socket option");
    (reader, writer.into())
}

fn start(options: Options) -> (Gateway, UnixStream) {
    let (reader, writer) = full_stream();
    (Gateway::start_with(options.output(writer)), reader)
}

#[test]
fn clients_are_served_and_dropped_lines_are_counted() {
    let config = "[listeners.loud]\nkind = 'stateful'\naddr = '127.0.0.1:0'\n";
    let (gateway, reader) = start(Options::default().config(config));
    // The session of this listener panics.
    let mut loud = TcpStream::connect(gateway.address("loud")).expect("connect");
    loud.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
    assert_eq!(loud.read(&mut [0]).expect("an orderly close"), 0);
    assert_eq!(gateway.metric(DROPPED), 0.0);

    // Each reload logs the name, which is too long.
    let invalid = format!("vhosts = ['{}']", "x".repeat(1_100_000));
    std::fs::write(gateway.home().join("framegate.toml"), invalid).expect("write");
    wait_until("a dropped line", || {
        gateway.signal(Signal::SIGHUP);
        (gateway.metric(DROPPED) > 0.0).then_some(())
    });
    let address = gateway.address("http");
    assert!(gateway.admin().try_send("PUT /vhosts/shop", &json!({})).expect("a response").status < 300);
    Amqp::connect(&gateway.address("amqp")).declare("q");
    assert_eq!(http::Client::new(&address).publish_bytes("t", b"x").status, 202);
    assert_eq!(http::Client::new(&address).fetch("/healthz").status, 200);

    let mut lines = BufReader::new(reader).lines().map(|line| line.expect("a further line"));
    for expected in ["panicked at", "log lines were dropped"] {
        assert!(lines.any(|line| line.contains(expected)), "{expected}");
    }
}

#[test]
fn queued_lines_are_written_before_the_exit() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let fault = directory.path().join("failing");
    let faults = format!("fail-sync-when={}", fault.display());
    for (code, last_line) in [(0, "INFO stopped"), (70, "framegate: ")] {
        let (mut gateway, mut reader) = start(Options::default().env("FRAMEGATE_FAULTS", &faults));
        assert!(gateway.admin().try_send("PUT /vhosts/queued", &json!({})).expect("a response").status < 300);
        if code == 0 {
            gateway.terminate();
        } else {
            std::fs::write(&fault, "").expect("enable the fault");
            let _ = gateway.admin().try_send("PUT /vhosts/lost", &json!({}));
        }
        wait_until("the listener to close", || TcpStream::connect(gateway.address("http")).err());
        let reading = std::thread::spawn(move || {
            let mut log = String::new();
            reader.read_to_string(&mut log).map(|_| log)
        });
        assert_eq!(gateway.wait().code(), Some(code));
        // The options hold the stream open.
        drop(gateway);
        let log = reading.join().expect("no panic").expect("the log");
        let log = log.trim();
        assert!(log.contains("INFO ready") && log.contains("queued"), "{log}");
        assert!(log.lines().last().is_some_and(|line| line.contains(last_line)), "{log}");
    }
}

#[test]
fn the_server_exits_although_the_reader_never_resumes() {
    let (_reader, writer) = full_stream();
    let (mut gateway, _other_reader) = start(Options::default());
    let mut misconfigured = Command::new(harness::gateway::binary())
        .arg("--config")
        .arg(gateway.home().join("missing.toml"))
        .stderr(writer)
        .spawn()
        .expect("the server starts");
    gateway.terminate();
    assert_eq!(gateway.wait().code(), Some(0));
    assert_eq!(wait_until("the exit", || misconfigured.try_wait().expect("a status")).code(), Some(2));
}
