//! Applies a changed configuration to a running node: certificates, users, tokens, JWT keys and some settings of
//! protocols.

use std::collections::BTreeSet;
use std::sync::Arc;

use framegate_adaptor_api::internal::reloadable_keys;
use framegate_management::identity::Source::Stored;
use serde_json::{Map, Value};

use crate::auth::{AuthSettings, defines_logins};
use crate::config::{AuthSection, Config, Origins, TlsSection};
use crate::exit::FatalError;
use crate::listeners::CLUSTER;
use crate::node::{Node, identity};
use crate::rolling;
use crate::startup::{Components, Setup};

/// Applies all reloadable settings or none, and returns the changed keys that need a restart. Blocks.
pub(crate) fn reload(
    node: &Arc<Node>,
    config: &Config,
    origins: &Origins,
) -> Result<Vec<String>, FatalError> {
    // A file that could not start the server is refused as a whole.
    let components = Components { default_listeners: true, ..Components::default() };
    let warnings = Setup::new(config.clone(), origins, components)?.warnings().to_vec();

    let applied = with_reloadable_settings(&node.config, config);
    let auth = AuthSettings::load(&applied.auth, &applied.vhosts, origins).map_err(FatalError::usage)?;
    if node.users.has_credentials() && !defines_logins(&auth.digests) && !has_stored_logins(node) {
        // This also catches a file that was truncated, or a pipe that can be read only once.
        return Err(FatalError::usage("it defines no user, token or JWT key, and none is stored"));
    }
    let section = |name: &str| applied.listeners.get(name).and_then(|listener| listener.tls.as_ref());
    let mut certificates = Vec::new();
    for listener in &node.listeners {
        let name = listener.plan.name;
        if let Some((tls, section)) = node.tls.get(name).zip(section(name).or(listener.plan.tls.as_ref())) {
            certificates.push((tls, tls.load(section, origins).map_err(FatalError::usage)?));
        }
    }
    let links = node.links.as_ref().map(|links| {
        links
            .reloaded_credentials(&auth.digests, section(CLUSTER), origins)
            .map(|credentials| (links, credentials))
    });
    let links = links.transpose().map_err(FatalError::usage)?;

    for (tls, acceptor) in certificates {
        tls.replace(acceptor);
    }
    // The users come first, because an owner trusts this node's logins once their digest equals its own.
    node.users.reconfigure(auth);
    if let Some((links, credentials)) = links {
        links.replace_credentials(credentials);
        rolling::announce_reload(node);
    }
    for (protocol, _) in reloadable_keys() {
        node.reloads.apply(protocol, applied.protocols.get(protocol).cloned().unwrap_or_default());
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    identity::warn_of_mismatches(node);
    Ok(differing_keys(&applied, config))
}

fn has_stored_logins(node: &Node) -> bool {
    let directory = node.users.identity().directory();
    directory.users().any(|user| user.source == Stored)
        || directory.tokens().any(|token| token.source == Stored)
        || directory.hidden_users().count() > 0
}

/// Returns the running configuration with the settings of `new` that need no restart.
fn with_reloadable_settings(running: &Config, new: &Config) -> Config {
    let mut applied = running.clone();
    applied.log.level = new.log.level;
    let AuthSection { allow_anonymous, require_login, .. } = running.auth;
    applied.auth = AuthSection { allow_anonymous, require_login, ..new.auth.clone() };
    // How clients are identified must be equal on all nodes, so only the files may change.
    let mode = |tls: &TlsSection| (tls.client_authority_file.is_some(), tls.client_name);
    for (name, listener) in &mut applied.listeners {
        if let (Some(tls), Some(new)) =
            (&mut listener.tls, new.listeners.get(name).and_then(|l| l.tls.as_ref()))
            && mode(tls) == mode(new)
        {
            *tls = new.clone();
        }
    }
    for (protocol, keys) in reloadable_keys() {
        let wanted = new.protocols.get(protocol).and_then(Value::as_object);
        let running = applied.protocols.remove(protocol);
        let fixed = running
            .iter()
            .filter_map(Value::as_object)
            .flatten()
            .filter(|(key, _)| !keys.contains(&key.as_str()));
        let reloaded = wanted.into_iter().flatten().filter(|(key, _)| keys.contains(&key.as_str()));
        let section: Map<String, Value> =
            fixed.chain(reloaded).map(|(key, value)| (key.clone(), value.clone())).collect();
        if wanted.is_some() || !section.is_empty() {
            applied.protocols.insert(protocol.to_owned(), section.into());
        }
    }
    applied
}

fn differing_keys(applied: &Config, wanted: &Config) -> Vec<String> {
    let mut keys = Vec::new();
    let [ours, theirs] = [applied, wanted].map(|config| serde_json::to_value(config).unwrap_or_default());
    collect_differences("", &ours, &theirs, &mut keys);
    // Secrets are masked when serialized, so only their section can be named.
    let sections = [
        ("storage", applied.storage != wanted.storage),
        ("cluster", applied.cluster != wanted.cluster),
        ("engines", applied.engines != wanted.engines),
        ("tracing", applied.tracing != wanted.tracing),
    ];
    for (section, differs) in sections {
        if differs && !keys.iter().any(|key| key.starts_with(section)) {
            keys.push(section.to_owned());
        }
    }
    keys
}

fn collect_differences(path: &str, ours: &Value, theirs: &Value, keys: &mut Vec<String>) {
    if ours == theirs {
        return;
    }
    if !ours.is_object() && !theirs.is_object() {
        return keys.push(path.to_owned());
    }
    let tables = [ours, theirs].into_iter().filter_map(Value::as_object);
    let mut names = BTreeSet::<&String>::new();
    names.extend(tables.flat_map(|table| table.keys()));
    for name in names {
        let key = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        collect_differences(&key, &ours[name], &theirs[name], keys);
    }
}
