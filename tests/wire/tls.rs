//! TLS on listeners of different kinds, with a client that checks certificates, and logins by certificate.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use harness::gateway::run;
use harness::peers::amqp::args;
use harness::{Gateway, Options, wait_until};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::tls_authority::{Authority, Certified, write_pem};

type Encrypted = StreamOwned<ClientConnection, TcpStream>;

/// A section `tls` of a listener.
fn section(server: &Certified, clients: Option<&Path>) -> String {
    let clients = clients.map(|file| format!(", client_authority_file = {file:?}")).unwrap_or_default();
    format!("{{ certificate_file = {:?}, key_file = {:?}{clients} }}", server.certificate, server.key)
}

/// A client that trusts this authority, and shows this certificate.
fn connect(address: &str, trusted: &Authority, shown: Option<&Certified>) -> Encrypted {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&trusted.file).expect("a certificate")).expect("an authority");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("versions").with_root_certificates(roots);
    let config = match shown {
        None => config.with_no_client_auth(),
        Some(shown) => {
            let chain = vec![CertificateDer::from_pem_file(&shown.certificate).expect("a certificate")];
            let key = PrivateKeyDer::from_pem_file(&shown.key).expect("a key");
            config.with_client_auth_cert(chain, key).expect("they fit")
        }
    };
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    let connection = ClientConnection::new(Arc::new(config), name).expect("a client");
    StreamOwned::new(connection, TcpStream::connect(address).expect("connected"))
}

/// Class, method and arguments of the next frame.
fn method(stream: &mut impl Read) -> ((u8, u8), Vec<u8>) {
    let mut head = [0; 7];
    stream.read_exact(&mut head).expect("a frame");
    let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    let mut payload = vec![0; size + 1];
    stream.read_exact(&mut payload).expect("its payload");
    ((payload[1], payload[3]), payload[4..size].to_vec())
}

fn contains(bytes: &[u8], word: &str) -> bool {
    bytes.windows(word.len()).any(|w| w == word.as_bytes())
}

/// What is offered, and the answer to a login by certificate.
fn log_in(stream: &mut Encrypted) -> (Vec<u8>, (u8, u8)) {
    stream.write_all(b"AMQP\0\0\x09\x01").expect("written");
    let (kind, start) = method(stream);
    assert_eq!(kind, (10, 10));
    let capabilities = [("authentication_failure_close", harness::peers::amqp::Field::Bool(true))];
    let properties = [("capabilities", harness::peers::amqp::Field::Table(capabilities.to_vec()))];
    let login = args().short(10).short(11).table(&properties).text("EXTERNAL").long_text(b"").text("en_US").0;
    let size = u32::try_from(login.len()).expect("short").to_be_bytes();
    stream.write_all(&[&[1, 0, 0], &size[..], &login, &[0xce]].concat()).expect("written");
    (start, method(stream).0)
}

#[test]
fn a_certificate_logs_in_the_user_of_its_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = Authority::new(folder.path(), "ours");
    let others = Authority::new(folder.path(), "others");
    let tls = section(&ours.certify("server"), Some(&ours.file));
    let gateway = Gateway::start_with(Options::default().config(&format!(
        "[protocols.amqp]\nlogin_refusal_delay_ms = 0\n\
         [[auth.users]]\nname = \"CN=shop,O=Tests\"\npermissions = [{{ vhost = \"/\", read = \".*\" }}]\n\
         [listeners.amqps]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n"
    )));
    let address = gateway.address("amqps");

    let (start, answer) = log_in(&mut connect(&address, &ours, Some(&ours.certify("shop"))));
    assert!(contains(&start, "PLAIN AMQPLAIN EXTERNAL"));
    assert_eq!(answer, (10, 30), "tune");
    let (_, answer) = log_in(&mut connect(&address, &ours, Some(&ours.certify("nobody"))));
    assert_eq!(answer, (10, 50), "close");

    // somebody else's certificate, none, and no TLS at all: refused, and the log says why
    let refused = |mut stream: Box<dyn ReadWrite>, reason: &str| {
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        assert!(!contains(&answer, "PLAIN"), "{reason}");
        wait_until(reason, || gateway.log().contains(reason).then_some(()));
    };
    let stranger = others.certify("shop");
    refused(Box::new(connect(&address, &ours, Some(&stranger))), "invalid peer certificate");
    // one line a second
    wait_until("a second", || {
        let mut stream = connect(&address, &ours, None);
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let _ = stream.read_to_end(&mut Vec::new());
        gateway.log().contains("peer sent no certificates").then_some(())
    });
    wait_until("another second", || {
        let mut stream = TcpStream::connect(&address).expect("connected");
        let _ = stream.write_all(b"AMQP\0\0\x09\x01");
        let _ = stream.read_to_end(&mut Vec::new());
        gateway.log().contains("corrupt message").then_some(())
    });
}

#[test]
fn both_spellings_of_a_certificate_name_log_in() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = Authority::new(folder.path(), "ours");
    let users = [
        ("CN=a,2.5.4.65=p", ours.certify_with("a", 65, 12, "p")),
        ("CN=b,PSEUDONYM=p", ours.certify_with("b", 65, 12, "p")),
        ("CN=c,2.5.4.24=12", ours.certify_with("c", 24, 18, "12")),
        (r"CN=d,2.5.4.24=\<\<18\,2\,49\,50\>\>", ours.certify_with("d", 24, 18, "12")),
    ];
    let tls = section(&ours.certify("server"), Some(&ours.file));
    let mut options =
        Options::default().config(&format!("[listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {tls}\n"));
    for (name, _) in &users {
        options =
            options.config(&format!("[[auth.users]]\nname = '{name}'\npermissions = [{{ vhost = '/' }}]\n"));
    }
    let gateway = Gateway::start_with(options);
    for (name, certificate) in &users {
        let (_, answer) = log_in(&mut connect(&gateway.address("amqps"), &ours, Some(certificate)));
        assert_eq!(answer, (10, 30), "{name}");
    }
}

#[test]
fn unusable_certificates_and_keys_are_reported_with_their_cause() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = Authority::new(folder.path(), "ours");
    let with_key = |label: &str| {
        let files = ours.certify(label);
        write_pem(&files.key, label, &[0x30, 0]);
        files
    };
    for (files, cause) in [
        (ours.certify_version_1("old"), "is an X.509 v1 certificate"),
        (with_key("ENCRYPTED PRIVATE KEY"), "is encrypted; remove the passphrase"),
        (with_key("PRIVATE KEY"), "of an unsupported type"),
        (Certified { key: ours.certify("a").key, ..ours.certify("b") }, "does not fit certificate_file"),
    ] {
        let config = format!("[listeners.http]\ntls = {}", section(&files, None));
        std::fs::write(folder.path().join("c.toml"), config).expect("written");
        let (code, _, error) = run(&["--check", "--config", "c.toml"], &[], folder.path());
        assert_eq!(code, Some(2), "{error}");
        assert!(error.contains(cause), "{error}");
    }
}

trait ReadWrite: Read + Write {}
impl<T: Read + Write> ReadWrite for T {}

#[test]
fn requests_and_event_streams_are_served_over_tls() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = Authority::new(folder.path(), "ours");
    let tls = section(&ours.certify("server"), None);
    let config = format!("[listeners.cloudevents]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let address = gateway.address("cloudevents");

    let mut events = connect(&address, &ours, None);
    events
        .write_all(b"GET /v1/sse?topic=t HTTP/1.1\r\nhost: a\r\naccept: text/event-stream\r\n\r\n")
        .expect("written");
    let mut seen = Vec::new();
    let mut read_until = |word: &str| {
        let mut buffer = vec![0; 64 * 1024];
        while !contains(&seen, word) {
            let bytes = events.read(&mut buffer).expect("the stream goes on");
            assert!(bytes > 0, "the stream ended before {word}");
            seen = [&seen[seen.len().saturating_sub(word.len())..], &buffer[..bytes]].concat();
        }
    };
    read_until("subscribed");

    // more than the buffers on the way hold while nobody reads, and nothing behind it that would push it on
    let data = "x".repeat(900_000);
    for id in 1..=12 {
        let event = format!(
            "{{\"specversion\":\"1.0\",\"id\":\"{id}\",\"source\":\"/t\",\"type\":\"t\",\"data\":\"{data}{id}\"}}"
        );
        let mut publisher = connect(&address, &ours, None);
        let head = "POST /v1/topics/t/events HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\
                    content-type: application/cloudevents+json\r\n";
        write!(publisher, "{head}content-length: {}\r\n\r\n{event}", event.len()).expect("written");
        let mut answer = String::new();
        let _ = publisher.read_to_string(&mut answer);
        assert!(answer.starts_with("HTTP/1.1 202"), "{answer}");
    }
    read_until("x12\"}");
}

#[test]
fn the_small_clients_speak_tls_with_servers_that_they_trust() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = Authority::new(folder.path(), "ours");
    let others = Authority::new(folder.path(), "others");
    let tls = section(&ours.certify("server"), None);
    let config = format!("[listeners.cloudevents]\naddr = \"127.0.0.1:0\"\ntls = {tls}\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let url = format!("https://{}", gateway.address("cloudevents"));
    let client = |trusted: &Authority, arguments: &[&str]| {
        let authority = trusted.file.to_str().expect("a path");
        run(&[arguments, &["--url", &url]].concat(), &[("SSL_CERT_FILE", authority)], folder.path())
    };
    let (code, _, err) = client(&ours, &["pub", "news", "7"]);
    assert_eq!(code, Some(0), "{err}");
    let (code, out, err) = client(&ours, &["sub", "news", "--from", "earliest", "--count", "1"]);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("\"data\":7"), "{out}");
    let (code, _, err) = client(&others, &["pub", "news", "8"]);
    assert_eq!(code, Some(1));
    assert!(err.contains("set SSL_CERT_FILE"), "{err}");
}
