//! Users, permissions and topic permissions.

use std::collections::HashSet;

use framegate_adaptor_api::internal::Cleanup;
use framegate_management::identity::{
    Change, Directory, Password, PasswordHash, Permission, TopicPermission, User,
};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::definitions::OMITTED;
use super::error::{ApiError, ApiResult, changed, no_content};
use super::fields::Fields;
use super::limits::user_limits;
use super::request::Call;

/// The member that holds an Argon2 hash, which RabbitMQ cannot verify and ignores on import.
pub(super) const OWN_HASH: &str = "framegate_password_hash";
/// The member that holds the scopes of a user, which RabbitMQ ignores too.
const OWN_SCOPES: &str = "framegate_scopes";
/// The member that holds the topic rules of a user.
const OWN_RULES: &str = "framegate_topic_rules";
/// Marks an exported copy of a permission for every vhost, which RabbitMQ does not have.
pub(super) const ALL_VHOSTS: &str = "framegate_all_vhosts";
pub(super) const ANY_VHOST: &str = "*";
pub(super) const DEFAULT_ALGORITHM: &str = "rabbit_password_hashing_sha256";

pub(super) async fn whoami(call: Call) -> ApiResult {
    let principal = call.caller.principal();
    let tags: Vec<&str> = principal.tags().iter().map(|tag| tag.as_str()).collect();
    call.object(json!({"name": principal.name().as_str(), "tags": tags}))
}

pub(super) async fn list(call: Call) -> ApiResult {
    call.list(call.directory()?.users().map(user_row))
}

pub(super) async fn get(call: Call) -> ApiResult {
    let directory = call.directory()?;
    call.object(user_row(directory.user(call.required("user")?).ok_or_else(ApiError::not_found)?))
}

pub(super) async fn put(call: Call) -> ApiResult {
    let name = call.required("user")?;
    let changes = parse_user(name, Fields(&call.json()?))?;
    let is_new = call.change(changes).await?;
    if is_new {
        call.caller.clean_up(name, false, Cleanup::Nothing).await?;
    }
    changed(is_new)
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let name = call.required("user")?;
    call.change(vec![Change::DeleteUser { name: name.to_owned() }]).await?;
    call.caller.clean_up(name, false, Cleanup::Tasks).await?;
    no_content()
}

pub(super) async fn without_permissions(call: Call) -> ApiResult {
    call.list(call.directory()?.users().filter(|user| user.has_no_access()).map(user_row))
}

/// Deletes all the users or none. Names that do not exist are skipped.
pub(super) async fn delete_many(call: Call) -> ApiResult {
    let body = call.json()?;
    let directory = call.directory()?;
    let names = body["users"]
        .as_array()
        .and_then(|names| names.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
    let names: HashSet<_> = names
        .ok_or_else(|| ApiError::bad_request("invalid users: expected an array of strings"))?
        .into_iter()
        .collect();
    let users: Vec<_> = directory.users().filter(|user| names.contains(user.name.as_str())).collect();
    call.change(users.iter().map(|user| Change::DeleteUser { name: user.name.clone() }).collect()).await?;
    for user in users {
        call.caller.clean_up(&user.name, false, Cleanup::Tasks).await?;
    }
    no_content()
}

pub(super) fn user_row(user: &User) -> Value {
    let portable = user.password.as_ref().and_then(PasswordHash::to_rabbitmq);
    let own = user.password.as_ref().filter(|hash| hash.algorithm() == "argon2id");
    let (algorithm, hash) = portable.unwrap_or((DEFAULT_ALGORITHM, String::new()));
    let mut row = json!({
        "name": user.name,
        "password_hash": hash,
        "hashing_algorithm": algorithm,
        "tags": user.tags,
        "limits": user_limits(user),
    });
    if let Some(hash) = own {
        row[OWN_HASH] = hash.encode().into();
    }
    if !user.scopes.is_empty() {
        row[OWN_SCOPES] = json!(user.scopes);
    }
    if let Some(rules) = user.own_topic_rules() {
        row[OWN_RULES] = json!(rules);
    }
    row
}

/// Reads a user. A password, tags, scopes or topic rules that are absent keep their value.
pub(super) fn parse_user(name: &str, fields: Fields<'_>) -> Result<Vec<Change>, String> {
    let plain = fields.secret("password")?;
    let hash = fields.secret("password_hash")?;
    let is_given = |text: &&str| !text.is_empty();
    let algorithm = fields.text("hashing_algorithm")?.filter(is_given);
    let password = match (plain.filter(is_given), hash.filter(is_given), fields.secret(OWN_HASH)?) {
        (Some(_), Some(_), _) => return Err("password and password_hash are mutually exclusive".to_owned()),
        (Some(plain), None, _) => Password::Plain(plain.to_owned()),
        (None, Some(hash), _) => {
            let hash = PasswordHash::from_rabbitmq(algorithm, hash).map_err(|error| error.to_string())?;
            hash.map_or(Password::None, Password::Hash)
        }
        (None, None, Some(OMITTED)) => Password::Keep,
        (None, None, Some(own)) => {
            Password::Hash(PasswordHash::parse(own).map_err(|error| error.to_string())?)
        }
        // This is how `user_row` shows an Argon2 hash, to a client that drops the members it does not know.
        (None, None, None) if plain.is_none() && hash.is_some() && algorithm.is_some() => {
            Password::KeepArgon2
        }
        (None, None, None) if plain.is_some() || hash.is_some() => Password::None,
        (None, None, None) => Password::Keep,
    };
    let mut changes = vec![Change::PutUser { name: name.to_owned(), password, tags: fields.tags("tags")? }];
    let list = |key| {
        let list = fields.get(key).map(Vec::<String>::deserialize).transpose();
        list.map_err(|_| format!("invalid {key}: expected an array of strings"))
    };
    let user = || name.to_owned();
    changes.extend(list(OWN_SCOPES)?.map(|scopes| Change::SetScopes { user: user(), scopes }));
    changes.extend(list(OWN_RULES)?.map(|rules| Change::SetTopicRules { user: user(), rules: Some(rules) }));
    Ok(changes)
}

/// The users and vhosts whose permissions are listed.
pub(super) struct Selection<'a> {
    users: Vec<&'a User>,
    vhosts: Vec<&'a str>,
    /// Whether rows have the mark [`ALL_VHOSTS`].
    is_export: bool,
}

impl<'a> Selection<'a> {
    fn all(directory: &'a Directory) -> Self {
        let vhosts = directory.vhosts().map(|vhost| vhost.name.as_str()).collect();
        Self { users: directory.users().collect(), vhosts, is_export: false }
    }

    pub(super) fn for_export(directory: &'a Directory) -> Self {
        Self { is_export: true, ..Self::all(directory) }
    }

    fn marked(&self, vhost: &str, mut row: Value) -> Value {
        if self.is_export && vhost == ANY_VHOST {
            row[ALL_VHOSTS] = true.into();
        }
        row
    }

    /// Selects the user and the vhost in the path, which must exist.
    fn from_path(call: &Call, directory: &'a Directory) -> ApiResult<Self> {
        let mut selection = Self::all(directory);
        if let Some(name) = call.parameter("user") {
            selection.users = vec![directory.user(name).ok_or_else(ApiError::not_found)?];
        }
        if let Some(name) = call.parameter("vhost") {
            selection.vhosts = vec![&directory.vhost(name).ok_or_else(ApiError::not_found)?.name];
        }
        Ok(selection)
    }

    /// Returns the selected vhosts that an entry applies to. RabbitMQ has no `*`, so it is expanded.
    fn expand(&self, vhost: &str) -> &[&'a str] {
        match self.vhosts.binary_search(&vhost) {
            _ if vhost == ANY_VHOST => &self.vhosts,
            Ok(index) => &self.vhosts[index..=index],
            Err(_) => &[],
        }
    }

    pub(super) fn permissions(&self) -> Vec<Value> {
        let mut rows = Vec::new();
        for user in &self.users {
            for entry in &user.permissions {
                let applies = |vhost: &&&str| user.permission(vhost).is_some_and(|p| std::ptr::eq(p, entry));
                rows.extend(self.expand(&entry.vhost).iter().filter(applies).map(|vhost| {
                    let row = json!({
                        "user": user.name,
                        "vhost": vhost,
                        "configure": entry.configure,
                        "write": entry.write,
                        "read": entry.read,
                    });
                    self.marked(&entry.vhost, row)
                }));
            }
        }
        rows
    }

    pub(super) fn topic_permissions(&self) -> Vec<Value> {
        let mut rows = Vec::new();
        for user in &self.users {
            for entry in &user.topic_permissions {
                rows.extend(self.expand(&entry.vhost).iter().map(|vhost| {
                    let row = json!({
                        "user": user.name,
                        "vhost": vhost,
                        "exchange": entry.exchange,
                        "write": entry.write,
                        "read": entry.read,
                    });
                    self.marked(&entry.vhost, row)
                }));
            }
        }
        rows
    }
}

pub(super) async fn permissions(call: Call) -> ApiResult {
    let directory = call.directory()?;
    call.list(Selection::from_path(&call, &directory)?.permissions())
}

pub(super) async fn permission(call: Call) -> ApiResult {
    let directory = call.directory()?;
    call.object(Selection::from_path(&call, &directory)?.permissions().pop().ok_or_else(ApiError::not_found)?)
}

pub(super) async fn topic_permissions(call: Call) -> ApiResult {
    let directory = call.directory()?;
    let rows = Selection::from_path(&call, &directory)?.topic_permissions();
    if rows.is_empty() && call.parameter("user").is_some() && call.parameter("vhost").is_some() {
        return Err(ApiError::not_found());
    }
    call.list(rows)
}

pub(super) async fn put_permission(call: Call) -> ApiResult {
    grant(call, parse_permission).await
}

pub(super) async fn put_topic_permission(call: Call) -> ApiResult {
    grant(call, parse_topic_permission).await
}

/// Reads an entry for a user and a vhost.
pub(super) type ParseGrant = fn(&str, &str, Fields<'_>) -> Result<Change, String>;

async fn grant(call: Call, parse: ParseGrant) -> ApiResult {
    let user = call.required("user")?;
    let vhost = call.required("vhost")?;
    let directory = call.directory()?;
    // The built-in `guest` is stored by its own first change.
    let is_known = directory.user(user).is_some() || call.caller.principal().name() == user;
    if !is_known || directory.vhost(vhost).is_none() {
        return Err(ApiError::bad_request("vhost_or_user_not_found"));
    }
    let change = parse(user, vhost, Fields(&call.json()?))?;
    changed(call.change(vec![change]).await?)
}

pub(super) fn parse_permission(user: &str, vhost: &str, fields: Fields<'_>) -> Result<Change, String> {
    let [configure, write, read] = ["configure", "write", "read"].map(|key| fields.required_text(key));
    let permission = Permission::new(exact_vhost(vhost)?, configure?, write?, read?);
    Ok(Change::PutPermission { user: user.to_owned(), permission })
}

pub(super) fn parse_topic_permission(user: &str, vhost: &str, fields: Fields<'_>) -> Result<Change, String> {
    let [exchange, write, read] = ["exchange", "write", "read"].map(|key| fields.required_text(key));
    let permission = TopicPermission::new(exact_vhost(vhost)?, exchange?, write?, read?);
    Ok(Change::PutTopicPermission { user: user.to_owned(), permission })
}

/// Refuses `*`, which is one vhost in RabbitMQ but would grant access to all of them here.
fn exact_vhost(vhost: &str) -> Result<&str, String> {
    if vhost == ANY_VHOST { Err("invalid vhost '*': the name is reserved".to_owned()) } else { Ok(vhost) }
}

pub(super) async fn delete_permission(call: Call) -> ApiResult {
    let user = call.required("user")?;
    let vhost = call.required("vhost")?.to_owned();
    let change = Change::DeletePermission { user: user.to_owned(), vhost };
    call.change(vec![change]).await?;
    no_content()
}

pub(super) async fn delete_topic_permissions(call: Call) -> ApiResult {
    let user = call.required("user")?;
    let vhost = call.required("vhost")?.to_owned();
    let exchange = call.parameter("exchange").map(str::to_owned);
    let change = Change::DeleteTopicPermissions { user: user.to_owned(), vhost, exchange };
    call.change(vec![change]).await?;
    no_content()
}
