//! Exports the users, tokens, vhosts and permissions, reads tokens, and lists what an import changes in them.

use std::collections::BTreeMap;

use framegate_management::identity::{
    Change, Directory, GUEST, NewToken, PasswordHash, Permission, Token, TopicPermission, User,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::findings::{Findings, concealed_differences};
use super::{OMITTED, Secrets, TOKENS, missing_secret, read_entry};
use crate::management::server::name_of_cluster;
use crate::management::users::{ALL_VHOSTS, ANY_VHOST, DEFAULT_ALGORITHM, OWN_HASH, Selection, user_row};
use crate::management::vhosts::metadata;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    name: String,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    scopes: Vec<String>,
    #[serde(default)]
    permissions: Vec<Permission>,
    #[serde(default)]
    topic_permissions: Vec<TopicPermission>,
    expires_at_ms: Option<u64>,
    /// In base64.
    secret_sha256: Option<String>,
}

fn token_entry(token: &Token, digest: &str) -> Value {
    let Token { name, tags, scopes, permissions, topic_permissions, expires_at_ms, .. } = token.clone();
    let secret_sha256 = Some(digest.to_owned());
    json!(TokenEntry { name, tags, scopes, permissions, topic_permissions, expires_at_ms, secret_sha256 })
}

/// Reads a token. `digests` has the secrets of the stored ones.
pub(super) fn parse_token(entry: &Value, digests: &BTreeMap<&str, &str>) -> Result<Vec<Change>, String> {
    let TokenEntry { name, tags, scopes, permissions, topic_permissions, expires_at_ms, secret_sha256 } =
        read_entry(entry)?;
    let stored = || digests.get(name.as_str()).map(|digest| (*digest).to_owned());
    let digest = secret_sha256.filter(|digest| digest != OMITTED).or_else(stored);
    let digest = digest.ok_or_else(|| format!("token '{name:.255}': {}", missing_secret("secret_sha256")))?;
    let mut token = NewToken::new(&name);
    token.tags = tags;
    token.permissions = permissions;
    token.topic_permissions = topic_permissions;
    token.expires_at_ms = expires_at_ms;
    let scopes = (!scopes.is_empty()).then_some(Change::SetTokenScopes { name, scopes });
    Ok([Change::PutToken { token, digest }].into_iter().chain(scopes).collect())
}

/// Adds the sections that belong to the whole server.
pub(super) fn export(directory: &Directory, secrets: Secrets, definitions: &mut Value) {
    let has_hashes = secrets != Secrets::None;
    let user_entry = |user: &User| {
        let mut entry = user_row(user);
        if user.password.is_some() && !has_hashes {
            entry["password_hash"] = "".into();
            entry["hashing_algorithm"] = DEFAULT_ALGORITHM.into();
            entry[OWN_HASH] = OMITTED.into();
        }
        // With a permission of its own in each vhost, no row of `permissions` stands for this one.
        let everywhere = user.permissions.iter().find(|permission| permission.vhost == ANY_VHOST);
        let is_shown = || directory.vhosts().any(|vhost| user.permission(&vhost.name) == everywhere);
        if let Some(Permission { configure, write, read, .. }) = everywhere.filter(|_| !is_shown()) {
            entry[ALL_VHOSTS] = json!({"configure": configure, "write": write, "read": read});
        }
        entry
    };
    let vhosts = directory.vhosts().map(|vhost| {
        json!({
            "name": vhost.name,
            "description": vhost.description,
            "tags": vhost.tags,
            "metadata": metadata(vhost),
        })
    });
    let selection = Selection::for_export(directory);
    definitions["users"] = directory.users().map(user_entry).collect();
    definitions["vhosts"] = vhosts.collect();
    definitions["permissions"] = selection.permissions().into();
    definitions["topic_permissions"] = selection.topic_permissions().into();
    definitions["global_parameters"] = json!([{"name": "cluster_name", "value": name_of_cluster(directory)}]);
    let tokens = directory.stored_tokens();
    let tokens: Vec<_> =
        tokens.map(|(token, digest)| token_entry(token, if has_hashes { digest } else { OMITTED })).collect();
    if !tokens.is_empty() {
        definitions[TOKENS] = tokens.into();
    }
}

/// The kind, name and vhost of an object.
type Key<'a> = (&'static str, String, Option<&'a str>);

fn settings(directory: &Directory) -> Vec<(Key<'_>, Value)> {
    let cluster = ("global parameter", "cluster_name".to_owned(), None);
    let mut rows = vec![(cluster, json!({"value": name_of_cluster(directory)}))];
    for vhost in directory.vhosts() {
        let mut row = metadata(vhost);
        row["max-connections"] = vhost.max_connections.into();
        rows.push((("vhost", vhost.name.clone(), None), row));
    }
    for user in directory.users() {
        let row = json!({
            "password": user.password.as_ref().map(PasswordHash::encode),
            "tags": user.tags,
            "scopes": user.scopes,
            "topic_rules": user.own_topic_rules(),
            "max-connections": user.max_connections,
            "max-channels": user.max_channels,
        });
        rows.push((("user", user.name.clone(), None), row));
        for permission in &user.permissions {
            rows.push((
                ("permission", user.name.clone(), Some(permission.vhost.as_str())),
                json!(permission),
            ));
        }
        for permission in &user.topic_permissions {
            let name = format!("{} on {}", user.name, permission.exchange);
            rows.push((("topic permission", name, Some(permission.vhost.as_str())), json!(permission)));
        }
    }
    for (token, digest) in directory.stored_tokens() {
        rows.push((("token", token.name.clone(), None), token_entry(token, digest)));
    }
    rows
}

/// Records the changes that lead from one directory to the other.
pub(super) fn compare(before: &Directory, after: &Directory, findings: &mut Findings) {
    let conceal = |row: &Value| {
        let mut row = row.clone();
        for secret in ["password", "secret_sha256"] {
            if row[secret].is_string() {
                row[secret] = OMITTED.into();
            }
        }
        row
    };
    let before = BTreeMap::from_iter(settings(before));
    for (key, new) in settings(after) {
        let differences =
            before.get(&key).map(|old| concealed_differences([old, &new], [&conceal(old), &conceal(&new)]));
        findings.change(key.0, &key.1, key.2, differences);
    }
}

/// Warns of the webhooks whose owner the server will not have. That is no error, because the owner may log in with a
/// JWT or through a login service.
pub(super) fn check_owners(directory: &Directory, vhost: &str, webhooks: &[Value], findings: &mut Findings) {
    for webhook in webhooks.iter().filter(|webhook| webhook["paused"] != true) {
        let [id, owner] = ["id", "owner"].map(|member| webhook[member].as_str().unwrap_or_default());
        let (kind, exists) = if webhook["owner_is_token"] == true {
            ("token", directory.token(owner).is_some())
        } else {
            let is_built_in = directory.allows_anonymous() && ["anonymous", GUEST].contains(&owner);
            ("user", is_built_in || directory.user(owner).is_some())
        };
        if !exists {
            findings.warnings.push(format_args!(
                "webhook '{id:.255}' in vhost '{vhost}': it waits for its owner, because the {kind} '{owner:.255}' does not exist"
            ));
        }
    }
}
