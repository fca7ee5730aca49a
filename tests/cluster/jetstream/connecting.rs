//! Credentials, TLS, and servers or streams that cannot hold the log.

use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use framegate_storage::{ShardStore, StoreError};
use framegate_storage_jetstream::{JetStreamStore, Options};
use harness::Gateway;
use serde_json::{Value, json};

use super::{Log, SHARD, without_heartbeats};
use crate::nats::Nats;
use crate::tls_authority::Authority;

#[track_caller]
fn assert_refused(options: &Options, cause: &str) {
    let error = JetStreamStore::open(options.clone()).err().expect("refused");
    assert!(matches!(&error, StoreError::Misconfigured { detail } if detail.contains(cause)), "{error}");
}

/// Asserts that a store with these options can write and read, and that earlier refusals created no stream.
fn assert_accepted(options: Options) {
    assert!(JetStreamStore::open_existing(options.clone()).expect("connect failed").is_none());
    let mut log = Log::open(options);
    log.write(600 << 10);
    log.fetch(0).expect("fetch failed");
}

#[test]
fn an_unreachable_server_is_named() {
    // A bound socket that does not listen refuses connections, and keeps other tests off the port.
    let socket = tokio::net::TcpSocket::new_v4().expect("socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("free port");
    let address = socket.local_addr().expect("address").to_string();
    let mut options = Options::new(vec![address.clone()]);
    options.timeout = Duration::from_millis(100);
    let error = JetStreamStore::open(options).err().expect("refused");
    let expected = format!("cannot connect to NATS at {address}");
    assert!(matches!(&error, StoreError::Unavailable { detail } if detail.contains(&expected)), "{error}");
}

#[test]
fn a_password_is_checked_and_minimal_permissions_suffice() {
    let nats = Nats::with_config(
        r#"authorization { timeout: 30, users: [{ user: gateway, password: secret, permissions: {
            publish: ["fg.framegate.>", "$JS.API.STREAM.>", "$JS.API.DIRECT.GET.>", "_INBOX.>"]
            subscribe: ["fg.framegate.*.full", "_INBOX.>"]
        } }] }"#,
    );
    let mut options = nats.options();
    assert_refused(&options, "rejected the credentials");
    options.user = Some("gateway".into());
    options.password = Some("wrong".into());
    assert_refused(&options, "rejected the credentials");
    options.password = Some("secret".into());
    assert_accepted(options.clone());

    // The account's limits cannot be read with these permissions, which must not hold up anything else.
    let mut log = Log::open(options);
    assert_eq!(log.store.usage(SHARD).free_bytes, None);
    log.write(100);
    log.snapshot(0, &["state".into()]);
    assert!(log.store.snapshot(SHARD).expect("read failed").is_some());
}

#[test]
fn a_gateway_reconnects_with_the_new_content_of_its_secret_file() {
    // Each login is a setting of the NATS server, and the secret that it accepts.
    let passwords =
        ["first", "second"].map(|text| (format!("user: gateway, password: {text}"), text.to_owned()));
    let tokens = ["first", "second"].map(|text| (format!("token: {text}"), text.to_owned()));
    let keys = [(b'U', 1), (b'U', 2)].map(NKey::new);
    let keys = keys.map(|key| (format!("users: [{{ nkey: {} }}]", key.public()), key.seed()));
    let config = |login: &str| format!("authorization {{ timeout: 30, {login} }}");
    for (kind, [first, second]) in [("PASSWORD", passwords), ("TOKEN", tokens), ("NKEY", keys)] {
        let mut nats = Nats::with_config(&config(&first.0));
        let file = tempfile::NamedTempFile::new().expect("temporary file");
        std::fs::write(&file, first.1 + "\n").expect("write failed");
        let mut options = crate::gateways::options(&nats, "g0", "")
            .env(&format!("FRAMEGATE_STORAGE__JETSTREAM__{kind}_FILE"), &file.path().to_string_lossy());
        if kind == "PASSWORD" {
            options = options.env("FRAMEGATE_STORAGE__JETSTREAM__USER", "gateway");
        }
        let gateway = Gateway::start_with(options);
        // While the file is empty, the first secret still applies.
        for (content, login) in [(String::new(), first.0), (second.1 + "\n", second.0)] {
            std::fs::write(&file, content).expect("write failed");
            nats.reconfigure(&config(&login));
            let published = gateway.http().publish_bytes("t", b"1");
            assert_eq!(published.status, 202, "{login}: {}", published.text());
        }
    }
}

#[test]
fn tls_first_reaches_a_server_that_sends_no_greeting() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "trusted");
    let server = authority.certify("nats");
    let nats = Nats::with_config(&format!(
        "tls {{ cert_file: {:?}, key_file: {:?}, handshake_first: true, timeout: 30 }}",
        server.certificate, server.key
    ));
    let mut options = nats.options();
    options.timeout = Duration::from_secs(2);
    let error = JetStreamStore::open(options).err().expect("refused");
    assert!(error.to_string().contains("set tls_first"), "{error}");

    let gateway = Gateway::start_with(
        crate::gateways::options(&nats, "g0", "")
            .env("FRAMEGATE_STORAGE__JETSTREAM__TLS_FIRST", "true")
            .env("FRAMEGATE_STORAGE__JETSTREAM__AUTHORITY_FILE", &authority.file.to_string_lossy()),
    );
    assert_eq!(gateway.http().publish_bytes("t", b"1").status, 202);
}

#[test]
fn max_bytes_limits_a_new_stream_and_leaves_an_existing_one_unchanged() {
    let nats = Nats::with_config(
        "accounts { A { jetstream { max_file: 256MB, max_bytes_required: true }, users: [{ user: a }] } }\n\
         no_auth_user: a",
    );
    let mut options = nats.options();
    assert_refused(&options, "set max_bytes");
    options.max_bytes = Some(1 << 30);
    assert_refused(&options, "set max_bytes to less than 1073741824");

    let [owner, standby] = [("g0", "64MiB"), ("g1", "32MiB")].map(|(node, limit)| {
        let options = crate::gateways::options(&nats, node, "");
        Gateway::start_with(options.env("FRAMEGATE_STORAGE__JETSTREAM__MAX_BYTES", limit))
    });
    assert_eq!(nats.stream_api("INFO", &json!({}))["config"]["max_bytes"], 67_108_864);
    assert!((1.0..=67_108_864.0).contains(&owner.metric("framegate_storage_free_bytes")));
    assert!(!owner.log().contains("nats stream edit"), "{}", owner.log());
    assert!(standby.log().contains("edit FG_framegate_0 --max-bytes 33554432"), "{}", standby.log());
}

#[test]
fn both_sides_verify_certificates() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "trusted");
    let stranger = Authority::new(dir.path(), "stranger");
    let server = authority.certify("nats");
    let client = authority.certify("gateway");
    let nats = Nats::with_config(&format!(
        "tls {{ cert_file: {:?}, key_file: {:?}, ca_file: {:?}, verify: true, timeout: 30 }}",
        server.certificate, server.key, authority.file
    ));
    let mut options = nats.options();
    options.authority_file = Some(stranger.file);
    assert_refused(&options, "invalid peer certificate");
    options.authority_file = Some(authority.file);
    assert_refused(&options, "CertificateRequired");
    options.certificate_file = Some(client.certificate.clone());
    options.key_file = Some(client.certificate);
    assert_refused(&options, "private key");
    let pem = std::fs::read_to_string(&client.key).expect("read");
    let damaged = dir.path().join("damaged.key");
    options.key_file = Some(damaged.clone());
    for separator in [" ", "\\n"] {
        std::fs::write(&damaged, pem.replace('\n', separator)).expect("write");
        assert_refused(&options, "private key: the BEGIN and END markers");
    }
    options.key_file = Some(client.key);
    assert_accepted(options.clone());

    let plaintext = Nats::single();
    options.servers = plaintext.urls();
    assert_refused(&options, "TLS");
}

#[test]
fn a_mismatched_stream_is_refused_and_left_unchanged() {
    let nats = Nats::single();
    let mut replicated = nats.options();
    replicated.replicas = 3;
    assert_refused(&replicated, "cannot create 3 replicas of stream FG_framegate_0");
    Log::open(without_heartbeats(&nats)).write(100);
    nats.configure_stream("discard", "old");
    nats.configure_stream("max_age", 3_600_000_000_000_u64);
    let before = nats.stream_api("INFO", &json!({}));
    assert_refused(
        &replicated,
        "stream FG_framegate_0 has num_replicas 1, expected 3; discard \"old\", expected \"new\"; \
         max_age 3600000000000, expected 0",
    );
    let after = nats.stream_api("INFO", &json!({}));
    assert_eq!((&after["config"], &after["state"]), (&before["config"], &before["state"]));
}

#[test]
fn an_unsuitable_server_is_refused() {
    assert_refused(&Nats::with_config("max_payload: 65536").options(), "max_payload 65536");
    let no_jetstream = Nats::with_config("accounts { A { users: [{ user: a }] } }\nno_auth_user: a");
    assert_refused(&no_jetstream.options(), "not enabled for account");
}

#[test]
fn a_credentials_file_logs_in_and_can_be_replaced() {
    let [operator, system, account, user] = [(b'O', 1), (b'A', 2), (b'A', 3), (b'U', 4)].map(NKey::new);
    let limits =
        json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "disk_storage": -1, "streams": -1 });
    let config = |revocations: Value| {
        let claims = json!({ "type": "account", "limits": limits, "revocations": revocations });
        let accounts = json!({
            system.public(): operator.issue(&system, json!({ "type": "account" })),
            account.public(): operator.issue(&account, claims),
        });
        format!(
            "operator: {:?}\nsystem_account: {:?}\nresolver: MEMORY\nresolver_preload: {accounts}",
            operator.issue(&operator, json!({ "type": "operator" })),
            system.public()
        )
    };
    let mut nats = Nats::with_config(&config(json!({})));
    let file = tempfile::NamedTempFile::new().expect("temporary file");
    let write_credentials = |user: &NKey, key: &NKey| {
        let jwt = account.issue(user, json!({ "type": "user", "subs": -1, "data": -1, "payload": -1 }));
        let section =
            |label: &str, text: &str| format!("-----BEGIN {label}-----\n{text}\n------END {label}------\n\n");
        std::fs::write(&file, section("NATS USER JWT", &jwt) + &section("USER NKEY SEED", &key.seed()))
            .expect("write failed");
    };
    let mut options = nats.options();
    options.credentials_file = Some(file.path().to_owned());
    assert_refused(&options, "invalid credentials_file");
    let successor = NKey::new((b'U', 5));
    write_credentials(&user, &successor);
    assert_refused(&options, "rejected the credentials");
    write_credentials(&user, &user);
    assert_accepted(options.clone());

    let mut log = Log::open(options);
    write_credentials(&successor, &successor);
    nats.reconfigure(&config(json!({ user.public(): 2 })));
    log.write(100);
}

/// The Ed25519 identity of a NATS operator, account or user.
struct NKey {
    prefix: u8,
    seed: [u8; 32],
    pair: Ed25519KeyPair,
}

impl NKey {
    /// Derives a key from a seed byte. `role` is `O` (operator), `A` (account) or `U` (user).
    fn new((role, seed): (u8, u8)) -> Self {
        let seed = [seed; 32];
        Self {
            prefix: (role - b'A') << 3,
            seed,
            pair: Ed25519KeyPair::from_seed_unchecked(&seed).expect("key"),
        }
    }

    fn public(&self) -> String {
        encode_key(&[self.prefix], self.pair.public_key().as_ref())
    }

    fn seed(&self) -> String {
        encode_key(&[((b'S' - b'A') << 3) | (self.prefix >> 5), self.prefix << 3], &self.seed)
    }

    /// Signs a JWT for `subject`.
    fn issue(&self, subject: &Self, mut claims: Value) -> String {
        claims["version"] = 2.into();
        let header = json!({ "typ": "JWT", "alg": "ed25519-nkey" });
        let body = json!({ "iss": self.public(), "sub": subject.public(), "iat": 1, "nats": claims });
        let text = [header, body].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(self.pair.sign(text.as_bytes())))
    }
}

/// Appends a CRC-16 and encodes the result in base32.
fn encode_key(prefix: &[u8], key: &[u8]) -> String {
    let mut bytes = [prefix, key].concat();
    let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
    let crc = bytes.iter().fold(0, |crc: u16, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift));
    bytes.extend(crc.to_le_bytes());
    let bit = |index: usize| bytes.get(index / 8).map_or(0, |byte| usize::from(byte >> (7 - index % 8)) & 1);
    let digit = |start: usize| (start..start + 5).fold(0, |digit, index| digit * 2 + bit(index));
    (0..bytes.len() * 8)
        .step_by(5)
        .map(|start| char::from(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[digit(start)]))
        .collect()
}
