//! Reads `mosquitto.conf`, and assigns each option to a listener, a bridge or the whole server.

use std::path::Path;

use super::files::{Files, Line};

/// The options that apply to the latest `listener`.
const LISTENER: &str = "protocol socket_domain certfile keyfile cafile capath crlfile psk_hint require_certificate \
    use_identity_as_username use_subject_as_username use_username_as_clientid listener_allow_anonymous mount_point \
    bind_interface plugin_use enable_proxy_protocol";
/// The options that apply to the latest `listener` only with `per_listener_settings`.
const SECURITY: &str = "allow_anonymous password_file acl_file plugin auth_plugin";
const GLOBAL: &str = "per_listener_settings max_queued_messages persistent_client_expiration global_plugin \
    clientid_prefixes";
/// The options of Mosquitto's own process and storage, which clients do not notice.
const IRRELEVANT: &str = "pid_file user persistence persistence_file persistence_location autosave_interval \
    autosave_on_changes connection_messages set_tcp_nodelay";
/// The options that apply to the latest `connection`, besides those with a prefix.
const BRIDGE: &str = "address addresses topic cleansession clientid username password notifications \
    notification_topic notifications_local_only keepalive_interval restart_timeout start_type try_private \
    round_robin idle_timeout threshold";
const BRIDGE_PREFIXES: [&str; 3] = ["bridge_", "remote_", "local_"];
/// A plugin's options need no warning besides that of the plugin.
const SILENT_PREFIXES: [&str; 3] = ["log_", "auth_opt_", "plugin_opt_"];

/// The options in the order of the file. If one is repeated, its last value applies.
#[derive(Default)]
pub(super) struct Options(Vec<Line>);

impl Options {
    pub(super) fn get(&self, key: &str) -> Option<&Line> {
        self.0.iter().rfind(|line| line.key() == key)
    }

    pub(super) fn lines(&self) -> &[Line] {
        &self.0
    }

    pub(super) fn flag(&self, key: &str) -> Result<Option<bool>, String> {
        let parse = |line: &Line| match line.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(line.invalid("true or false")),
        };
        self.get(key).map(parse).transpose()
    }

    pub(super) fn is_on(&self, key: &str) -> Result<bool, String> {
        Ok(self.flag(key)?.unwrap_or(false))
    }
}

pub(super) struct Conf {
    pub(super) global: Options,
    /// The options of each listener, including the global ones.
    pub(super) listeners: Vec<Options>,
    /// The options of each bridge, starting with its `connection`.
    pub(super) bridges: Vec<Options>,
}

impl Conf {
    pub(super) fn read(path: &Path, files: &Files, warnings: &mut Vec<String>) -> Result<Self, String> {
        let mut lines = Vec::new();
        for line in files.lines(path)? {
            match line.key() {
                "include_dir" => lines.extend(files.included_lines(&line)?),
                _ => lines.push(line),
            }
        }

        // Options before the first `listener` belong to the default listener.
        let mut global = Options::default();
        let mut default = Options::default();
        let mut listeners: Vec<Options> = Vec::new();
        let mut bridges: Vec<Options> = Vec::new();
        let mut is_configuration = false;
        for line in lines {
            let key = line.key();
            let is_in = |list: &str| list.split(' ').any(|known| known == key);
            // ACL files have these keys too, so they do not identify a mosquitto.conf.
            let may_be_acl = is_in("user topic");
            if line.value().is_empty()
                || !key.starts_with(|c: char| c.is_ascii_lowercase())
                || key.contains(['=', ':'])
                || !key.is_ascii()
            {
                return Err(line.message("expected an option of mosquitto.conf, a space and a value"));
            } else if key == "listener" {
                listeners.push(Options(vec![line]));
            } else if is_in("port bind_address") {
                default.0.push(line);
            } else if is_in(LISTENER) || (is_in(SECURITY) && global.is_on("per_listener_settings")?) {
                listeners.last_mut().unwrap_or(&mut default).0.push(line);
            } else if is_in(SECURITY) || is_in(GLOBAL) {
                global.0.push(line);
            } else if key == "connection" {
                bridges.push(Options(vec![line]));
            } else if is_in(BRIDGE) || BRIDGE_PREFIXES.into_iter().any(|prefix| key.starts_with(prefix)) {
                if let Some(bridge) = bridges.last_mut() {
                    bridge.0.push(line);
                }
            } else if !(is_in(IRRELEVANT)
                || SILENT_PREFIXES.into_iter().any(|prefix| key.starts_with(prefix)))
            {
                warnings.push(line.message(format!("{key} is not imported; {}", advice(key))));
                continue;
            }
            is_configuration |= !may_be_acl;
        }
        // Any other file would yield Mosquitto's defaults, which admit anonymous clients.
        if !is_configuration {
            return Err(format!(
                "{path:?} has no option to import; pass mosquitto.conf, not an ACL or password file"
            ));
        }

        if listeners.is_empty() || default.get("port").or(default.get("bind_address")).is_some() {
            listeners.insert(0, default);
        } else {
            for line in &default.0 {
                warnings.push(
                    line.message(format!("{} is not imported, because no listener precedes it", line.key())),
                );
            }
        }
        for listener in &mut listeners {
            listener.0.extend_from_slice(&global.0);
        }
        Ok(Self { global, listeners, bridges })
    }
}

/// Returns the nearest setting for an option that is not imported, or the consequence.
fn advice(key: &str) -> &'static str {
    match key {
        "max_inflight_messages" | "max_inflight_bytes" => {
            "to limit the number of unacknowledged messages per client, set protocols.mqtt.inflight_max"
        }
        "max_queued_bytes" => {
            "to limit the number of queued messages, set protocols.mqtt.queued_messages_max"
        }
        "max_keepalive" => "for MQTT 5.0 clients, set protocols.mqtt.keep_alive_seconds_max",
        "message_size_limit" | "max_packet_size" => {
            "set limits.message_bytes_max, which applies to all protocols"
        }
        "max_connections" => "set limits.connections_max, which counts the clients of all protocols",
        "queue_qos0_messages" => "offline clients miss QoS 0 messages, so publish and subscribe with QoS 1",
        _ => "see docs/protocols/mqtt.md for framegate's behaviour and settings",
    }
}
