//! Parses `amqp://` and `amqps://` URLs. No error quotes a part that may hold a password.

use framegate_adaptor_api::internal::{BrokerUrl, RemoteServer};

const SCHEMES: [(&str, u16); 2] = [("amqp", 5672), ("amqps", 5671)];
const HEARTBEAT_S: u16 = 10;

/// A broker's address and login. It has no `Debug`, because it holds a password.
pub(super) struct Address {
    pub(super) server: RemoteServer,
    pub(super) login: Login,
}

pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
    /// Whether the client certificate identifies the user.
    pub(super) is_external: bool,
    pub(super) vhost: String,
    pub(super) heartbeat_s: u16,
}

impl Login {
    /// The login of a URL without credentials.
    pub(super) fn guest(vhost: &str) -> Self {
        let user = "guest".to_owned();
        let password = "guest".to_owned();
        Self { user, password, is_external: false, vhost: vhost.to_owned(), heartbeat_s: HEARTBEAT_S }
    }
}

impl Address {
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        let address = Self::parse_any_host(url)?;
        if address.server.host.is_empty() { Err("expected a host".to_owned()) } else { Ok(address) }
    }

    fn parse_any_host(url: &str) -> Result<Self, String> {
        let url =
            BrokerUrl::parse(url, SCHEMES, "expected amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps://")?;
        let mut login = Login::guest(if url.path.is_empty() { "/" } else { &url.path });
        if login.vhost.len() > 255 {
            return Err("expected a vhost of at most 255 bytes".to_owned());
        }
        if let Some(credentials) = url.credentials {
            (login.user, login.password) = credentials;
        }
        for (name, value) in &url.parameters {
            read_parameter(name, value, &mut login)?;
        }
        if login.is_external && !url.server.has_certificate() {
            return Err("a client certificate needs both certfile and keyfile".to_owned());
        }
        Ok(Self { server: url.server, login })
    }
}

/// Returns the vhost of a URL without a host, by which a shovel means its own broker.
pub(crate) fn local_vhost(url: &str) -> Option<String> {
    let address = Address::parse_any_host(url).ok()?;
    address.server.host.is_empty().then_some(address.login.vhost)
}

fn read_parameter(name: &str, value: &str, login: &mut Login) -> Result<(), String> {
    let invalid = |expected: &str| format!("invalid {name} {value:?}: expected {expected}");
    match name {
        "heartbeat" => {
            let seconds = value.parse().ok().filter(|seconds| *seconds > 0);
            login.heartbeat_s = seconds.ok_or_else(|| invalid("1 to 65535 seconds"))?;
        }
        "auth_mechanism" if value.eq_ignore_ascii_case("external") => login.is_external = true,
        "auth_mechanism" if value.eq_ignore_ascii_case("plain") => {}
        "auth_mechanism" => return Err(invalid("plain or external")),
        _ => {
            let others = BrokerUrl::TLS_PARAMETERS;
            return Err(format!(
                "unknown parameter '{name:.40}': expected heartbeat, auth_mechanism, {others}"
            ));
        }
    }
    Ok(())
}
