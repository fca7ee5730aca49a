//! Validates a batch of changes and applies it to a copy of the stored entries.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_broker::{BrokerError, Name, NamePattern};

use super::account::compile_rules;
use super::change::{Batch, Change, IdentityError, NewToken, Outcome, Password};
use super::configured::Configured;
use super::directory::Directory;
use super::limits::{
    BATCH_CHANGES_MAX, BATCH_PASSWORDS_MAX, DESCRIPTION_BYTES_MAX, PASSWORD_BYTES_MAX, PERMISSIONS_MAX,
    TAGS_MAX, TOKENS_MAX, TOPIC_RULES_BYTES_MAX, USERS_MAX, VHOST_DELETIONS_MAX, VHOSTS_MAX,
};
use super::model::{Permission, Source, Token, TopicPermission, User, Vhost};
use super::password::PasswordHash;
use super::records::{Records, TokenRecord, VhostDeletion, VhostRecord};
use super::revocations::{self, Cutoff};
use super::scopes::account::{checked_scopes, vhost_of_scope};
use super::topic_rules::TopicRule;
use super::totals::Totals;
use super::{ADMINISTRATOR, ANY_VHOST, GUEST, JWT_USER_PREFIX};

type Result<T> = std::result::Result<T, IdentityError>;

/// Returns the entries after `batch`, whose revision is unchanged if nothing else is. Compiles patterns, so
/// it may block.
pub(super) fn apply(directory: &Directory, batch: &Batch, now_ms: u64) -> Result<(Records, Vec<Outcome>)> {
    check_count("changes in one request", batch.changes.len(), BATCH_CHANGES_MAX)?;
    let is_plain = |change: &&Change| matches!(change, Change::PutUser { password: Password::Plain(_), .. });
    check_count(
        "passwords in one request",
        batch.changes.iter().filter(is_plain).count(),
        BATCH_PASSWORDS_MAX,
    )?;

    for change in &batch.changes {
        if let Change::RequireUser { name, etag } = change
            && directory.user_etag(name) != *etag
        {
            return Err(IdentityError::Changed(name.clone()));
        }
    }

    let mut editor = Editor {
        configured: &directory.configured,
        records: directory.records.clone(),
        revision: directory.revision() + 1,
        now_ms,
        valid_patterns: HashSet::new(),
        digests: None,
    };
    if batch.actor == GUEST && !directory.has_credentials() && needs_stored_guest(batch) {
        editor.store_guest()?;
    }
    if let Some((token, digest)) = &batch.token {
        editor.create_token(token, digest, now_ms)?;
    }
    let outcomes = batch.changes.iter().map(|change| editor.apply(change)).collect::<Result<_>>()?;
    let Editor { mut records, revision, .. } = editor;
    records.settings.requires_login |= !records.users.is_empty() || !records.tokens.is_empty();
    let totals = directory.totals.updated(&directory.configured, &directory.records, &records);
    check_limits(directory, &records, totals)?;
    check_administrator(directory, &records, totals, &batch.actor)?;
    if records != directory.records {
        records.settings.revision = revision;
        records.settings.deleted_vhosts.get_or_insert_default();
        records.settings.guard_names(directory, now_ms);
    }
    Ok((records, outcomes))
}

/// Returns whether the batch ends or names the built-in guest login, without defining `guest` itself.
fn needs_stored_guest(batch: &Batch) -> bool {
    let mut is_needed = batch.token.is_some();
    for change in &batch.changes {
        match change {
            Change::PutUser { name, .. } if name == GUEST => return false,
            Change::PutUser { .. } | Change::PutToken { .. } => is_needed = true,
            Change::PutPermission { user, .. }
            | Change::PutTopicPermission { user, .. }
            | Change::SetScopes { user, .. }
            | Change::SetMaxConnections { user, .. }
            | Change::SetMaxChannels { user, .. } => is_needed |= user == GUEST,
            _ => {}
        }
    }
    is_needed
}

struct Editor<'a> {
    configured: &'a Configured,
    records: Records,
    /// The revision that the batch will have.
    revision: u64,
    now_ms: u64,
    valid_patterns: HashSet<String>,
    /// The digests that tokens have had during the batch, once a change has needed them.
    digests: Option<HashSet<String>>,
}

impl Editor<'_> {
    fn apply(&mut self, change: &Change) -> Result<Outcome> {
        match change {
            Change::PutUser { name, password, tags } => self.put_user(name, password, tags.as_deref()),
            Change::DeleteUser { name } => {
                // This also deletes a stored user whom a configured one hides.
                match self.records.users.remove(name.as_str()) {
                    Some(user) => {
                        self.records.settings.record_deletion(name, user.created_at_ms, self.now_ms);
                    }
                    None => _ = self.user(name)?,
                }
                Ok(Outcome::Deleted)
            }
            Change::SetMaxConnections { user, max } => {
                self.user(user)?.max_connections = *max;
                Ok(Outcome::Updated)
            }
            Change::SetMaxChannels { user, max } => {
                self.user(user)?.max_channels = *max;
                Ok(Outcome::Updated)
            }
            Change::SetTopicRules { user, rules } => self.set_topic_rules(user, rules.as_deref()),
            Change::SetScopes { user, scopes } => self.set_scopes(user, scopes),
            Change::AddScopes { user, scopes } => {
                let all = [&self.user(user)?.scopes[..], scopes].concat();
                self.set_scopes(user, &all)
            }
            Change::SetTokenScopes { name, scopes } => self.set_token_scopes(name, scopes),
            Change::PutToken { token, digest } => self.put_token(token, digest),
            Change::PutPermission { user, permission } => {
                self.check_permission(permission)?;
                Ok(put_permission(&mut self.user_for_permissions(user)?.permissions, permission))
            }
            Change::DeletePermission { user, vhost } => {
                let removed = remove(&mut self.user(user)?.permissions, |entry| entry.vhost == *vhost);
                removed.ok_or_else(|| IdentityError::not_found("permission", &format!("{user} in {vhost}")))
            }
            Change::PutTopicPermission { user, permission } => {
                self.check_topic_permission(permission)?;
                Ok(put_topic_permission(&mut self.user_for_permissions(user)?.topic_permissions, permission))
            }
            Change::DeleteTopicPermissions { user, vhost, exchange } => {
                let removed = remove(&mut self.user(user)?.topic_permissions, |entry| {
                    entry.vhost == *vhost && exchange.as_ref().is_none_or(|name| entry.exchange == *name)
                });
                removed.ok_or_else(|| {
                    IdentityError::not_found("topic permission", &format!("{user} in {vhost}"))
                })
            }
            Change::DeleteToken { name } => match self.records.tokens.remove(name.as_str()) {
                Some(token) => {
                    self.records.settings.record_deletion(name, token.account(), self.now_ms);
                    Ok(Outcome::Deleted)
                }
                None => Err(self.missing_token(name)),
            },
            Change::SetTokenSecret { name, digest, expires_at_ms } => {
                self.set_token_secret(name, digest, *expires_at_ms)
            }
            Change::PutVhost { name, description, tags, default_queue_type } => {
                self.put_vhost(name, description.as_deref(), tags.as_deref(), default_queue_type.as_deref())
            }
            Change::SetVhostMaxConnections { vhost, max } => {
                self.check_vhost(vhost)?;
                self.vhost(vhost).max_connections = *max;
                Ok(Outcome::Updated)
            }
            Change::DeleteVhost { name } => self.delete_vhost(name),
            Change::RevokeJwts { user, vhost, issued_before_ms, expires_at_ms, is_everywhere } => {
                self.check_vhost(vhost)?;
                let cutoff = Cutoff { issued_before_ms: *issued_before_ms, expires_at_ms: *expires_at_ms };
                if *is_everywhere {
                    revocations::add(&mut self.records.revocations, user, ANY_VHOST, cutoff, self.now_ms)?;
                }
                revocations::add(&mut self.records.revocations, user, vhost, cutoff, self.now_ms)
            }
            Change::RequireUser { .. } => Ok(Outcome::Updated),
            Change::SetClusterName { name } => {
                check_name("cluster name", name)?;
                self.records.settings.cluster_name = Some(name.clone());
                Ok(Outcome::Updated)
            }
        }
    }

    /// Stores the built-in guest login, so that a tool that uses it can go on after creating a user.
    fn store_guest(&mut self) -> Result<()> {
        let password = Password::Hash(PasswordHash::sha256(GUEST));
        self.put_user(GUEST, &password, Some(&[ADMINISTRATOR.to_owned()]))?;
        let guest = self.user(GUEST)?;
        guest.permissions.push(Permission::full(ANY_VHOST));
        // It keeps the account of the built-in guest, and so its sessions.
        guest.created_at_ms = 0;
        Ok(())
    }

    /// Returns a stored user for changing.
    fn user(&mut self, name: &str) -> Result<&mut User> {
        if self.configured.users.contains_key(name) {
            return Err(read_only("user", name));
        }
        self.records
            .users
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or_else(|| IdentityError::not_found("user", name))
    }

    /// Returns a stored user who may get permissions.
    fn user_for_permissions(&mut self, name: &str) -> Result<&mut User> {
        let user = self.user(name)?;
        if user.topic_rules.is_some() {
            let message = format!(
                "user {name:?} has topic rules, which cannot be combined with permissions; change them with `framegate users set-topic-rules`"
            );
            return Err(IdentityError::Conflict(message));
        }
        check_no_scopes(user, "permissions")?;
        Ok(user)
    }

    fn set_scopes(&mut self, name: &str, scopes: &[String]) -> Result<Outcome> {
        let scopes = self.checked_scopes(name, scopes)?;
        let user = self.user(name)?;
        let others = [
            (!user.permissions.is_empty(), "permissions", "permissions clear"),
            (!user.topic_permissions.is_empty(), "topic permissions", "topic-permissions clear"),
            (user.topic_rules.is_some(), "topic rules", "users set-topic-rules --clear"),
        ];
        if let Some((_, other, command)) =
            others.into_iter().find(|(is_set, ..)| *is_set && !scopes.is_empty())
        {
            return Err(IdentityError::Conflict(format!(
                "user {name:?} has {other}, which cannot be combined with scopes; use only one of the two, and remove \
                 stored {other} with `framegate {command}`"
            )));
        }
        user.scopes = scopes;
        Ok(Outcome::Updated)
    }

    fn set_token_scopes(&mut self, name: &str, scopes: &[String]) -> Result<Outcome> {
        let scopes = self.checked_scopes(name, scopes)?;
        let mut record =
            TokenRecord::clone(self.records.tokens.get(name).ok_or_else(|| self.missing_token(name))?);
        if !record.token.permissions.is_empty() || !record.token.topic_permissions.is_empty() {
            return Err(IdentityError::Conflict(format!(
                "the scopes of token {name:?} cannot be combined with permissions or topic permissions; use only one of the two"
            )));
        }
        record.token.scopes = scopes;
        self.records.tokens.insert(name.into(), Arc::new(record));
        Ok(Outcome::Updated)
    }

    fn checked_scopes(&self, name: &str, scopes: &[String]) -> Result<Vec<String>> {
        let scopes = checked_scopes(name, scopes).map_err(IdentityError::Invalid)?;
        for scope in &scopes {
            if let Some(vhost) = vhost_of_scope(name, scope)
                && let Err(error) = self.check_vhost(&vhost)
            {
                let reason = format!("{error}; add it first, or write %40 for an @ in a name");
                return Err(IdentityError::invalid("scope", scope, reason));
            }
        }
        Ok(scopes)
    }

    fn set_topic_rules(&mut self, name: &str, rules: Option<&[String]>) -> Result<Outcome> {
        if let Some(rules) = rules {
            if rules.iter().map(String::len).sum::<usize>() > TOPIC_RULES_BYTES_MAX {
                let message =
                    format!("the topic rules of user {name:?} are longer than {TOPIC_RULES_BYTES_MAX} bytes");
                return Err(IdentityError::Invalid(message));
            }
            // A client may send back the rules that an earlier release has stored.
            let stored = self.user(name)?.topic_rules.as_deref().unwrap_or_default();
            for rule in rules.iter().filter(|rule| !stored.contains(rule)) {
                TopicRule::parse_new(rule)
                    .map_err(|reason| IdentityError::invalid("topic rule", rule, reason))?;
            }
            compile_rules(name, &[], rules, &self.configured.shared_rules)?;
        }
        let user = self.user(name)?;
        if rules.is_some() && !(user.permissions.is_empty() && user.topic_permissions.is_empty()) {
            let message = format!("user {name:?} has permissions, which cannot be combined with topic rules");
            return Err(IdentityError::Conflict(message));
        }
        if rules.is_some() {
            check_no_scopes(user, "topic rules")?;
        }
        user.topic_rules = rules.map(<[String]>::to_vec);
        Ok(Outcome::Updated)
    }

    fn put_user(&mut self, name: &str, password: &Password, tags: Option<&[String]>) -> Result<Outcome> {
        self.check_login_name("user name", name)?;
        let outcome = if self.records.users.contains_key(name) { Outcome::Updated } else { Outcome::Created };
        let created_at_ms = self.records.settings.creation_time_ms(name, self.now_ms);
        let new = || Arc::new(User { name: name.to_owned(), created_at_ms, ..User::default() });
        self.records.users.entry(name.into(), new);
        let user = self.user(name)?;
        if let Some(tags) = tags {
            user.tags = checked_tags(tags)?;
        }
        match password {
            Password::Keep => {}
            Password::KeepArgon2 => user.password = user.password.take().filter(PasswordHash::is_slow),
            Password::None => user.password = None,
            // `parse` refuses Mosquitto's hashes, which could not be read back from the log.
            Password::Hash(hash) => user.password = Some(PasswordHash::parse(&hash.encode())?),
            Password::Plain(plain) if plain.len() > PASSWORD_BYTES_MAX => {
                let message =
                    format!("the password of user {name:?} is longer than {PASSWORD_BYTES_MAX} bytes");
                return Err(IdentityError::Invalid(message));
            }
            // Only a dry run has plain passwords, so the fast hash is never stored.
            Password::Plain(plain) => {
                user.password = (!plain.is_empty()).then(|| PasswordHash::sha256(plain));
            }
        }
        Ok(outcome)
    }

    fn create_token(&mut self, new: &NewToken, digest: &str, now_ms: u64) -> Result<()> {
        let NewToken { name, expires_at_ms, .. } = new;
        self.check_login_name("token name", name)?;
        if self.has_configured_token(name) {
            return Err(IdentityError::Conflict(format!("token {name:?} exists already")));
        }
        if self.records.tokens.contains_key(name.as_str()) {
            let hint = "use `framegate tokens rotate` to replace its secret";
            return Err(IdentityError::Conflict(format!("token {name:?} exists already; {hint}")));
        }
        if let Some(at) = expires_at_ms.filter(|at| *at <= now_ms) {
            let expected = "expected a future time in milliseconds since 1970";
            return Err(IdentityError::invalid("token expiry", &at.to_string(), expected));
        }
        self.store_token(new, digest)
    }

    fn put_token(&mut self, new: &NewToken, digest: &str) -> Result<Outcome> {
        let name = &new.name;
        self.check_login_name("token name", name)?;
        if self.has_configured_token(name) {
            return Err(read_only("token", name));
        }
        if !STANDARD.decode(digest).is_ok_and(|bytes| bytes.len() == 32) {
            let expected = "expected a SHA-256 digest in base64";
            return Err(IdentityError::Invalid(format!("invalid secret of token {name:?}: {expected}")));
        }
        let current = self.records.tokens.get(name.as_str());
        let outcome = if current.is_some() { Outcome::Updated } else { Outcome::Created };
        if current.is_none_or(|current| current.digest != digest) {
            let digests = self.digests.get_or_insert_with(|| {
                let stored = self.records.tokens.iter().map(|(_, record)| record.digest.clone());
                stored
                    .chain(self.configured.tokens.iter().map(|account| account.digest.to_string()))
                    .collect()
            });
            if !digests.insert(digest.to_owned()) {
                return Err(IdentityError::Conflict(format!(
                    "token {name:?} has the secret of another token"
                )));
            }
        }
        self.store_token(new, digest).map(|()| outcome)
    }

    /// A token that is replaced keeps its creation time, which identifies it as the owner of webhooks.
    fn store_token(&mut self, new: &NewToken, digest: &str) -> Result<()> {
        let NewToken { name, tags, permissions, topic_permissions, expires_at_ms, .. } = new;
        let created_at_ms = match self.records.tokens.get(name.as_str()) {
            Some(current) => current.token.created_at_ms,
            None => Some(self.records.settings.creation_time_ms(name, self.now_ms)),
        };
        check_count("permissions", permissions.len() + topic_permissions.len(), PERMISSIONS_MAX)?;
        let mut token = Token {
            name: name.clone(),
            source: Source::Stored,
            tags: checked_tags(tags)?,
            created_at_ms,
            expires_at_ms: *expires_at_ms,
            ..Token::default()
        };
        let repeated = |vhost| IdentityError::invalid("permissions for vhost", vhost, "given twice");
        for permission in permissions {
            self.check_permission(permission)?;
            if put_permission(&mut token.permissions, permission) == Outcome::Updated {
                return Err(repeated(&permission.vhost));
            }
        }
        for permission in topic_permissions {
            self.check_topic_permission(permission)?;
            if put_topic_permission(&mut token.topic_permissions, permission) == Outcome::Updated {
                return Err(repeated(&permission.vhost));
            }
        }
        self.records
            .tokens
            .insert(name.as_str().into(), Arc::new(TokenRecord { token, digest: digest.to_owned() }));
        Ok(())
    }

    fn set_token_secret(&mut self, name: &str, digest: &str, expires_at_ms: Option<u64>) -> Result<Outcome> {
        let mut token = self.records.tokens.get(name).ok_or_else(|| self.missing_token(name))?.token.clone();
        token.expires_at_ms = expires_at_ms.or(token.expires_at_ms);
        if token.expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return Err(IdentityError::Conflict(format!("token {name:?} has expired; give it a new expiry")));
        }
        self.records.tokens.insert(name.into(), Arc::new(TokenRecord { token, digest: digest.to_owned() }));
        Ok(Outcome::Updated)
    }

    /// Returns the error for changing a token that is not stored.
    fn missing_token(&self, name: &str) -> IdentityError {
        if self.has_configured_token(name) {
            read_only("token", name)
        } else {
            IdentityError::not_found("token", name)
        }
    }

    fn has_configured_token(&self, name: &str) -> bool {
        self.configured.tokens.iter().any(|account| account.token.name == name)
    }

    /// Returns a vhost's metadata for changing, and creates the vhost if necessary.
    fn vhost(&mut self, name: &str) -> &mut Vhost {
        let vhost = Vhost { name: name.to_owned(), ..Vhost::default() };
        let new = || Arc::new(VhostRecord { vhost, created_in: None, created_at_ms: 0 });
        let record = Arc::make_mut(self.records.vhosts.entry(name.into(), new));
        if !self.configured.vhosts.contains(name) && record.created_in.is_none() {
            let mut deletions = self.records.settings.deleted_vhosts.iter().flatten();
            let deleted_at_ms =
                deletions.find(|deletion| deletion.name == name).map_or(0, |last| last.time_ms);
            record.created_in = Some(self.revision);
            record.created_at_ms = self.now_ms.max(deleted_at_ms + 1);
        }
        &mut record.vhost
    }

    fn put_vhost(
        &mut self,
        name: &str,
        description: Option<&str>,
        tags: Option<&[String]>,
        queue_type: Option<&str>,
    ) -> Result<Outcome> {
        check_name("vhost name", name)?;
        if name == ANY_VHOST {
            return Err(IdentityError::invalid("vhost name", name, "stands for every vhost in permissions"));
        }
        let outcome = if self.check_vhost(name).is_ok() { Outcome::Updated } else { Outcome::Created };
        let vhost = self.vhost(name);
        if let Some(description) = description {
            if description.len() > DESCRIPTION_BYTES_MAX {
                let reason = format!("is longer than {DESCRIPTION_BYTES_MAX} bytes");
                return Err(IdentityError::invalid("description", description, reason));
            }
            vhost.description = description.to_owned();
        }
        if let Some(tags) = tags {
            vhost.tags = checked_tags(tags)?;
        }
        match queue_type {
            None => {}
            Some("" | "undefined") => vhost.default_queue_type = None,
            Some(known @ ("classic" | "quorum" | "stream")) => {
                vhost.default_queue_type = Some(known.to_owned());
            }
            Some(other) => {
                let expected = "expected classic, quorum or stream";
                return Err(IdentityError::invalid("default queue type", other, expected));
            }
        }
        Ok(outcome)
    }

    fn delete_vhost(&mut self, name: &str) -> Result<Outcome> {
        if self.configured.vhosts.contains(name) {
            return Err(read_only("vhost", name));
        }
        self.check_vhost(name)?;
        let created_at_ms = self.records.vhosts.remove(name).map_or(0, |record| record.created_at_ms);
        let deletions = self.records.settings.deleted_vhosts.get_or_insert_default();
        deletions.retain(|deletion| deletion.name != name);
        if deletions.len() >= VHOST_DELETIONS_MAX {
            deletions.remove(0);
        }
        let time_ms = self.now_ms.max(created_at_ms + 1);
        deletions.push(VhostDeletion { name: name.into(), revision: self.revision, time_ms });
        // A later vhost of this name must not inherit any access.
        let is_for_vhost =
            |account: &str, scope: &String| vhost_of_scope(account, scope).is_some_and(|own| own == name);
        let mentions =
            |account: &str, scopes: &[String], objects: &[Permission], keys: &[TopicPermission]| {
                scopes.iter().any(|scope| is_for_vhost(account, scope))
                    || objects.iter().any(|entry| entry.vhost == name)
                    || keys.iter().any(|entry| entry.vhost == name)
            };
        let strip = |objects: &mut Vec<Permission>, keys: &mut Vec<TopicPermission>| {
            objects.retain(|entry| entry.vhost != name);
            keys.retain(|entry| entry.vhost != name);
        };
        for (key, user) in self.records.users.clone().iter() {
            if mentions(key, &user.scopes, &user.permissions, &user.topic_permissions) {
                let mut user = User::clone(user);
                user.scopes.retain(|scope| !is_for_vhost(key, scope));
                strip(&mut user.permissions, &mut user.topic_permissions);
                self.records.users.insert(Arc::clone(key), Arc::new(user));
            }
        }
        for (key, record) in self.records.tokens.clone().iter() {
            if mentions(key, &record.token.scopes, &record.token.permissions, &record.token.topic_permissions)
            {
                let mut record = TokenRecord::clone(record);
                record.token.scopes.retain(|scope| !is_for_vhost(key, scope));
                strip(&mut record.token.permissions, &mut record.token.topic_permissions);
                self.records.tokens.insert(Arc::clone(key), Arc::new(record));
            }
        }
        Ok(Outcome::Deleted)
    }

    fn check_vhost(&self, name: &str) -> Result<()> {
        let is_stored = self.records.vhosts.get(name).is_some_and(|record| record.created_in.is_some());
        if is_stored || self.configured.vhosts.contains(name) {
            return Ok(());
        }
        Err(IdentityError::not_found("vhost", name))
    }

    fn check_login_name(&self, what: &str, name: &str) -> Result<()> {
        if self.configured.has_own_authenticator {
            let message =
                "users and tokens cannot be stored, because the embedding program authenticates clients";
            return Err(IdentityError::Conflict(message.to_owned()));
        }
        if name.starts_with(JWT_USER_PREFIX) {
            return Err(IdentityError::invalid(
                what,
                name,
                format!("the prefix {JWT_USER_PREFIX} is reserved"),
            ));
        }
        check_name(what, name)
    }

    fn check_permission(&mut self, Permission { vhost, configure, write, read }: &Permission) -> Result<()> {
        self.check_patterns(vhost, &[("configure", configure), ("write", write), ("read", read)])
    }

    fn check_topic_permission(&mut self, permission: &TopicPermission) -> Result<()> {
        let TopicPermission { vhost, exchange, write, read } = permission;
        check_name("exchange name", exchange)?;
        self.check_patterns(vhost, &[("write", write), ("read", read)])
    }

    fn check_patterns(&mut self, vhost: &str, patterns: &[(&str, &String)]) -> Result<()> {
        if vhost != ANY_VHOST {
            self.check_vhost(vhost)?;
        }
        for (access, text) in patterns {
            if self.valid_patterns.insert((*text).clone())
                && let Err(error) = NamePattern::strict(text)
            {
                return Err(IdentityError::invalid(&format!("{access} pattern"), text, error.reason()));
            }
        }
        Ok(())
    }
}

/// Refuses to give `other` rights to a user who has scopes.
fn check_no_scopes(user: &User, other: &str) -> Result<()> {
    if user.scopes.is_empty() {
        return Ok(());
    }
    Err(IdentityError::Conflict(format!(
        "user {:?} has scopes, which cannot be combined with {other}; use only one of the two, and change or remove \
         stored scopes with `framegate users set-scopes`",
        user.name
    )))
}

/// Sorts `*` last, because the first entry that fits a vhost applies.
fn vhost_order(vhost: &str) -> (bool, &str) {
    (vhost == ANY_VHOST, vhost)
}

fn put_permission(entries: &mut Vec<Permission>, new: &Permission) -> Outcome {
    let position = entries.binary_search_by_key(&vhost_order(&new.vhost), |entry| vhost_order(&entry.vhost));
    put_at(entries, position, new.clone())
}

fn put_topic_permission(entries: &mut Vec<TopicPermission>, new: &TopicPermission) -> Outcome {
    let key = (vhost_order(&new.vhost), &new.exchange);
    let position = entries.binary_search_by_key(&key, |entry| (vhost_order(&entry.vhost), &entry.exchange));
    put_at(entries, position, new.clone())
}

fn put_at<T>(entries: &mut Vec<T>, position: std::result::Result<usize, usize>, new: T) -> Outcome {
    match position {
        Ok(index) => {
            entries[index] = new;
            Outcome::Updated
        }
        Err(index) => {
            entries.insert(index, new);
            Outcome::Created
        }
    }
}

/// Removes the selected entries, or returns `None` if there is none.
fn remove<T>(entries: &mut Vec<T>, is_selected: impl Fn(&T) -> bool) -> Option<Outcome> {
    let before = entries.len();
    entries.retain(|entry| !is_selected(entry));
    (entries.len() < before).then_some(Outcome::Deleted)
}

fn check_name(what: &str, name: &str) -> Result<()> {
    Name::declared(name).map(drop).map_err(|error| match error {
        BrokerError::Invalid { reason, .. } => IdentityError::invalid(what, name, reason),
        other => IdentityError::invalid(what, name, other),
    })
}

fn checked_tags(tags: &[String]) -> Result<Vec<String>> {
    if tags.len() > TAGS_MAX {
        return Err(IdentityError::Invalid(format!("too many tags: {} exceed {TAGS_MAX}", tags.len())));
    }
    tags.iter().map(|tag| check_name("tag", tag).map(|()| tag.clone())).collect()
}

fn read_only(kind: &str, name: &str) -> IdentityError {
    IdentityError::Conflict(format!("{kind} {name:?} is defined in the configuration file; change it there"))
}

pub(super) fn check_count(what: &str, count: usize, max: usize) -> Result<()> {
    if count <= max {
        return Ok(());
    }
    Err(IdentityError::Conflict(format!("too many {what}: {count} exceed the limit of {max}")))
}

fn check_limits(directory: &Directory, records: &Records, totals: Totals) -> Result<()> {
    check_count("users", records.users.len(), USERS_MAX)?;
    check_count("tokens", records.tokens.len(), TOKENS_MAX)?;
    check_count("permissions", totals.permissions, PERMISSIONS_MAX)?;
    // The configuration may have grown, which must not block other changes.
    if records.vhosts.len() <= directory.records.vhosts.len() {
        return Ok(());
    }
    let configured = directory.configured.vhosts.iter();
    let without_record = configured.filter(|name| !records.vhosts.contains_key(name.as_str())).count();
    check_count("vhosts", records.vhosts.len() + without_record, VHOSTS_MAX)
}

/// Refuses changes that would leave the server without an administrator.
fn check_administrator(before: &Directory, after: &Records, totals: Totals, actor: &str) -> Result<()> {
    let configured = &before.configured;
    let stays_open =
        configured.allows_anonymous || !(configured.requires_login || after.settings.requires_login);
    if stays_open || actor.starts_with(JWT_USER_PREFIX) || totals.administrators > 0 {
        return Ok(());
    }
    let message = if before.allows_anonymous() {
        "the first user or token ends anonymous access, so it needs the tag administrator, and a password \
         or no expiry; a user's name must have no colon, or it could not log in over HTTP"
    } else if before.totals.administrators > 0 {
        "this would remove the last administrator; create another one first"
    } else {
        return Ok(());
    };
    Err(IdentityError::Conflict(message.to_owned()))
}
