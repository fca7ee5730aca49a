//! Converts one of Mosquitto's listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use framegate_adaptor_api::serde_json::{Value, json};

use super::conf::Options;
use super::files::{Files, Line, split_word};

/// Options without an equivalent that restrict a listener's clients. Ignoring one would widen access.
const RESTRICTIONS: &str =
    "clientid_prefixes crlfile psk_hint mount_point bind_interface enable_proxy_protocol";
const PLUGINS: [&str; 4] = ["plugin", "auth_plugin", "global_plugin", "plugin_use"];

/// Returns the advice for a listener whose logins a plugin decides.
pub(super) fn plugin_advice(options: &Options) -> Option<String> {
    let line = PLUGINS.into_iter().find_map(|key| options.get(key))?;
    Some(line.message(format!(
        "the {} {:?} decides the logins, and cannot be imported; import a copy of the file that has a password_file \
         in its place, which may be empty, and then recreate the users with `framegate users add`, or let \
         [auth.http] ask your own service",
        line.key(),
        line.word()
    )))
}

pub(super) struct Listener {
    /// The name of the built-in listener that serves the same transport.
    pub(super) kind: &'static str,
    pub(super) address: SocketAddr,
    /// Whether the file names no port or address, so that Mosquitto's version decides the address.
    pub(super) has_default_address: bool,
    pub(super) tls: Option<Value>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) acl_file: Option<PathBuf>,
    pub(super) allows_anonymous: bool,
    /// Whether a client's certificate names its user.
    pub(super) has_certificate_users: bool,
    /// Whether Mosquitto replaces each client id with the user name.
    pub(super) replaces_client_id: bool,
}

impl Listener {
    /// Fails with the reason why the listener cannot be imported.
    pub(super) fn new(options: &Options, files: &Files) -> Result<Self, String> {
        if let Some(advice) = plugin_advice(options) {
            return Err(advice);
        }
        if let Some(line) = RESTRICTIONS.split(' ').find_map(|key| options.get(key)) {
            return Err(
                line.message(format!("{} has no equivalent, and ignoring it could widen access", line.key()))
            );
        }
        let tls = tls(options, files)?;
        let has_certificate_users =
            tls.as_ref().and_then(|tls| tls["client_name"].as_str()).is_some_and(|name| name != "none");
        let kind = match options.get("protocol").filter(|line| line.word() != "mqtt") {
            None if tls.is_some() => "mqtts",
            None => "mqtt",
            Some(line) if line.word() != "websockets" => return Err(line.invalid("mqtt or websockets")),
            Some(line) if has_certificate_users => {
                return Err(line.message("certificates cannot log in over WebSocket"));
            }
            Some(_) => "mqtt-ws",
        };
        // Without a configured listener, Mosquitto serves anonymous clients on loopback.
        let address = address(options)?;
        let allows_anonymous = options.flag("listener_allow_anonymous")?.or(options.flag("allow_anonymous")?);
        let replaces_client_id = options.is_on("use_username_as_clientid")?;
        let file = |key: &str| options.get(key).map(|line| files.locate(line));
        let listener = Self {
            kind,
            address: address.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, 1883))),
            has_default_address: address.is_none(),
            tls,
            password_file: file("password_file").filter(|_| !has_certificate_users),
            acl_file: file("acl_file"),
            allows_anonymous: allows_anonymous.unwrap_or(address.is_none())
                && !has_certificate_users
                && !replaces_client_id,
            has_certificate_users,
            replaces_client_id,
        };
        if !listener.allows_anonymous && !listener.has_users() {
            return Err(format!(
                "{} admits no client; add a password_file, or `allow_anonymous true`, which was the default before Mosquitto 2",
                listener.address
            ));
        }
        Ok(listener)
    }

    pub(super) fn has_users(&self) -> bool {
        self.password_file.is_some() || self.has_certificate_users
    }

    /// Returns whether the two listeners disagree about users, which in framegate apply to the whole server.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let passwords = self.password_file.as_ref().zip(other.password_file.as_ref());
        self.has_users()
            && other.has_users()
            && (self.acl_file != other.acl_file || passwords.is_some_and(|(ours, theirs)| ours != theirs))
    }
}

fn address(options: &Options) -> Result<Option<SocketAddr>, String> {
    let (line, port, host) = match (options.get("listener"), options.get("port"), options.get("bind_address"))
    {
        (Some(line), _, _) => (line, line.word(), split_word(split_word(line.value()).1).0),
        (None, port, Some(host)) => (host, port.map_or("1883", Line::word), host.word()),
        (None, Some(port), None) => (port, port.word(), ""),
        (None, None, None) => return Ok(None),
    };
    let is_ipv6 = options.get("socket_domain").is_some_and(|domain| domain.word() == "ipv6");
    let ip: Option<IpAddr> = match if host.starts_with('#') { "" } else { host } {
        "" if is_ipv6 => Some(Ipv6Addr::UNSPECIFIED.into()),
        "" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        other => other.parse().ok(),
    };
    match (ip, port.parse::<u16>()) {
        (Some(ip), Ok(port)) => Ok(Some(SocketAddr::new(ip, port))),
        _ => Err(line.invalid("a TCP port and an IP address")),
    }
}

/// Returns the listener's `tls` table.
fn tls(options: &Options, files: &Files) -> Result<Option<Value>, String> {
    let client_name =
        match (options.is_on("use_identity_as_username")?, options.is_on("use_subject_as_username")?) {
            (true, _) => "common_name",
            (false, true) => "distinguished_name",
            (false, false) => "none",
        };
    let verifies_clients = options.is_on("require_certificate")? || client_name != "none";
    if !verifies_clients && options.get("certfile").is_none() {
        return Ok(None);
    }
    let file = |key: &str| match options.get(key) {
        Some(line) => Ok(files.locate(line).display().to_string()),
        None => Err(format!("its TLS options need a {key}")),
    };
    let certificate = file("certfile")?;
    let key = file("keyfile")?;
    let mut tls = json!({ "certificate_file": certificate, "key_file": key });
    if verifies_clients {
        tls["client_authority_file"] = file("cafile")?.into();
        tls["client_name"] = client_name.into();
    }
    Ok(Some(tls))
}
