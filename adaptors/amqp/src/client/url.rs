//! Parses `amqp://` and `amqps://` URLs. No error quotes a part that may hold a password.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;

const PARAMETERS: &str =
    "heartbeat, cacertfile, certfile, keyfile, server_name_indication, verify or auth_mechanism";
const HEARTBEAT_S: u16 = 10;

/// A broker's address and login. It has no `Debug`, because it holds a password.
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) tls: Option<TlsOptions>,
    pub(super) login: Login,
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct TlsOptions {
    pub(super) authorities: Option<PathBuf>,
    pub(super) certificate: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) server_name: Option<String>,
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
        if address.host.is_empty() { Err("expected a host".to_owned()) } else { Ok(address) }
    }

    fn parse_any_host(url: &str) -> Result<Self, String> {
        let (is_tls, rest) = match url.split_once("://") {
            Some(("amqp", rest)) => (false, rest),
            Some(("amqps", rest)) => (true, rest),
            _ => return Err("expected amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps://".to_owned()),
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if credentials.contains(['/', '?']) || url.contains(|c: char| c.is_control() || c == ' ') {
            return Err("percent-encode the characters /, ?, @ and space within a part".to_owned());
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => {
                (host, port.parse().ok().filter(|port| *port > 0).ok_or("expected a port from 1 to 65535")?)
            }
            None => (authority, if is_tls { 5671 } else { 5672 }),
        };
        let mut login = Login::guest(&if path.is_empty() { "/".to_owned() } else { decode(path)? });
        if login.vhost.len() > 255 {
            return Err("expected a vhost of at most 255 bytes".to_owned());
        }
        if !credentials.is_empty() {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            if password == "***" {
                return Err("the password is masked; give the real one".to_owned());
            }
            (login.user, login.password) = (decode(user)?, decode(password)?);
        }
        let tls = read_query(query, &mut login)?;
        if !is_tls && tls != TlsOptions::default() {
            return Err("TLS parameters need amqps://".to_owned());
        }
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port, tls: is_tls.then_some(tls), login })
    }
}

/// Returns the vhost of a URL without a host, by which a shovel means its own broker.
pub(crate) fn local_vhost(url: &str) -> Option<String> {
    Address::parse_any_host(url).ok().filter(|address| address.host.is_empty()).map(|local| local.login.vhost)
}

fn read_query(query: &str, login: &mut Login) -> Result<TlsOptions, String> {
    let mut tls = TlsOptions::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = decode(value)?;
        let invalid = |expected: &str| format!("invalid {name} {value:?}: expected {expected}");
        match name {
            "heartbeat" => {
                let seconds = value.parse().ok().filter(|seconds| *seconds > 0);
                login.heartbeat_s = seconds.ok_or_else(|| invalid("1 to 65535 seconds"))?;
            }
            "cacertfile" => tls.authorities = Some(value.into()),
            "certfile" => tls.certificate = Some(value.into()),
            "keyfile" => tls.key = Some(value.into()),
            "server_name_indication" => tls.server_name = Some(value),
            "verify" if value == "verify_peer" => {}
            "verify" => return Err(invalid("verify_peer; name a private authority in cacertfile")),
            "auth_mechanism" if value.eq_ignore_ascii_case("external") => login.is_external = true,
            "auth_mechanism" if value.eq_ignore_ascii_case("plain") => {}
            "auth_mechanism" => return Err(invalid("plain or external")),
            _ => return Err(format!("unknown parameter '{name:.40}': expected {PARAMETERS}")),
        }
    }
    if tls.certificate.is_some() != tls.key.is_some() || (login.is_external && tls.key.is_none()) {
        return Err("a client certificate needs both certfile and keyfile".to_owned());
    }
    Ok(tls)
}

fn decode(text: &str) -> Result<String, String> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| "expected percent-encoded UTF-8")?.into_owned())
}
