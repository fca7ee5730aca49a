//! Collects the scopes of a token from its claims, the aliases and the defaults.

use framegate_adaptor_api::Warnings;
use framegate_broker::{Kind, Name, Principal};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::claims::Claims;
use super::grants;
use super::scope::{Form, Scope, decode_name, split_access};
use super::size::LoginSize;
use crate::config::JwtSection;

/// Counts only the scopes that grant something. It exceeds the topic scopes that fit in a token, so that a client
/// can tell from the size alone whether a token is too large.
const SCOPES_MAX: usize = 1024;
/// The length of a scope after its variables are replaced.
const EXPANDED_BYTES_MAX: usize = 4096;
/// The variable of RabbitMQ's scopes that is not a claim.
pub(super) const VHOST: &str = "{vhost}";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

#[derive(Default)]
pub(super) struct Scopes {
    tags: Vec<Name>,
    permissions: Vec<Scope>,
    /// The first scope that seems meant for this server but grants nothing, and why.
    pub(super) ignored: Option<(String, &'static str)>,
}

impl Scopes {
    pub(super) fn of(claims: &Claims, section: &JwtSection) -> Result<Self, String> {
        let mut scopes = Self::default();
        let prefix = section.scope_prefix.as_str();
        let mut configured = vec![&section.default_scopes];
        for entry in claims.entries(&section.scope_claim) {
            match (section.scope_aliases.get(entry), entry.strip_prefix(prefix)) {
                (Some(alias), _) if configured.contains(&alias) => {}
                (Some(alias), _) => configured.push(alias),
                (None, Some(text)) => match scopes.add_issued(text, claims, section) {
                    Err(problem) if !prefix.is_empty() || looks_like_scope(text) => {
                        scopes.ignore(entry, problem);
                    }
                    _ => {}
                },
                (None, None) if is_native(entry) => scopes.ignore(entry, "it lacks auth.jwt.scope_prefix"),
                (None, None) => {}
            }
        }
        for text in configured.into_iter().flat_map(|list| split(list, prefix)) {
            if let Err(problem) = scopes.add_template(text, &|name| claims.text(name)) {
                scopes.ignore(text, problem);
            }
        }
        match scopes.tags.len() + scopes.permissions.len() {
            0..=SCOPES_MAX => Ok(scopes),
            _ => Err(format!("it has more than {SCOPES_MAX} scopes")),
        }
    }

    /// Adds the entries of `anonymous_read`.
    pub(super) fn add_readable(&mut self, topics: &[String]) -> Result<(), String> {
        topics.iter().try_for_each(|topic| {
            self.add(&format!("read:topic:{topic}"))
                .map_err(|_| format!("expected NAME[@VHOST], not {topic:?}"))
        })
    }

    /// Checks the scopes of an alias, or the default ones.
    pub(super) fn validate(list: &[String], prefix: &str) -> Result<(), String> {
        let mut scopes = Self::default();
        for text in split(list, prefix) {
            scopes.add_template(text, &|_| Some("x")).map_err(|problem| format!("{text:?}: {problem}"))?;
        }
        scopes.principal(Name::default(), &[], &mut LoginSize::default()).map(drop)
    }

    /// Adds a scope of the token. Braces in framegate's syntax are literal here, because the issuer knows the
    /// claims.
    fn add_issued(&mut self, text: &str, claims: &Claims, section: &JwtSection) -> Result<(), &'static str> {
        match Scope::parse(text) {
            Some(scope) if scope.is_rabbitmq() && !section.accepts_rabbitmq_scopes() => {
                Err("RabbitMQ's syntax needs auth.jwt.rabbitmq_scopes = true")
            }
            Some(scope) if scope.is_rabbitmq() => self.add_template(text, &|name| claims.text(name)),
            _ => self.add(text),
        }
    }

    /// Adds a scope after replacing each `{CLAIM}`. The values are encoded, so they cannot be wildcards.
    fn add_template<'a>(
        &mut self,
        template: &str,
        claim: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<(), &'static str> {
        let is_rabbitmq = Scope::parse(template).is_some_and(|scope| scope.is_rabbitmq());
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, (name, after))) =
            rest.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
        {
            text.push_str(before);
            if is_rabbitmq && name == "vhost" {
                text.push_str(VHOST);
            } else {
                text.push_str(&encode(
                    claim(name).ok_or("a claim that it names is missing or is not a string")?,
                ));
            }
            if text.len() > EXPANDED_BYTES_MAX {
                return Err("the claims that it names are too long");
            }
            rest = after;
        }
        self.add(&(text + rest))
    }

    fn add(&mut self, text: &str) -> Result<(), &'static str> {
        let invalid = "expected ACCESS:KIND:NAME[@VHOST], ACCESS:vhost:VHOST, ACCESS:VHOST/NAME[/KEY], \
             subscribe:topic:NAME[@VHOST], publish:topic:NAME[@VHOST] or tag:TAG";
        match text.strip_prefix("tag:") {
            Some(tag) => self.tags.push(decode_name(tag).ok_or(invalid)?),
            None => self.permissions.push(Scope::parse(text).ok_or(invalid)?),
        }
        Ok(())
    }

    fn ignore(&mut self, text: &str, problem: &'static str) {
        self.ignored.get_or_insert_with(|| (text.chars().take(200).collect(), problem));
    }

    /// Returns whether the permissions in a vhost depend on a pattern for its name, so that they can be built
    /// only for vhosts that are known.
    pub(super) fn depends_on(&self, vhost: &str) -> bool {
        self.permissions.iter().any(|scope| grants::is_dynamic(scope) && grants::applies(scope, vhost))
    }

    /// Returns a warning if a topic scope is written with MQTT's slashes. Slashes from claims are encoded.
    pub(super) fn spelling_warning(&self) -> Option<String> {
        let mut warnings = Warnings::default();
        for scope in &self.permissions {
            if matches!(scope.form, Form::Native(Some(Kind::Topic))) && scope.name.contains('/') {
                warnings.check_topic(&scope.name);
            }
        }
        warnings.as_slice().first().cloned()
    }

    pub(super) fn has_browser_scopes(&self) -> bool {
        self.permissions.iter().any(|scope| scope.is_browser)
    }

    pub(super) fn has_only_browser_scopes(&self) -> bool {
        self.has_browser_scopes()
            && self.tags.is_empty()
            && self.permissions.iter().all(|scope| scope.is_browser)
    }

    pub(super) fn without_browser_scopes(mut self) -> Self {
        self.permissions.retain(|scope| !scope.is_browser);
        self
    }

    pub(super) fn without_administrator(mut self) -> Self {
        if self.tags.extract_if(.., |tag| *tag == "administrator").count() > 0 {
            self.ignored =
                Some(("tag:administrator".to_owned(), "it needs auth.http.allow_administrator = true"));
        }
        self
    }

    pub(super) fn is_dynamic(&self) -> bool {
        self.permissions.iter().any(grants::is_dynamic)
    }

    /// Builds the principal, and adds it to `size`. `vhosts` are those that the scopes [depend on](Self::depends_on).
    pub(super) fn principal(
        self,
        name: Name,
        vhosts: &[Name],
        size: &mut LoginSize,
    ) -> Result<Principal, String> {
        grants::principal(name, self.tags, &self.permissions, vhosts, size)
    }
}

/// Builds a principal that may read the topics `NAME[@VHOST]`, and nothing else.
pub(in crate::auth) fn topic_reader(name: Name, topics: &[String]) -> Result<Principal, String> {
    if topics.len() > SCOPES_MAX {
        return Err(format!("must have at most {SCOPES_MAX} entries"));
    }
    let mut scopes = Scopes::default();
    let has_stray_hash = |topic: &str| topic.split(['.', '@']).any(|word| word != "#" && word.contains('#'));
    if let Some(topic) = topics.iter().find(|topic| is_native(topic) || has_stray_hash(topic)) {
        return Err(format!(
            "expected NAME[@VHOST] without read:topic:, with # as a whole word, not {topic:?}"
        ));
    }
    scopes.add_readable(topics)?;
    scopes.principal(name, &[], &mut LoginSize::default())
}

pub(super) fn encode(value: &str) -> String {
    utf8_percent_encode(value, ESCAPED).to_string()
}

/// Splits scopes of the configuration, in which the prefix is optional.
fn split<'a>(list: &'a [String], prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let texts = list.iter().flat_map(|entry| entry.split_ascii_whitespace());
    texts.map(move |text| text.strip_prefix(prefix).unwrap_or(text))
}

fn is_native(text: &str) -> bool {
    Scope::parse(text).is_some_and(|scope| !scope.is_rabbitmq())
}

/// Recognizes a misspelt scope, and one with a prefix, but not another service's such as `read:messages`.
fn looks_like_scope(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut suffixes = text.match_indices(['.', '/', ':']).map(|(at, _)| &text[at + 1..]);
    split_access(&text).is_some_and(|(_, rest)| rest.contains([':', '/', '*', '#']))
        || suffixes.any(|suffix| Scope::parse(suffix).is_some())
        || [":topic:", ":queue:", ":exchange:", ":vhost:"].iter().any(|kind| text.contains(kind))
}
