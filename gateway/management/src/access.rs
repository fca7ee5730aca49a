//! Authorizes and logs the management of users, tokens, vhosts and permissions.

use std::sync::Arc;

use framegate_adaptor_api::http::unwatch_login;

use crate::caller::complete;
use crate::identity::scopes::account::full_scopes;
use crate::identity::{
    Change, Directory, Identity, IdentityError, NewToken, Outcome, Permission, Source, User,
};
use crate::{Caller, Error, PermissionEntry, Role, TokenEntry, TopicPermissionEntry, UserEntry, VhostEntry};

fn user_entry(directory: &Directory, user: &User) -> UserEntry {
    UserEntry { topic_rules: directory.topic_rules(user), ..UserEntry::from(user) }
}

/// These operations need [`Role::Administrator`] but no permission in any vhost, and work on every shard.
impl Caller {
    /// Lists the users by name.
    pub fn users(&self) -> Result<Vec<UserEntry>, Error> {
        let directory = self.directory()?;
        Ok(directory.users().map(|user| user_entry(&directory, user)).collect())
    }

    /// Returns a user.
    pub fn user(&self, name: &str) -> Result<UserEntry, Error> {
        let directory = self.directory()?;
        directory.user(name).map(|user| user_entry(&directory, user)).ok_or_else(|| unknown("user", name))
    }

    /// Lists the tokens by name.
    pub fn tokens(&self) -> Result<Vec<TokenEntry>, Error> {
        Ok(self.directory()?.tokens().map(TokenEntry::from).collect())
    }

    /// Lists the permissions of all users.
    pub fn permissions(&self) -> Result<Vec<PermissionEntry>, Error> {
        let mut entries = Vec::new();
        for user in self.directory()?.users() {
            entries.extend(
                user.permissions.iter().map(|permission| PermissionEntry::new(&user.name, permission)),
            );
        }
        Ok(entries)
    }

    /// Lists the topic permissions of all users.
    pub fn topic_permissions(&self) -> Result<Vec<TopicPermissionEntry>, Error> {
        let mut entries = Vec::new();
        for user in self.directory()?.users() {
            let permissions = user.topic_permissions.iter();
            entries.extend(permissions.map(|permission| TopicPermissionEntry::new(&user.name, permission)));
        }
        Ok(entries)
    }

    /// Lists the vhosts by name. A user with only [`Role::Viewer`] sees those that they may enter.
    pub fn vhosts(&self) -> Result<Vec<VhostEntry>, Error> {
        self.require(Role::Viewer)?;
        let directory = self.identity()?.directory();
        let shards = self.management().shards();
        let sees_all = self.has_role(Role::Administrator);
        let visible = directory.vhosts().filter(|vhost| sees_all || self.principal().may_enter(&vhost.name));
        Ok(visible.map(|vhost| VhostEntry::new(vhost, shards.shard_of(&vhost.name))).collect())
    }

    /// Returns a vhost that [`Self::vhosts`] lists.
    pub fn vhost_entry(&self, name: &str) -> Result<VhostEntry, Error> {
        self.require(Role::Viewer)?;
        let directory = self.identity()?.directory();
        let is_visible = self.has_role(Role::Administrator) || self.principal().may_enter(name);
        let vhost = directory.vhost(name).filter(|_| is_visible).ok_or_else(|| unknown("vhost", name))?;
        Ok(VhostEntry::new(vhost, self.management().shards().shard_of(name)))
    }

    /// Applies all changes or none, and returns the outcome of each.
    pub async fn change_identity(&self, changes: Vec<Change>) -> Result<Vec<Outcome>, Error> {
        self.require(Role::Administrator)?;
        let entries: Vec<_> = changes.iter().filter_map(describe).collect();
        let caller = self.clone();
        // The change may end the caller's own login, and the caller must still learn its result.
        unwatch_login();
        complete(async move {
            let outcomes = caller.identity()?.apply(caller.principal(), changes).await?;
            for (action, vhost, object) in entries {
                caller.audit(action, vhost.as_deref(), &object);
            }
            Ok(outcomes)
        })
        .await
    }

    /// Creates or updates a vhost, and returns whether it is new. A stored user who creates a vhost gets all
    /// permissions in it.
    pub async fn put_vhost(
        &self,
        name: &str,
        description: Option<String>,
        tags: Option<Vec<String>>,
        default_queue_type: Option<String>,
    ) -> Result<bool, Error> {
        let directory = self.directory()?;
        let mut changes =
            vec![Change::PutVhost { name: name.to_owned(), description, tags, default_queue_type }];
        if let Some(user) = directory.user(self.principal().name())
            // A token may have the name of a user.
            && self.principal().is_owner(&user.name, Some(0))
            && matches!(user.source, Source::Stored)
            && directory.vhost(name).is_none()
            && user.permission(name).is_none()
            // Topic rules apply only to the vhost `/`.
            && user.topic_rules.is_none()
        {
            if user.scopes.is_empty() {
                changes.push(Change::PutPermission {
                    user: user.name.clone(),
                    permission: Permission::full(name),
                });
            } else if !self.principal().may_enter(name) {
                changes.push(Change::AddScopes { user: user.name.clone(), scopes: full_scopes(name) });
            }
        }
        Ok(matches!(self.change_identity(changes).await?.first(), Some(Outcome::Created)))
    }

    /// Creates a token. Returns its entry and its secret, which cannot be read again.
    pub async fn create_token(&self, token: NewToken) -> Result<(TokenEntry, String), Error> {
        self.require(Role::Administrator)?;
        let caller = self.clone();
        let identity = self.identity()?;
        let name = token.name.clone();
        // The first token ends an anonymous caller's login.
        unwatch_login();
        complete(async move {
            let secret = identity.create_token(caller.principal(), token).await?;
            caller.audit("create token", None, &name);
            let entry = identity.directory().token(&name).map(TokenEntry::from);
            Ok((entry.ok_or_else(|| unknown("token", &name))?, secret))
        })
        .await
    }

    /// Replaces a token's secret, and its expiry if one is given. The token keeps everything that it owns.
    /// Returns its entry and the new secret.
    pub async fn rotate_token(
        &self,
        name: &str,
        expires_at_ms: Option<u64>,
    ) -> Result<(TokenEntry, String), Error> {
        let (change, secret) = Change::rotate_token(name, expires_at_ms);
        self.change_identity(vec![change]).await?;
        let entry = self.directory()?.token(name).map(TokenEntry::from);
        Ok((entry.ok_or_else(|| unknown("token", name))?, secret))
    }

    /// Returns the current users, tokens and vhosts.
    pub fn directory(&self) -> Result<Arc<Directory>, Error> {
        self.require(Role::Administrator)?;
        Ok(self.identity()?.directory())
    }

    fn identity(&self) -> Result<Arc<Identity>, Error> {
        let missing = || Error::new(501, "not_supported", "this broker has no user directory");
        Identity::of(self.management().state()).ok_or_else(missing)
    }
}

fn unknown(kind: &str, name: &str) -> Error {
    Error::not_found(format!("{kind} {name:?} does not exist"))
}

/// Returns the action, the vhost and the object for the log, unless nothing changes.
fn describe(change: &Change) -> Option<(&'static str, Option<String>, String)> {
    let (action, vhost, object) = match change {
        Change::PutUser { name, .. } => ("set user", None, name),
        Change::DeleteUser { name } => ("delete user", None, name),
        Change::SetMaxConnections { user, .. } => ("set connection limit", None, user),
        Change::PutPermission { user, permission } => ("set permissions", Some(&permission.vhost), user),
        Change::DeletePermission { user, vhost } => ("delete permissions", Some(vhost), user),
        Change::PutTopicPermission { user, permission } => {
            ("set topic permissions", Some(&permission.vhost), user)
        }
        Change::DeleteTopicPermissions { user, vhost, .. } => ("delete topic permissions", Some(vhost), user),
        Change::SetTopicRules { user, .. } => ("set topic rules", None, user),
        Change::SetScopes { user, .. } | Change::AddScopes { user, .. } => ("set scopes", None, user),
        Change::SetTokenScopes { name, .. } => ("set token scopes", None, name),
        Change::SetMaxChannels { user, .. } => ("set channel limit", None, user),
        Change::SetVhostMaxConnections { vhost, .. } => ("set connection limit", Some(vhost), vhost),
        Change::PutToken { token, .. } => ("set token", None, &token.name),
        Change::DeleteToken { name } => ("delete token", None, name),
        Change::SetTokenSecret { name, .. } => ("rotate token", None, name),
        Change::PutVhost { name, .. } => ("set vhost", None, name),
        Change::DeleteVhost { name } => ("delete vhost", None, name),
        Change::RevokeJwts { user, vhost, .. } => ("revoke JWTs", Some(vhost), user),
        Change::SetClusterName { name } => ("set cluster name", None, name),
        Change::RequireUser { .. } => return None,
    };
    Some((action, vhost.cloned(), object.clone()))
}

impl From<IdentityError> for Error {
    fn from(error: IdentityError) -> Self {
        let message = error.to_string();
        match error {
            IdentityError::Invalid(_) => Self::invalid(message),
            IdentityError::NotFound { .. } => Self::not_found(message),
            IdentityError::Conflict(_) => Self::conflict(message),
            IdentityError::Changed(_) => Self::precondition_failed(message),
            IdentityError::Unavailable(_) => Self::unavailable(message),
        }
    }
}
