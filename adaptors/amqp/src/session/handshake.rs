//! The connection handshake: server properties, SASL credentials and tuning.

use framegate_adaptor_api::session::{CREDENTIAL_BYTES_MAX, Credentials, Outbound, Secret};
use framegate_management::identity::JWT_USER_PREFIX;

use super::connection::{Capabilities, ConnectionState};
use crate::codec::{FRAME_MIN_BYTES, Long, Method, MethodId, Table, TableWriter, Value, put_method};
use crate::failure::{Code, Failure};
use crate::headers::ADAPTOR;
use crate::settings::Settings;

const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The product name in the server properties. Celery infers the semantics of `basic.qos` from the product and
/// version, and stalls with other products.
const PRODUCT: &str = "RabbitMQ";
/// The last RabbitMQ version with the same `basic.qos` semantics.
pub(crate) const VERSION: &str = "3.13.7";

const START_OK: MethodId = MethodId::new(10, 11);
const TUNE_OK: MethodId = MethodId::new(10, 31);

/// Writes `connection.start`. EXTERNAL is offered if the client presented a certificate.
pub(super) fn put_start(offer_external: bool, out: &mut Outbound) {
    let mut properties = bytes::BytesMut::new();
    let mut table = TableWriter::begin(&mut properties);
    let mut capabilities = table.table("capabilities");
    for name in CAPABILITIES {
        capabilities.flag(name, true);
    }
    capabilities.end();
    for (key, value) in [
        ("cluster_name", "framegate"),
        ("copyright", "The framegate authors"),
        ("information", "framegate, licensed under the Apache License 2.0"),
        ("platform", concat!("framegate ", env!("CARGO_PKG_VERSION"))),
        ("product", PRODUCT),
        ("version", VERSION),
    ] {
        table.text(key, value.as_bytes());
    }
    table.end();
    let start = Method::ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: Table::parse(properties.get(4..).unwrap_or_default()).unwrap_or_default(),
        mechanisms: Long(if offer_external { b"PLAIN AMQPLAIN EXTERNAL" } else { b"PLAIN AMQPLAIN" }),
        locales: Long(b"en_US"),
    };
    put_method(out.buffer(), 0, &start);
}

/// Writes `connection.tune`.
pub(super) fn put_tune(settings: &Settings, out: &mut Outbound) {
    let tune = Method::ConnectionTune {
        channel_max: settings.channel_max,
        frame_max: settings.frame_max,
        heartbeat: settings.heartbeat_s,
    };
    put_method(out.buffer(), 0, &tune);
}

/// Reads the capabilities from the client properties.
pub(super) fn capabilities(client: &Table<'_>) -> Capabilities {
    let Some(Value::Table(table)) = client.get("capabilities") else { return Capabilities::default() };
    let has = |name| table.get(name) == Some(Value::Bool(true));
    Capabilities {
        authentication_failure_close: has("authentication_failure_close"),
        consumer_cancel_notify: has("consumer_cancel_notify"),
        connection_blocked: has("connection.blocked"),
        vhost_token: has(crate::client::vhost_token::CAPABILITY),
    }
}

/// Parses a SASL response. `certificate_name` is the name in the client's certificate.
///
/// ```text
/// PLAIN     [authzid] NUL user NUL password
/// AMQPLAIN  entries of a table without its length: LOGIN, PASSWORD
/// EXTERNAL  ignored; requires a client certificate
/// ```
///
/// # Errors
/// 503 for a mechanism that is not offered, 502 for a malformed response, with RabbitMQ's texts.
pub(crate) fn credentials(
    mechanism: &[u8],
    response: &[u8],
    certificate_name: Option<&str>,
) -> Result<Credentials, Failure> {
    let invalid = |problem: &str| {
        let name = String::from_utf8_lossy(mechanism);
        Failure::new(Code::CommandInvalid, START_OK, format!("{problem} authentication mechanism '{name}'"))
    };
    let pair = match mechanism {
        b"PLAIN" => plain(response),
        b"AMQPLAIN" => amqplain(response),
        b"EXTERNAL" => {
            let name = certificate_name.ok_or_else(|| invalid("invalid"))?;
            return Ok(Credentials::Certificate(name.to_owned()));
        }
        _ => return Err(invalid("unknown")),
    };
    // The response may contain a password, so the error does not quote it.
    let malformed = || Failure::new(Code::SyntaxError, START_OK, "response invalid");
    let (user, password) = pair.ok_or_else(malformed)?;
    if user.len().max(password.len()) > CREDENTIAL_BYTES_MAX {
        return Err(malformed());
    }
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| malformed());
    Ok(Credentials::Password { user: text(user)?, password: Secret(text(password)?) })
}

fn plain(response: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = response.splitn(3, |byte| *byte == 0);
    let _authorization_id = parts.next()?;
    let user = parts.next()?;
    let password = parts.next()?;
    Some((user, password))
}

fn amqplain(response: &[u8]) -> Option<(&[u8], &[u8])> {
    let table = Table::parse(response).ok()?;
    match (table.get("LOGIN")?, table.get("PASSWORD")?) {
        (Value::Str(user), Value::Str(password)) => Some((user, password)),
        _ => None,
    }
}

/// Handles `connection.update-secret`. Returns whether the reply waits for the new token to be verified.
pub(super) fn update_secret(connection: &ConnectionState, secret: &[u8], out: &mut Outbound) -> bool {
    let has_token = connection.decode_context.user.starts_with(JWT_USER_PREFIX);
    if has_token {
        out.renew_login(Credentials::Token(Secret(String::from_utf8_lossy(secret).into_owned())));
    } else {
        let reason = "only a login with a JSON Web Token can be renewed";
        connection.state().warn_ignored(ADAPTOR, "connection.update-secret", reason);
        put_method(out.buffer(), 0, &Method::ConnectionUpdateSecretOk {});
    }
    has_token
}

/// Validates the limits in `connection.tune-ok`. Fails with 530, naming the limit.
pub(super) fn check_tune(settings: &Settings, channel_max: u16, frame_max: u32) -> Result<(), Failure> {
    check_limit("channel_max", channel_max.into(), 1, settings.channel_max.into())?;
    check_limit("frame_max", frame_max, FRAME_MIN_BYTES, settings.frame_max)
}

fn check_limit(field: &str, value: u32, min: u32, max: u32) -> Result<(), Failure> {
    let reject = |text| Err(Failure::new(Code::NotAllowed, TUNE_OK, text));
    if value == 0 || value > max {
        return reject(format!(
            "negotiated {field} = {value} is higher than the maximum allowed value ({max})"
        ));
    }
    if value < min {
        return reject(format!(
            "negotiated {field} = {value} is lower than the minimum allowed value ({min})"
        ));
    }
    Ok(())
}
