//! Reads `[auth]` and the files that it names.

use framegate_adaptor_api::http::origin::ANONYMOUS_READER;
use framegate_broker::{AccessRules, Grant, Name, NamePattern, Principal, TopicGrant};
use framegate_management::identity::{
    Configured, JWT_USER_PREFIX, Password, PasswordHash, Permission, TopicPermission,
};
use framegate_management::internal::{
    Scopes, TopicRule, principal_with_rules, principal_with_scopes, topic_reader,
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::jwt::{JwtSettings, LoginService};
use crate::config::{
    AuthSection, ConfigError, Origins, PermissionSection, TopicPermissionSection, read_secret,
};

/// A digest of each reloadable setting, including its secrets, by configuration key.
pub(crate) type AuthDigests = [(&'static str, Vec<u8>); 3];

/// The validated `[auth]` section.
pub(crate) struct AuthSettings {
    pub(super) configured: Configured,
    pub(super) jwt: Option<JwtSettings>,
    pub(super) service: Option<LoginService>,
    pub(super) identifies_publishers: bool,
    pub(crate) digests: AuthDigests,
}

impl AuthSettings {
    /// Fails if a file is unreadable or empty, or if a name, pattern, hash or key is invalid. Blocks.
    pub(crate) fn load(
        auth: &AuthSection,
        vhosts: &[String],
        origins: &Origins,
    ) -> Result<Self, ConfigError> {
        if auth.require_login && auth.allow_anonymous {
            return Err(origins.error("auth.require_login", true, "contradicts allow_anonymous"));
        }
        let mut names =
            auth.users.iter().map(|user| &user.name).chain(auth.tokens.iter().map(|token| &token.name));
        let issuer_key = auth.jwt.as_ref().map(|_| "auth.jwt").or(auth.http.as_ref().map(|_| "auth.http"));
        if let Some((name, key)) = names.find(|name| name.starts_with(JWT_USER_PREFIX)).zip(issuer_key) {
            let detail = format!("reserves the prefix {JWT_USER_PREFIX}; rename the user or token {name:?}");
            return Err(origins.error(key, "{..}", detail));
        }
        let mut configured = Configured::new(vhosts);
        configured.allows_anonymous = auth.allow_anonymous;
        configured.anonymous_reader = anonymous_reader(auth, origins)?;
        configured.requires_login =
            auth.require_login || issuer_key.is_some() || configured.anonymous_reader.is_some();

        let shared_rules = parse_rules(&auth.topic_rules, "auth.topic_rules", origins)?;
        let mut users = Vec::new();
        for (index, user) in auth.users.iter().enumerate() {
            let path = format!("auth.users[{index}]");
            let file_key = format!("{path}.password_file");
            let plain = read_secret(&user.password.0, user.password_file.as_deref(), &file_key, origins)?;
            let hash = &user.password_hash.0;
            users.push(json!([user.name, plain, hash, user.tags, user.permissions, user.topic_permissions]));
            let invalid_hash =
                |detail: String| origins.error(&format!("{path}.password_hash"), "***", detail);
            let password = match (plain.is_empty(), hash.is_empty()) {
                (_, true) => Password::Plain(plain),
                (true, false) => Password::Hash(
                    PasswordHash::parse_configured(hash).map_err(|e| invalid_hash(e.to_string()))?,
                ),
                (false, false) => {
                    return Err(invalid_hash(
                        "set only one of password, password_file and password_hash".into(),
                    ));
                }
            };
            let entry = Entry { path, origins, objects: &user.permissions, keys: &user.topic_permissions };
            let mut principal = entry.principal(&user.name, &user.tags, &user.scopes)?;
            // A separate entry keeps the digest of the accounts without scopes equal to that of release 0.1.4.
            users.extend((!user.scopes.is_empty()).then(|| json!([user.name, user.scopes])));
            if let Some(rules) = &user.topic_rules {
                // A separate entry keeps the digest of other users equal to that of release 0.1.4.
                users.push(json!([user.name, rules, auth.topic_rules]));
                let key = format!("{}.topic_rules", entry.path);
                let own = parse_rules(rules, &key, origins)?;
                let name = principal.name().clone();
                let tags = principal.tags().to_vec();
                principal = principal_with_rules(name, tags, &own, &shared_rules)
                    .map_err(|detail| origins.error(&key, "[..]", detail))?;
            }
            configured.add_user(principal, &password, entry.permissions(), entry.topic_permissions());
        }

        configured.set_shared_topic_rules(shared_rules.clone());
        if auth.any_certificate {
            users.push(json!([auth.topic_rules]));
            let rights = move |name: Name| principal_with_rules(name, Vec::new(), &[], &shared_rules);
            // Report oversized rules now, and not as refused logins.
            rights(Name::from_static("certificates"))
                .map(drop)
                .map_err(|detail| origins.error("auth.topic_rules", "[..]", detail))?;
            configured.accept_any_certificate(move |name| rights(name).ok());
        }

        let mut tokens = Vec::new();
        for (index, token) in auth.tokens.iter().enumerate() {
            let path = format!("auth.tokens[{index}]");
            let file_key = format!("{path}.token_file");
            let secret = read_secret(&token.token.0, token.token_file.as_deref(), &file_key, origins)?;
            tokens.push(json!([token.name, secret, token.tags, token.permissions, token.topic_permissions]));
            let entry = Entry { path, origins, objects: &token.permissions, keys: &token.topic_permissions };
            let principal = entry.principal(&token.name, &token.tags, &token.scopes)?;
            tokens.extend((!token.scopes.is_empty()).then(|| json!([token.name, secret, token.scopes])));
            configured.add_token(principal, &secret, entry.permissions(), entry.topic_permissions());
        }

        let jwt = auth.jwt.as_ref().map(|section| JwtSettings::load(section, origins)).transpose()?;
        let jwt = jwt.map(|jwt| jwt.with_public_topics(&auth.anonymous_read));
        let service =
            auth.http.as_ref().map(|section| LoginService::load(section, &auth.anonymous_read, origins));
        let service = service.transpose()?;
        // Without a service, the digest stays equal to that of release 0.1.4.
        let issuers = jwt.iter().map(JwtSettings::describe).chain(service.iter().map(LoginService::describe));
        let digests = [
            ("auth.users", digest(users)),
            ("auth.tokens", digest(tokens)),
            ("auth.jwt", digest(issuers.collect())),
        ];
        Ok(Self { configured, jwt, service, identifies_publishers: auth.identify_publishers, digests })
    }
}

fn parse_rules(rules: &[String], key: &str, origins: &Origins) -> Result<Vec<TopicRule>, ConfigError> {
    rules
        .iter()
        .map(|rule| {
            TopicRule::parse_new(rule).map_err(|detail| origins.error(key, format!("{rule:?}"), detail))
        })
        .collect()
}

/// Compiles `anonymous_read`.
fn anonymous_reader(auth: &AuthSection, origins: &Origins) -> Result<Option<Principal>, ConfigError> {
    let topics = &auth.anonymous_read;
    if topics.is_empty() {
        return Ok(None);
    }
    let invalid = |detail: String| origins.error("auth.anonymous_read", format!("{topics:?}"), detail);
    if auth.allow_anonymous {
        return Err(invalid("contradicts allow_anonymous, which grants everything".to_owned()));
    }
    let reader = topic_reader(Name::from_static(ANONYMOUS_READER), topics).map_err(invalid)?;
    Ok(Some(reader.anonymous_reader()))
}

/// Returns whether the settings have a user, a token, `[auth.jwt]` or `[auth.http]`.
pub(crate) fn defines_logins(digests: &AuthDigests) -> bool {
    let empty = digest(Vec::new());
    digests.iter().any(|(_, digest)| *digest != empty)
}

/// Returns a digest that does not depend on the order of the entries.
fn digest(mut entries: Vec<Value>) -> Vec<u8> {
    entries.sort_by_cached_key(Value::to_string);
    Sha256::digest(Value::Array(entries).to_string()).to_vec()
}

/// The permissions of the user or token at `path`.
struct Entry<'a> {
    path: String,
    origins: &'a Origins,
    objects: &'a [PermissionSection],
    keys: &'a [TopicPermissionSection],
}

impl Entry<'_> {
    fn principal(&self, name: &str, tags: &[String], scopes: &[String]) -> Result<Principal, ConfigError> {
        let tags = tags.iter().map(|tag| self.name(tag, &self.path)).collect::<Result<_, _>>()?;
        let name = self.name(name, &self.path)?;
        if !scopes.is_empty() {
            let scopes = Vec::from_iter(Scopes::split(scopes, "").map(str::to_owned));
            return Ok(principal_with_scopes(name, tags, &scopes));
        }
        let mut grants = Vec::new();
        for (index, permission) in self.objects.iter().enumerate() {
            let key = format!("{}.permissions[{index}]", self.path);
            let vhost = self.name(&permission.vhost, &key)?;
            let rules = AccessRules::new(
                self.pattern(&permission.configure, &key)?,
                self.pattern(&permission.write, &key)?,
                self.pattern(&permission.read, &key)?,
            );
            grants.push(Grant::new(vhost, rules));
        }
        let mut topic_grants = Vec::new();
        for (index, permission) in self.keys.iter().enumerate() {
            let key = format!("{}.topic_permissions[{index}]", self.path);
            topic_grants.push(TopicGrant::new(
                self.name(&permission.vhost, &key)?,
                self.name(&permission.exchange, &key)?,
                self.key_pattern(&permission.write, &key)?,
                self.key_pattern(&permission.read, &key)?,
            ));
        }
        Ok(Principal::new(name, tags, grants).with_topic_grants(topic_grants))
    }

    fn permissions(&self) -> Vec<Permission> {
        let describe = |p: &PermissionSection| {
            Permission::new(&p.vhost, anchored(&p.configure), anchored(&p.write), anchored(&p.read))
        };
        self.objects.iter().map(describe).collect()
    }

    fn topic_permissions(&self) -> Vec<TopicPermission> {
        let describe = |p: &TopicPermissionSection| {
            TopicPermission::new(&p.vhost, &p.exchange, anchored(&p.write), anchored(&p.read))
        };
        self.keys.iter().map(describe).collect()
    }

    fn name(&self, text: &str, key: &str) -> Result<Name, ConfigError> {
        Name::declared(text).map_err(|e| self.origins.error(key, format!("{text:?}"), e.to_string()))
    }

    /// Compiles the pattern of a topic permission. Only the PCRE-style dialect accepts the braces of variables.
    fn key_pattern(&self, text: &str, key: &str) -> Result<Option<NamePattern>, ConfigError> {
        if !["{username}", "{vhost}", "{client_id}"].iter().any(|variable| text.contains(variable)) {
            return self.pattern(text, key);
        }
        let compiled = NamePattern::strict(&anchored(text));
        compiled.map(Some).map_err(|e| self.origins.error(key, format!("{text:?}"), e.reason().to_owned()))
    }

    /// Compiles a pattern. `.*` becomes the empty pattern, which the broker skips.
    fn pattern(&self, text: &str, key: &str) -> Result<Option<NamePattern>, ConfigError> {
        let compiled = match text {
            "" => return Ok(None),
            ".*" => regex_lite::Regex::new(""),
            other => regex_lite::Regex::new(&anchored(other)),
        };
        let regex = compiled.map_err(|e| self.origins.error(key, format!("{text:?}"), e.to_string()))?;
        Ok(Some(regex.into()))
    }
}

/// Turns a pattern that must match the whole name into one that is searched for.
fn anchored(text: &str) -> String {
    if matches!(text, "" | ".*") { text.to_owned() } else { format!("^(?:{text})$") }
}
