//! Converts the users of a `password_file`, and those that client certificates name.

use std::collections::BTreeMap;
use std::path::Path;

use framegate_adaptor_api::serde_json::{Value, json};

use super::acl::Acl;
use super::files::Files;
use super::listener::Listener;

/// Returns the `auth` table for listeners that do not conflict. `users` are the listeners' anonymous users.
pub(super) fn auth(
    listeners: &[Listener],
    mut users: Vec<Value>,
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<Value, String> {
    let Some(first) = listeners.iter().find(|listener| listener.has_users()) else {
        return Ok(json!({ "require_login": true, "users": users }));
    };
    let replaces_client_id = listeners.iter().any(|listener| listener.replaces_client_id);
    let any_certificate = listeners.iter().any(|listener| listener.has_certificate_users);
    let mut acl = Acl::read(first.acl_file.as_deref(), files, replaces_client_id)?;
    let hashes = match listeners.iter().find_map(|listener| listener.password_file.as_deref()) {
        Some(path) => read_hashes(path, files, warnings)?,
        None => BTreeMap::new(),
    };
    for name in hashes.keys() {
        acl.users.entry(name.clone()).or_default();
    }
    for (name, rules) in acl.users {
        // Mosquitto applies no pattern to a name with a wildcard, and `{username}` cannot span levels.
        if name.contains(['+', '#', '/', '*']) && first.acl_file.is_some() && !acl.patterns.is_empty() {
            warnings.push(format!(
                "the ACL's patterns do not apply to {name:?}, because the name has one of + # / *"
            ));
        }
        match hashes.get(&name) {
            Some(hash) => users.push(json!({ "name": name, "password_hash": hash, "topic_rules": rules })),
            None if any_certificate => users.push(json!({ "name": name, "topic_rules": rules })),
            None => {
                warnings.push(format!("the ACL's user {name:?} is not imported, because it has no password"));
            }
        }
    }
    Ok(json!({
        "require_login": true,
        "any_certificate": any_certificate,
        "topic_rules": acl.patterns,
        "users": users,
    }))
}

/// Returns the password hash of each user.
fn read_hashes(
    path: &Path,
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut hashes = BTreeMap::new();
    for line in files.lines(path)? {
        let (name, hash) = line.text.split_once(':').unwrap_or_default();
        let name = name.trim_ascii();
        let hash = hash.trim_ascii();
        if !["$6$", "$7$", "$argon2id$"].into_iter().any(|prefix| hash.starts_with(prefix)) {
            warnings.push(
                line.message("the line is not imported; expected USER:HASH, as mosquitto_passwd writes it"),
            );
        } else if hashes.insert(name.to_owned(), hash.to_owned()).is_some() {
            return Err(line.message(format!("{name:?} has a second password; remove one of the two")));
        }
    }
    Ok(hashes)
}
