//! `framegate import mosquitto`: converts a `mosquitto.conf`, with its password and ACL files, to a configuration.
//!
//! Where framegate has no equivalent, the result allows less than Mosquitto does, and a warning says so.

mod acl;
mod bridge;
mod conf;
mod files;
mod listener;
mod users;

use std::path::Path;

use framegate_adaptor_api::internal::ReadText;
use framegate_adaptor_api::serde_json::{Value, json};

use self::acl::Acl;
use self::conf::{Conf, Options};
use self::files::Files;
use self::listener::{Listener, plugin_advice};
use crate::settings::Settings;

pub(crate) fn convert(path: &Path, read_text: ReadText, warnings: &mut Vec<String>) -> Result<Value, String> {
    let files = Files::new(path, read_text);
    let conf = Conf::read(path, &files, warnings)?;
    // If a plugin decides every login, nothing is imported, and the other warnings would only hide the reason.
    let advice: Option<Vec<String>> = conf.listeners.iter().map(plugin_advice).collect();
    if let Some(advice) = advice.into_iter().flatten().next() {
        warnings.clear();
        return Err(advice);
    }
    let listeners = select_listeners(&conf, &files, warnings)?;

    let mut config = json!({ "listeners": {} });
    let mut anonymous_users = Vec::<Value>::new();
    for (index, listener) in listeners.iter().enumerate() {
        let mut name = listener.kind.to_owned();
        let mut section = json!({ "addr": listener.address.to_string() });
        if config["listeners"].get(listener.kind).is_some() {
            name = format!("{name}-{}", index + 1);
            section["kind"] = listener.kind.into();
        }
        if let Some(tls) = &listener.tls {
            section["tls"] = tls.clone();
        }
        // `auth.allow_anonymous` would also open the admin API and the other protocols.
        if listener.allows_anonymous {
            let rules =
                Value::from(Acl::read(listener.acl_file.as_deref(), &files, false)?.into_anonymous_rules());
            // Listeners with equal rules share a user, so that a client can resume its session on any of them.
            if let Some(user) = anonymous_users.iter().find(|user| user["topic_rules"] == rules) {
                section["anonymous_user"] = user["name"].clone();
            } else {
                section["anonymous_user"] = format!("anonymous-{name}").into();
                anonymous_users.push(json!({ "name": section["anonymous_user"], "topic_rules": rules }));
            }
            if !listener.has_users() {
                section["ignore_wrong_credentials"] = true.into();
            }
        }
        warnings.extend(differences(listener).map(|text| format!("listeners.{name}: {text}")));
        config["listeners"][name] = section;
    }

    config["auth"] = users::auth(&listeners, anonymous_users, &files, warnings)?;
    config["protocols"][crate::NAME] = settings(&conf.global)?;
    if listeners.iter().any(|listener| listener.has_certificate_users) {
        config["protocols"][crate::NAME]["prefer_certificate"] = true.into();
    }
    let routes = bridge::routes(&conf.bridges, &files, warnings)?;
    if !routes.is_empty() {
        config["routes"] = routes.into();
    }
    Ok(config)
}

/// Returns the listeners that can be imported, and warns about the others.
fn select_listeners(conf: &Conf, files: &Files, warnings: &mut Vec<String>) -> Result<Vec<Listener>, String> {
    let mut listeners: Vec<Listener> = Vec::new();
    for options in &conf.listeners {
        let port = options.get("listener").or(options.get("port")).map_or("1883", |line| line.word());
        let mut skip = |reason: &str| warnings.push(format!("listener {port} is not imported: {reason}"));
        match Listener::new(options, files) {
            Ok(listener) if listeners.iter().any(|earlier| earlier.conflicts_with(&listener)) => {
                skip("its password_file or acl_file differs from an earlier listener's; merge the files");
            }
            Ok(listener) => listeners.push(listener),
            Err(reason) => skip(&reason),
        }
    }
    if listeners.is_empty() {
        return Err("no listener can be imported".to_owned());
    }
    if listeners.windows(2).any(|pair| pair[0].password_file != pair[1].password_file) {
        warnings
            .push("users can log in with their passwords on every listener, unlike in Mosquitto".to_owned());
    }
    Ok(listeners)
}

/// Describes the clients of a listener that framegate treats differently.
fn differences(listener: &Listener) -> impl Iterator<Item = &'static str> {
    let is_websocket = listener.kind == "mqtt-ws";
    let verifies_clients =
        listener.tls.as_ref().is_some_and(|tls| tls.get("client_authority_file").is_some());
    let differences = [
        (
            listener.has_default_address,
            "the file has no listener, so only local clients can connect, as in Mosquitto 2; Mosquitto 1.6 listens on \
             all addresses, for which addr must be 0.0.0.0:1883",
        ),
        (
            is_websocket && listener.allows_anonymous,
            "list the origins of your web pages, and the address of a reverse proxy, in http.allowed_origins",
        ),
        (
            !listener.has_users() && listener.acl_file.is_some(),
            "without a password_file, a client that sends a user name gets the rules for anonymous clients",
        ),
        (verifies_clients, "client certificates must be X.509 v3; check them with `openssl x509 -text`"),
        (listener.replaces_client_id, "clients keep their own client ids, which must be unique"),
    ];
    differences.into_iter().filter_map(|(applies, text)| applies.then_some(text))
}

/// Returns the table `protocols.mqtt`.
fn settings(options: &Options) -> Result<Value, String> {
    let mut settings = json!({ "acknowledge_forbidden": true });
    if let Some(line) = options.get("max_queued_messages") {
        let max = match line.word().parse::<u32>().map_err(|_| line.invalid("a number"))? {
            0 => u32::MAX,
            // framegate's limit must leave room for its larger number of messages in flight.
            max => max.max(Settings::default().queued_messages_max),
        };
        settings["queued_messages_max"] = max.into();
    }
    if let Some(line) = options.get("persistent_client_expiration") {
        const DAY: u32 = 86_400;
        let units = [('s', 1), ('h', 3600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
        let seconds = units.into_iter().find_map(|(unit, seconds)| {
            Some(line.word().strip_suffix(unit)?.parse::<u32>().ok()?.saturating_mul(seconds))
        });
        let seconds =
            seconds.filter(|seconds| *seconds > 0).ok_or_else(|| line.invalid("a duration such as 14d"))?;
        settings["session_expiry_seconds_max"] = seconds.into();
    }
    Ok(settings)
}
