//! Converts Mosquitto's bridges. Each `topic` line of a `connection` becomes a route for each of its directions.

use std::collections::BTreeSet;

use framegate_adaptor_api::internal::BrokerUrl;
use framegate_adaptor_api::serde_json::{Value, json};

use super::conf::Options;
use super::files::{Files, Line, split_word};
use crate::bridge::CLIENT_ID;
use crate::topic::{check_filter, swapped};

/// The options that are converted, or that concern only Mosquitto's own way of reconnecting and queueing.
const KNOWN: &str = "connection address addresses topic cleansession clientid remote_clientid username \
    remote_username password remote_password notifications notification_topic notifications_local_only \
    keepalive_interval try_private bridge_protocol_version bridge_cafile bridge_capath bridge_certfile \
    bridge_keyfile bridge_alpn bridge_tls_use_os_certs bridge_outgoing_retain restart_timeout round_robin \
    local_clientid local_cleansession local_password bridge_attempt_unsubscribe bridge_tls_version idle_timeout \
    threshold";
const SYSTEM_CERTIFICATES: &str = "/etc/ssl/certs";

/// A `topic` line.
struct Topic {
    local: String,
    remote: String,
    directions: &'static [&'static str],
    qos: u8,
}

/// Returns the routes of all bridges that can be imported.
pub(super) fn routes(
    bridges: &[Options],
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<Vec<Value>, String> {
    let mut routes = Vec::new();
    let mut names = BTreeSet::new();
    for options in bridges {
        let Some(connection) = options.get("connection") else { continue };
        if let Some(line) = options.get("bridge_psk") {
            let name = connection.value();
            warnings
                .push(line.message(format!("the bridge {name:?} is not imported, because it uses TLS-PSK")));
            continue;
        }
        warn_of_differences(options, warnings);
        let url = url(connection, options, files, warnings)?;
        for line in options.lines().iter().filter(|line| line.key() == "topic") {
            let Topic { local, remote, directions, qos } = Topic::parse(line)?;
            if qos == 2 {
                warnings.push(
                    line.message("the bridge uses QoS 1 in place of 2, so an outage can repeat a message"),
                );
            }
            for direction in directions {
                let name = unique_name(format!("{}-{direction}", connection.value()), &mut names);
                let is_out = *direction == "out";
                let keeps_retain = !is_out || options.flag("bridge_outgoing_retain")? != Some(false);
                let url =
                    format!("{url}&qos={}{}", qos.min(1), if keeps_retain { "" } else { "&retain=false" });
                routes.push(match is_out {
                    true => json!({ "name": name, "from": local, "to": remote, "to_url": url }),
                    false => json!({ "name": name, "from": remote, "from_url": url, "to": local }),
                });
            }
        }
    }
    Ok(routes)
}

fn unique_name(base: String, names: &mut BTreeSet<String>) -> String {
    let numbered = (2..).map(|number| format!("{base}-{number}"));
    let name =
        std::iter::once(base.clone()).chain(numbered).find(|name| !names.contains(name)).unwrap_or_default();
    names.insert(name.clone());
    name
}

fn warn_of_differences(options: &Options, warnings: &mut Vec<String>) {
    for line in options.lines().iter().filter(|line| !KNOWN.split(' ').any(|known| known == line.key())) {
        let consequence = match (line.key(), line.word()) {
            ("bridge_insecure", "false") | ("start_type", "automatic") => continue,
            ("bridge_insecure", _) => {
                "the certificate's name is always checked, so add server_name_indication=NAME to the URL if it \
                 differs from the address"
            }
            ("start_type", _) => "the bridge stays connected",
            ("local_username", _) => "the bridge may use every local topic that its routes name",
            _ => "see docs/guides/mqtt-bridges.md for the settings of a bridge",
        };
        warnings.push(line.message(format!("{} is not imported; {consequence}", line.key())));
    }
}

/// Returns the URL of a bridge, which has at least one parameter.
fn url(
    connection: &Line,
    options: &Options,
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<String, String> {
    let either = |new: &str, old: &str| options.get(new).or(options.get(old));
    let address =
        either("address", "addresses").ok_or_else(|| connection.message("the bridge has no address"))?;
    if !split_word(address.value()).1.is_empty() && !split_word(address.value()).1.starts_with('#') {
        warnings.push(address.message("only the first address is imported"));
    }
    let client_id = either("remote_clientid", "clientid");
    if client_id.is_none() {
        warnings.push(connection.message(
            "the bridge gets a generated client id in place of Mosquitto's HOSTNAME.NAME; if the remote broker \
             depends on that, add client_id=ID to the URLs",
        ));
    }
    let mut parameters = session_parameters(options, warnings)?;
    parameters.extend(client_id.map(|line| ("client_id", line.value().to_owned())));
    let tls = tls_parameters(options, files, warnings)?;
    let scheme = if tls.is_some() { "mqtts" } else { "mqtt" };
    parameters.extend(tls.into_iter().flatten());

    let user = either("remote_username", "username").map(|line| BrokerUrl::encode(line.value()));
    let password = either("remote_password", "password").map(|line| BrokerUrl::encode(line.value()));
    let login = user.map(|user| format!("{user}:{}@", password.unwrap_or_default())).unwrap_or_default();
    // Paths and topics are easier to read with their slashes.
    let pair =
        |(name, value): &(&str, String)| format!("{name}={}", BrokerUrl::encode(value).replace("%2F", "/"));
    let query = parameters.iter().map(pair).collect::<Vec<_>>().join("&");
    Ok(format!("{scheme}://{login}{}?{query}", authority(address)?))
}

/// Mosquitto's default port is 1883 even with TLS, and it writes an IPv6 address without brackets.
fn authority(address: &Line) -> Result<String, String> {
    let (host, port) = address.word().rsplit_once(':').unwrap_or((address.word(), "1883"));
    let host = host.trim_matches(['[', ']']);
    match port.parse::<u16>() {
        Ok(port) if host.contains(':') => Ok(format!("[{host}]:{port}")),
        Ok(port) => Ok(format!("{host}:{port}")),
        Err(_) => Err(address.invalid("HOST or HOST:PORT")),
    }
}

fn session_parameters(
    options: &Options,
    warnings: &mut Vec<String>,
) -> Result<Vec<(&'static str, String)>, String> {
    let version = match options.get("bridge_protocol_version").map(|line| (line.word(), line)) {
        None | Some(("mqttv311", _)) => "3.1.1",
        Some(("mqttv31", _)) => "3.1",
        Some(("mqttv50", _)) => "5",
        Some((_, line)) => return Err(line.invalid("mqttv31, mqttv311 or mqttv50")),
    };
    let mut parameters = vec![("version", version.to_owned())];
    if options.is_on("cleansession")? {
        parameters.push(("clean_session", "true".to_owned()));
    }
    if options.flag("try_private")? == Some(false) {
        parameters.push(("try_private", "false".to_owned()));
    }
    if let Some(line) = options.get("keepalive_interval") {
        let seconds = line.word().parse::<u16>().map_err(|_| line.invalid("a number of seconds"))?;
        parameters.push(("keep_alive", seconds.max(1).to_string()));
    }
    if options.is_on("notifications_local_only")? {
        let advice = "the bridge's state is not published; `framegate routes` and the metrics show it";
        warnings.extend(options.get("notifications_local_only").map(|line| line.message(advice)));
    } else if options.flag("notifications")? != Some(false) {
        let default = format!("$SYS/broker/connection/{CLIENT_ID}/state");
        let topic = options.get("notification_topic").map_or(default, |line| line.value().to_owned());
        parameters.push(("state_topic", topic));
    }
    Ok(parameters)
}

/// Returns `None` for a bridge without TLS.
fn tls_parameters(
    options: &Options,
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<Option<Vec<(&'static str, String)>>, String> {
    let directory = options.get("bridge_capath");
    let has_file = options.get("bridge_cafile").is_some();
    if !has_file && directory.is_none() && !options.is_on("bridge_tls_use_os_certs")? {
        return Ok(None);
    }
    if let Some(line) =
        directory.filter(|line| !has_file && line.word().trim_end_matches('/') != SYSTEM_CERTIFICATES)
    {
        warnings.push(line.message(
            "the bridge trusts the system's certificate authorities; for others, add cacertfile=FILE to the URLs",
        ));
    }
    let names =
        [("bridge_cafile", "cacertfile"), ("bridge_certfile", "certfile"), ("bridge_keyfile", "keyfile")];
    let locate = |(key, name)| Some((name, files.locate(options.get(key)?).display().to_string()));
    let alpn = options.get("bridge_alpn").map(|line| ("alpn", line.value().to_owned()));
    Ok(Some(names.into_iter().filter_map(locate).chain(alpn).collect()))
}

impl Topic {
    /// Reads `topic PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]`.
    fn parse(line: &Line) -> Result<Self, String> {
        let words = split_quoted(line.value());
        // As in Mosquitto, a comment may take the place of the QoS or of a prefix.
        let comment = words.iter().skip(2).position(|word| word.starts_with('#'));
        let words = &words[..comment.map_or(words.len(), |at| at + 2)];
        let word = |index: usize| words.get(index).copied().unwrap_or_default();
        let directions: &[&str] = match word(1).to_ascii_lowercase().as_str() {
            "" | "out" => &["out"],
            "in" => &["in"],
            "both" => &["out", "in"],
            _ => return Err(line.invalid("out, in or both after the pattern")),
        };
        let qos = if word(2).is_empty() { Some(0) } else { word(2).parse().ok().filter(|qos| *qos <= 2) };
        let qos = qos.ok_or_else(|| line.invalid("0, 1 or 2 after the direction"))?;
        let endpoint = |prefix: &str| {
            let filter = format!("{prefix}{}", word(0));
            check_filter(&filter).map_err(|fault| line.message(fault.message))?;
            Ok::<_, String>(format!("topic:{}", swapped(&filter)))
        };
        Ok(Self { local: endpoint(word(3))?, remote: endpoint(word(4))?, directions, qos })
    }
}

/// Splits a text into words. Double quotes enclose a word that is empty or has spaces.
fn split_quoted(mut text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    while !text.is_empty() {
        let quoted = text.strip_prefix('"').and_then(|rest| rest.split_once('"'));
        let (word, rest) = quoted.unwrap_or_else(|| split_word(text));
        words.push(word);
        text = rest.trim_ascii_start();
    }
    words
}
