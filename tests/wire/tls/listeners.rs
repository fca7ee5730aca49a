//! TLS listeners and client certificate authentication.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
use rustls::{ClientConfig, HandshakeKind};

use crate::operations::identity::reload;
use crate::tls::authority::{
    Authority, CertificateFiles, NUMERIC_STRING, PSEUDONYM, UTF8_STRING, X121_ADDRESS, client_config,
    connect, connect_with, log_in, read_method, tls_setting, write_pem,
};

// The AMQP replies to an accepted and a refused login.
const CONNECTION_TUNE: (u8, u8) = (10, 30);
const CONNECTION_CLOSE: (u8, u8) = (10, 50);

fn contains(bytes: &[u8], needle: &str) -> bool {
    bytes.windows(needle.len()).any(|w| w == needle.as_bytes())
}

#[test]
fn client_certificate_authenticates_its_subject() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let other_authority = Authority::new(dir.path(), "others");
    let tls = tls_setting(&authority.certify("server"), Some(&authority.file));
    let gateway = Gateway::start_with(Options::default().config(&format!(
        "[protocols.amqp]\nlogin_refusal_delay_ms = 0\n\
         [[auth.users]]\nname = \"CN=shop,O=Tests\"\npermissions = [{{ vhost = \"/\", read = \".*\" }}]\n\
         [listeners.amqps]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n"
    )));
    let address = gateway.address("amqps");

    let (start, response) = log_in(&mut connect(&address, &authority, Some(&authority.certify("shop"))));
    assert!(contains(&start, "PLAIN AMQPLAIN EXTERNAL"));
    assert_eq!(response, CONNECTION_TUNE);
    let (_, response) = log_in(&mut connect(&address, &authority, Some(&authority.certify("nobody"))));
    assert_eq!(response, CONNECTION_CLOSE);

    // An untrusted certificate, a missing certificate and plain TCP are each rejected and logged.
    let assert_rejected = |mut stream: Box<dyn ReadWrite>, reason: &str| {
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        assert!(!contains(&response, "PLAIN"), "{reason}");
        wait_until(reason, || gateway.log().contains(reason).then_some(()));
    };
    let untrusted = other_authority.certify("shop");
    assert_rejected(Box::new(connect(&address, &authority, Some(&untrusted))), "invalid peer certificate");
    // Handshake failures are logged at most once per second, so retry until the line appears.
    wait_until("the missing certificate to be logged", || {
        let mut stream = connect(&address, &authority, None);
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let _ = stream.read_to_end(&mut Vec::new());
        gateway.log().contains("peer sent no certificates").then_some(())
    });
    wait_until("the plain connection to be logged", || {
        let mut stream = TcpStream::connect(&address).expect("connect");
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let _ = stream.read_to_end(&mut Vec::new());
        gateway.log().contains("corrupt message").then_some(())
    });
}

/// Connects to an AMQP listener, and returns whether that resumed a session.
fn is_resumed(address: &str, config: &Arc<ClientConfig>) -> bool {
    let mut stream = connect_with(address, Arc::clone(config));
    stream.write_all(b"AMQP\0\0\x09\x01").expect("write");
    // Session tickets precede the server's first frame.
    read_method(&mut stream);
    stream.conn.handshake_kind() == Some(HandshakeKind::Resumed)
}

#[test]
fn sessions_outlast_other_clients_and_reloads_until_the_certificates_change() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let [first, second] = ["first", "second"].map(|name| authority.certify(name));
    let settings =
        |server| format!("[listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {}\n", tls_setting(server, None));
    let gateway = Gateway::start_with(Options::default().config(&settings(&first)));
    let address = gateway.address("amqps");
    let config = client_config(&authority, None);
    assert!(!is_resumed(&address, &config));
    // Their sessions exceed the server's cache.
    for _ in 0..300 {
        assert!(!is_resumed(&address, &client_config(&authority, None)));
    }
    assert!(is_resumed(&address, &config));

    for (server, expected) in [(&first, [true, true]), (&second, [false, true])] {
        assert!(reload(&gateway, &settings(server)).contains("reloaded"));
        assert_eq!([(); 2].map(|()| is_resumed(&address, &config)), expected, "{:?}", server.certificate);
    }
}

#[test]
fn sessions_are_resumed_only_without_client_certificates() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let server = authority.certify("server");
    let client = authority.certify("shop");
    for clients in [None, Some(authority.file.as_path())] {
        let tls = tls_setting(&server, clients);
        let gateway = Gateway::start_with(Options::default().config(&format!(
            "[[auth.users]]\nname = 'shop'\npassword = 'secret'\npermissions = [{{ vhost = '/' }}]\n\
             [listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {tls}\n"
        )));
        let address = gateway.address("amqps");
        let config = client_config(&authority, Some(&client));
        assert!(!is_resumed(&address, &config));
        assert_eq!(is_resumed(&address, &config), clients.is_none(), "client authority: {clients:?}");
    }
}

#[test]
fn both_spellings_of_a_certificate_name_log_in() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let users = [
        ("CN=a,2.5.4.65=p", authority.certify_with("a", PSEUDONYM, UTF8_STRING, "p")),
        ("CN=b,PSEUDONYM=p", authority.certify_with("b", PSEUDONYM, UTF8_STRING, "p")),
        ("CN=c,2.5.4.24=12", authority.certify_with("c", X121_ADDRESS, NUMERIC_STRING, "12")),
        (
            r"CN=d,2.5.4.24=\<\<18\,2\,49\,50\>\>",
            authority.certify_with("d", X121_ADDRESS, NUMERIC_STRING, "12"),
        ),
    ];
    let tls = tls_setting(&authority.certify("server"), Some(&authority.file));
    let mut options =
        Options::default().config(&format!("[listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {tls}\n"));
    for (name, _) in &users {
        options =
            options.config(&format!("[[auth.users]]\nname = '{name}'\npermissions = [{{ vhost = '/' }}]\n"));
    }
    let gateway = Gateway::start_with(options);
    for (name, certificate) in &users {
        let (_, response) = log_in(&mut connect(&gateway.address("amqps"), &authority, Some(certificate)));
        assert_eq!(response, CONNECTION_TUNE, "{name}");
    }
}

#[test]
fn unusable_certificates_and_keys_are_reported_with_their_cause() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let with_key = |label: &str| {
        let files = authority.certify(label);
        write_pem(&files.key, label, &[0x30, 0]);
        files
    };
    let on_one_line = |name: &str, separator: &str| {
        let files = authority.certify(name);
        let pem = std::fs::read_to_string(&files.key).expect("read");
        std::fs::write(&files.key, pem.replace('\n', separator)).expect("write");
        files
    };
    let misplaced_markers = "is not valid PEM: the BEGIN and END markers must each be on their own line\n";
    for (files, cause) in [
        (on_one_line("spaces", " "), misplaced_markers),
        (on_one_line("escapes", "\\n"), misplaced_markers),
        (
            CertificateFiles {
                key: "-----BEGIN PRIVATE KEY----- MC4C".into(),
                ..authority.certify("pasted")
            },
            "key_file = ***: cannot be read",
        ),
        (authority.certify_version_1("old"), "is an X.509 v1 certificate"),
        (with_key("ENCRYPTED PRIVATE KEY"), "is encrypted; remove the passphrase"),
        (with_key("PRIVATE KEY"), "of an unsupported type"),
        (
            CertificateFiles { key: authority.certify("a").key, ..authority.certify("b") },
            "does not match certificate_file",
        ),
    ] {
        let config = format!("[listeners.http]\ntls = {}", tls_setting(&files, None));
        std::fs::write(dir.path().join("c.toml"), config).expect("write");
        let (code, _, error) = run(&["--check", "--config", "c.toml"], &[], dir.path());
        assert_eq!(code, Some(2), "{error}");
        assert!(error.contains(cause), "{error}");
    }
}

trait ReadWrite: Read + Write {}
impl<T: Read + Write> ReadWrite for T {}

#[test]
fn requests_and_event_streams_are_served_over_tls() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let tls = tls_setting(&authority.certify("server"), None);
    let config = format!("[listeners.cloudevents]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let address = gateway.address("cloudevents");

    let mut events = connect(&address, &authority, None);
    events
        .write_all(b"GET /v1/sse?topic=t HTTP/1.1\r\nhost: a\r\naccept: text/event-stream\r\n\r\n")
        .expect("write");
    let mut received = Vec::new();
    let mut read_until = |needle: &str| {
        let mut buffer = vec![0; 64 * 1024];
        while !contains(&received, needle) {
            let bytes = events.read(&mut buffer).expect("read event stream");
            assert!(bytes > 0, "the stream ended before {needle}");
            received = [&received[received.len().saturating_sub(needle.len())..], &buffer[..bytes]].concat();
        }
    };
    read_until("subscribed");

    // Overfill the socket buffers. The last event must be flushed although no further write follows it.
    let data = "x".repeat(900_000);
    for id in 1..=12 {
        let event = format!(
            "{{\"specversion\":\"1.0\",\"id\":\"{id}\",\"source\":\"/t\",\"type\":\"t\",\"data\":\"{data}{id}\"}}"
        );
        let mut publisher = connect(&address, &authority, None);
        let head = "POST /v1/topics/t/events HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\
                    content-type: application/cloudevents+json\r\n";
        write!(publisher, "{head}content-length: {}\r\n\r\n{event}", event.len()).expect("write");
        let mut response = String::new();
        let _ = publisher.read_to_string(&mut response);
        assert!(response.starts_with("HTTP/1.1 202"), "{response}");
    }
    read_until("x12\"}");
}

#[test]
fn cli_clients_connect_only_to_trusted_servers() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let other_authority = Authority::new(dir.path(), "others");
    let tls = tls_setting(&authority.certify("server"), None);
    let config = format!("[listeners.cloudevents]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let url = format!("https://{}", gateway.address("cloudevents"));
    let client = |trusted: &Authority, arguments: &[&str]| {
        let authority = trusted.file.to_str().expect("a path");
        run(&[arguments, &["--url", &url]].concat(), &[("SSL_CERT_FILE", authority)], dir.path())
    };
    let (code, _, err) = client(&authority, &["pub", "news", "7"]);
    assert_eq!(code, Some(0), "{err}");
    let (code, out, err) = client(&authority, &["sub", "news", "--from", "earliest", "--count", "1"]);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("\"data\":7"), "{out}");
    let (code, _, err) = client(&other_authority, &["pub", "news", "8"]);
    assert_eq!(code, Some(1));
    assert!(err.contains("set SSL_CERT_FILE"), "{err}");
}
