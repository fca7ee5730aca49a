//! Manages users, tokens, vhosts and permissions.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{delete, get, post, put};
use framegate_adaptor_api::internal::Cleanup;
use framegate_adaptor_api::util::{Warnings, now_ms};
use framegate_management::identity::{
    self, Change, NewToken, Outcome, Password, PasswordHash, Permission, TopicPermission,
};
use framegate_management::internal::{anchored, check_selected_vhost, check_tag};
use framegate_management::{Error, Role, TokenEntry};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::etags::{Tagged, TaggedResult, encode, with_etags};
use super::input::{body, flag, nullable};
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/users", get(users))
        .route("/users/{name}", get(show_user).put(store_user).delete(remove_user))
        .route("/permissions", get(permissions))
        .route("/users/{name}/permissions", put(store_permission).delete(remove_permission))
        .route("/topic-permissions", get(topic_permissions))
        .route(
            "/users/{name}/topic-permissions/{exchange}",
            put(store_topic_permission).delete(remove_topic_permission),
        )
        .route("/tokens", get(tokens).post(create_token))
        .route("/tokens/{name}", delete(remove_token))
        .route("/tokens/{name}/rotate", post(rotate_token))
        .route("/tokens/{name}/scopes", put(store_token_scopes))
        .route("/vhosts", get(vhosts))
        .route("/vhosts/{name}", get(show_vhost).put(store_vhost).delete(remove_vhost))
}

/// The user of a request.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Identity<'a> {
    name: &'a str,
    tags: Vec<&'a str>,
    may_monitor: bool,
    may_administer: bool,
    /// Whether the server accepts requests without credentials.
    anonymous: bool,
    /// The vhost of the listener.
    default_vhost: &'a str,
    /// The vhosts that the user may enter.
    vhosts: Vec<String>,
}

pub(super) async fn whoami(admin: Admin) -> ApiResult {
    let principal = admin.caller.principal();
    let tags: Vec<&str> = principal.tags().iter().map(|tag| tag.as_str()).collect();
    // `Caller::vhosts` needs a tag, but every user may learn the names of its own vhosts.
    let directory = identity::Identity::of(admin.context.state()).map(|identity| identity.directory());
    let vhosts = directory.iter().flat_map(|directory| directory.vhosts()).map(|vhost| &vhost.name);
    let vhosts: Vec<_> = vhosts.filter(|vhost| principal.may_enter(vhost)).cloned().collect();
    Ok(Json::ok(Identity {
        name: principal.name().as_str(),
        tags,
        may_monitor: admin.caller.has_role(Role::Monitor),
        may_administer: admin.caller.has_role(Role::Administrator),
        anonymous: admin.context.allows_anonymous(),
        default_vhost: admin.context.vhost.as_str(),
        vhosts,
    }))
}

/// Applies changes, and returns whether the first one created its object.
async fn apply(admin: &Admin, mut changes: Vec<Change>) -> Result<bool, Error> {
    if let Some(
        Change::PutUser { name: user, .. }
        | Change::DeleteUser { name: user }
        | Change::PutPermission { user, .. }
        | Change::DeletePermission { user, .. }
        | Change::PutTopicPermission { user, .. }
        | Change::DeleteTopicPermissions { user, .. },
    ) = changes.first()
    {
        changes.extend(admin.user_requirement(user));
    }
    Ok(matches!(admin.caller.change_identity(changes).await?.first(), Some(Outcome::Created)))
}

async fn remove(admin: &Admin, change: Change) -> ApiResult {
    apply(admin, vec![change]).await.map(|_| Json::empty())
}

async fn remove_account(admin: &Admin, name: &str, change: Change) -> ApiResult {
    let purge = flag(&admin.query, "purge")?;
    let is_token = matches!(change, Change::DeleteToken { .. });
    let clean_up = |cleanup| admin.caller.clean_up(name, is_token, cleanup);
    if let Err(error) = apply(admin, vec![change]).await {
        // A purge also removes what an earlier deletion has left.
        if !purge || error.status() != 404 || clean_up(Cleanup::Nothing).await?.as_slice().is_empty() {
            return Err(error);
        }
    }
    let warnings = clean_up(if purge { Cleanup::Everything } else { Cleanup::Tasks }).await?;
    Ok(Json::ok(warnings.attach(json!({}))))
}

/// Permissions in a vhost. `vhost` defaults to that of the request.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewPermission"))]
#[serde(deny_unknown_fields)]
pub(super) struct PermissionBody {
    vhost: Option<String>,
    configure: String,
    write: String,
    read: String,
}

impl PermissionBody {
    /// `stored` are the current permissions of `owner`.
    fn permission(
        self,
        admin: &Admin,
        owner: &str,
        stored: &[Permission],
        warnings: &mut Warnings,
    ) -> Result<Permission, Error> {
        let vhost = vhost_or_default(self.vhost, admin)?;
        let stored = stored.iter().find(|entry| entry.vhost == vhost);
        let configure = pattern(self.configure, owner, stored.map(|entry| &entry.configure), warnings)?;
        let write = pattern(self.write, owner, stored.map(|entry| &entry.write), warnings)?;
        let read = pattern(self.read, owner, stored.map(|entry| &entry.read), warnings)?;
        Ok(Permission::new(vhost, configure, write, read))
    }
}

/// Anchors a new pattern. One that is sent back as it is `stored` keeps its meaning, so that a form or script which
/// changes another field takes no access away.
fn pattern(
    text: String,
    owner: &str,
    stored: Option<&String>,
    warnings: &mut Warnings,
) -> Result<String, Error> {
    if stored != Some(&text) {
        warnings.check_permissions(owner, &[&text]);
        return Ok(anchored(&text)?);
    }
    if let Some(whole) = anchored(&text).ok().filter(|whole| *whole != text) {
        let [text, whole] = [&text, &whole].map(|pattern| pattern.replace(char::is_control, "?"));
        warnings.push(format_args!(
            "permission '{text}' of {owner:?} is unchanged, and still matches any part of a name; write '{whole}'"
        ));
    }
    Ok(text)
}

/// Returns the current permissions and topic permissions of a user, who may not exist yet.
fn stored_permissions(admin: &Admin, user: &str) -> Result<(Vec<Permission>, Vec<TopicPermission>), Error> {
    let directory = admin.caller.directory()?;
    Ok(directory
        .user(user)
        .map(|user| (user.permissions.clone(), user.topic_permissions.clone()))
        .unwrap_or_default())
}

#[derive(Clone, Copy, Default)]
struct Access<'a> {
    tags: &'a [String],
    scopes: &'a [String],
}

/// Refuses the tags and scopes that would not grant what they seem to, unless the account already has them.
fn check_access(admin: &Admin, new: Access<'_>, stored: Access<'_>) -> Result<(), Error> {
    for tag in new.tags.iter().filter(|tag| !stored.tags.contains(tag)) {
        check_tag(tag).map_err(|detail| Error::bad_request(format!("invalid tag {tag:?}: {detail}")))?;
    }
    check_selected_vhost(new.scopes, stored.scopes, admin.vhost_name()?.as_str()).map_err(Error::bad_request)
}

fn vhost_or_default(vhost: Option<String>, admin: &Admin) -> Result<String, Error> {
    vhost.map_or_else(|| Ok(admin.vhost_name()?.to_string()), Ok)
}

async fn users(admin: Admin) -> ApiResult {
    Listing::new("users", &["name"]).respond(&admin.query, admin.caller.users()?)
}

async fn show_user(admin: Admin, Path(name): Path<String>) -> TaggedResult {
    // The tag is read first, so that it is never newer than the body.
    let etag = admin.caller.directory()?.user_etag(&name).unwrap_or_default();
    Ok(Tagged(etag, Json::ok(admin.caller.user(&name)?)))
}

/// A user to create or update. An absent member keeps its value.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewUser"))]
#[serde(deny_unknown_fields)]
pub(super) struct UserBody {
    // Not typed as a string, because serde's error would repeat a password of another type.
    #[serde(default, deserialize_with = "nullable")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    password: Option<Option<serde_json::Value>>,
    password_hash: Option<String>,
    tags: Option<Vec<String>>,
    #[serde(default, deserialize_with = "nullable")]
    connections_max: Option<Option<u32>>,
    #[serde(default, deserialize_with = "nullable")]
    channels_max: Option<Option<u32>>,
    /// Scopes in place of permissions, such as `read:topic:orders.#`. They replace the current ones, so `[]` removes them.
    #[serde(default, deserialize_with = "nullable")]
    scopes: Option<Option<Vec<String>>>,
    #[serde(default)]
    permissions: Vec<PermissionBody>,
    /// Topic rules in place of permissions. The shared rules follow them, so `[]` gives only those.
    #[serde(default, deserialize_with = "nullable")]
    topic_rules: Option<Option<Vec<String>>>,
}

async fn store_user(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let UserBody {
        password,
        password_hash,
        tags,
        connections_max,
        channels_max,
        scopes,
        permissions,
        topic_rules,
    } = body(&bytes)?;
    let password = match (password, password_hash) {
        (None, None) => Password::Keep,
        (None, Some(hash)) => Password::Hash(PasswordHash::parse(&hash)?),
        (Some(None), None) => Password::None,
        (Some(Some(serde_json::Value::String(password))), None) => Password::Plain(password),
        (Some(Some(_)), None) => {
            return Err(Error::bad_request("invalid password: expected a string or null"));
        }
        (Some(_), Some(_)) => return Err(Error::bad_request("expected either password or password_hash")),
    };
    let new = Access {
        tags: tags.as_deref().unwrap_or_default(),
        scopes: scopes.as_ref().and_then(Option::as_deref).unwrap_or_default(),
    };
    let directory = admin.caller.directory()?;
    let stored = directory.user(&name).map(|user| Access { tags: &user.tags, scopes: &user.scopes });
    check_access(&admin, new, stored.unwrap_or_default())?;
    let mut changes = vec![Change::PutUser { name: name.clone(), password, tags }];
    changes.extend(connections_max.map(|max| Change::SetMaxConnections { user: name.clone(), max }));
    changes.extend(channels_max.map(|max| Change::SetMaxChannels { user: name.clone(), max }));
    let mut warnings = Warnings::default();
    // One request may replace scopes with topic rules or permissions, so the old scopes go first.
    changes.extend(scopes.is_some().then(|| Change::SetScopes { user: name.clone(), scopes: Vec::new() }));
    changes.extend(topic_rules.map(|rules| Change::SetTopicRules { user: name.clone(), rules }));
    changes.extend(scopes.flatten().map(|scopes| Change::SetScopes { user: name.clone(), scopes }));
    let (stored, _) = stored_permissions(&admin, &name)?;
    for entry in permissions {
        let permission = entry.permission(&admin, &name, &stored, &mut warnings)?;
        changes.push(Change::PutPermission { user: name.clone(), permission });
    }
    let is_new = apply(&admin, changes).await?;
    let user = admin.caller.user(&name)?;
    warnings.log(admin.context.state());
    if is_new {
        if user.has_password && name.contains(':') {
            warnings.push(format_args!(
                "user {name:?} cannot log in over HTTP or to the console, because Basic authentication ends a name at its colon"
            ));
        }
        let inherited = admin.caller.clean_up(&name, false, Cleanup::Nothing).await?;
        inherited.as_slice().iter().for_each(|warning| warnings.push(warning));
    }
    Ok(Json::stored(is_new, warnings.attach(user)))
}

async fn remove_user(admin: Admin, Path(name): Path<String>) -> ApiResult {
    remove_account(&admin, &name, Change::DeleteUser { name: name.clone() }).await
}

async fn permissions(admin: Admin) -> ApiResult {
    let mut entries = admin.caller.permissions()?;
    entries.retain(|entry| is_selected(&admin, &entry.user, &entry.vhost));
    Listing::new("permissions", &["user", "vhost"]).respond(&admin.query, entries)
}

/// Applies the parameters `user` and `vhost`. An entry for all vhosts matches each of them.
fn is_selected(admin: &Admin, user: &str, vhost: &str) -> bool {
    admin.selects("user", Some(user)) && (vhost == "*" || admin.selects("vhost", Some(vhost)))
}

async fn store_permission(admin: Admin, Path(user): Path<String>, bytes: Bytes) -> ApiResult {
    let patterns = body::<PermissionBody>(&bytes)?;
    let mut warnings = Warnings::default();
    let (stored, _) = stored_permissions(&admin, &user)?;
    let permission = patterns.permission(&admin, &user, &stored, &mut warnings)?;
    let mut entry = json!(permission);
    entry["user"] = json!(user);
    let is_new = apply(&admin, vec![Change::PutPermission { user, permission }]).await?;
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(entry)))
}

async fn remove_permission(admin: Admin, Path(user): Path<String>) -> ApiResult {
    remove(&admin, Change::DeletePermission { user, vhost: admin.vhost_name()?.to_string() }).await
}

async fn topic_permissions(admin: Admin) -> ApiResult {
    let mut entries = admin.caller.topic_permissions()?;
    entries.retain(|entry| is_selected(&admin, &entry.user, &entry.vhost));
    Listing::new("topic_permissions", &["user", "vhost", "exchange"]).respond(&admin.query, entries)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewTopicPermission"))]
#[serde(deny_unknown_fields)]
pub(super) struct KeyPatterns {
    write: String,
    read: String,
}

async fn store_topic_permission(
    admin: Admin,
    Path((user, exchange)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult {
    let KeyPatterns { write, read } = body(&bytes)?;
    let mut warnings = Warnings::default();
    let vhost = admin.vhost_name()?.to_string();
    let (_, stored) = stored_permissions(&admin, &user)?;
    let stored = stored.iter().find(|entry| entry.vhost == vhost && entry.exchange == exchange);
    let write = pattern(write, &user, stored.map(|entry| &entry.write), &mut warnings)?;
    let read = pattern(read, &user, stored.map(|entry| &entry.read), &mut warnings)?;
    let permission = TopicPermission::new(vhost, exchange, write, read);
    let mut entry = json!(permission);
    entry["user"] = json!(user);
    let is_new = apply(&admin, vec![Change::PutTopicPermission { user, permission }]).await?;
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(entry)))
}

async fn remove_topic_permission(admin: Admin, Path((user, exchange)): Path<(String, String)>) -> ApiResult {
    let vhost = admin.vhost_name()?.to_string();
    remove(&admin, Change::DeleteTopicPermissions { user, vhost, exchange: Some(exchange) }).await
}

async fn tokens(admin: Admin) -> ApiResult {
    let directory = admin.caller.directory()?;
    let page = Listing::new("tokens", &["name"]).respond(&admin.query, admin.caller.tokens()?)?;
    with_etags(&admin, page, "tokens", &|row| {
        Some((format!("tokens/{}", encode(&row["name"])), directory.token_etag(row["name"].as_str()?)?))
    })
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewTokenTopicPermission"))]
#[serde(deny_unknown_fields)]
pub(super) struct TopicPermissionBody {
    vhost: Option<String>,
    exchange: String,
    write: String,
    read: String,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewToken"))]
#[serde(deny_unknown_fields)]
pub(super) struct TokenBody {
    name: String,
    #[serde(default)]
    tags: Vec<String>,
    /// Scopes in place of permissions, such as `read:topic:orders.#`.
    #[serde(default)]
    scopes: Vec<String>,
    #[serde(default)]
    permissions: Vec<PermissionBody>,
    #[serde(default)]
    topic_permissions: Vec<TopicPermissionBody>,
    expires_in_ms: Option<std::num::NonZeroU64>,
}

/// A token, with the new secret that only this response shows.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct TokenWithSecret {
    #[serde(flatten)]
    entry: TokenEntry,
    token: String,
}

async fn create_token(admin: Admin, bytes: Bytes) -> ApiResult {
    let TokenBody { name, tags, scopes, permissions, topic_permissions, expires_in_ms } = body(&bytes)?;
    admin.check_new("token", &name, admin.caller.directory()?.token(&name).is_some())?;
    check_access(&admin, Access { tags: &tags, scopes: &scopes }, Access::default())?;
    let mut token = NewToken::new(name.clone());
    token.tags = tags;
    token.scopes = scopes;
    token.expires_at_ms = expires_in_ms.map(|lifetime| now_ms().saturating_add(lifetime.get()));
    let mut warnings = Warnings::default();
    for entry in permissions {
        token.permissions.push(entry.permission(&admin, &name, &[], &mut warnings)?);
    }
    for TopicPermissionBody { vhost, exchange, write, read } in topic_permissions {
        let write = pattern(write, &name, None, &mut warnings)?;
        let read = pattern(read, &name, None, &mut warnings)?;
        let vhost = vhost_or_default(vhost, &admin)?;
        token.topic_permissions.push(TopicPermission::new(vhost, exchange, write, read));
    }
    let (entry, token) = admin.caller.create_token(token).await?;
    warnings.log(admin.context.state());
    let inherited = admin.caller.clean_up(&name, true, Cleanup::Nothing).await?;
    inherited.as_slice().iter().for_each(|warning| warnings.push(warning));
    Ok(Json::created(warnings.attach(TokenWithSecret { entry, token })))
}

/// The options for replacing a token's secret.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct TokenRotation {
    /// The token's new lifetime. By default, it keeps its expiry.
    expires_in_ms: Option<std::num::NonZeroU64>,
}

async fn rotate_token(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let TokenRotation { expires_in_ms } =
        if bytes.is_empty() { TokenRotation::default() } else { body(&bytes)? };
    let expires_at_ms = expires_in_ms.map(|lifetime| now_ms().saturating_add(lifetime.get()));
    let (entry, token) = admin.caller.rotate_token(&name, expires_at_ms).await?;
    Ok(Json::ok(TokenWithSecret { entry, token }))
}

/// The scopes that replace those of a token.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct TokenScopes {
    scopes: Vec<String>,
}

async fn store_token_scopes(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let TokenScopes { scopes } = body(&bytes)?;
    let directory = admin.caller.directory()?;
    let stored = directory.token(&name).map(|token| Access { tags: &[], scopes: &token.scopes });
    check_access(&admin, Access { tags: &[], scopes: &scopes }, stored.unwrap_or_default())?;
    apply(&admin, vec![Change::SetTokenScopes { name, scopes }]).await.map(|_| Json::empty())
}

async fn remove_token(admin: Admin, Path(name): Path<String>) -> ApiResult {
    remove_account(&admin, &name, Change::DeleteToken { name: name.clone() }).await
}

async fn vhosts(admin: Admin) -> ApiResult {
    let etag = vhost_etags(&admin);
    let mut entries = admin.caller.vhosts()?;
    entries.extend(admin.caller.unserved_vhosts().await);
    let page = Listing::new("vhosts", &["name", "description"]).respond(&admin.query, entries)?;
    with_etags(&admin, page, "vhosts", &|row| {
        Some((format!("vhosts/{}", encode(&row["name"])), etag(row["name"].as_str()?)?))
    })
}

/// Returns the lookup of the vhosts' current tags. Unlike `Caller::directory`, it does not need an administrator.
fn vhost_etags(admin: &Admin) -> impl Fn(&str) -> Option<String> + use<> {
    let directory = identity::Identity::of(admin.context.state()).map(|identity| identity.directory());
    move |name| directory.as_ref()?.vhost_etag(name)
}

async fn show_vhost(admin: Admin, Path(name): Path<String>) -> TaggedResult {
    let etag = vhost_etags(&admin)(&name).unwrap_or_default();
    Ok(Tagged(etag, Json::ok(admin.caller.vhost_entry(&name)?)))
}

/// A vhost to create or update. An absent member keeps its value.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewVhost"))]
#[serde(deny_unknown_fields)]
pub(super) struct VhostBody {
    description: Option<String>,
    tags: Option<Vec<String>>,
    default_queue_type: Option<String>,
}

async fn store_vhost(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let VhostBody { description, tags, default_queue_type } =
        if bytes.is_empty() { VhostBody::default() } else { body(&bytes)? };
    let has_old_data = admin.caller.unserved_vhosts().await.iter().any(|entry| entry.name == name);
    let is_new = admin.caller.put_vhost(&name, description, tags, default_queue_type).await?;
    let mut warnings = Warnings::default();
    if has_old_data {
        warnings.push(format_args!(
            "vhost {name:?} has the data and permissions of an earlier vhost of that name; \
             to start empty, delete it and add it again"
        ));
    }
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(admin.caller.vhost_entry(&name)?)))
}

async fn remove_vhost(admin: Admin, Path(name): Path<String>) -> ApiResult {
    admin.caller.delete_vhost(&name).await.map(|()| Json::empty())
}
