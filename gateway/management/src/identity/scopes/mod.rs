//! Scopes: the language in which users, tokens, JWTs and the answers of a login service are given access.

pub(crate) mod account;
mod grants;
mod size;
mod syntax;

use framegate_adaptor_api::Warnings;
use framegate_broker::{Kind, Name, Principal};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub use self::size::LoginSize;
use self::syntax::{Form, Scope, decode_name, split_access};

/// Counts only the scopes that grant something. It exceeds the topic scopes that fit in a token, so that a client
/// can tell from the size alone whether a token is too large.
pub const SCOPES_MAX: usize = 1024;
/// The length of a scope after its variables are replaced.
const EXPANDED_BYTES_MAX: usize = 4096;
/// The variable of RabbitMQ's scopes that is not a claim.
const VHOST: &str = "{vhost}";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The scopes of one login.
#[derive(Default)]
pub struct Scopes {
    tags: Vec<Name>,
    permissions: Vec<Scope>,
    /// The first scope that seems meant for this server but grants nothing, and why.
    pub ignored: Option<(String, &'static str)>,
}

impl Scopes {
    /// Returns the number of scopes that grant something.
    #[must_use]
    pub fn count(&self) -> usize {
        self.tags.len() + self.permissions.len()
    }

    /// Adds the entries of `anonymous_read`.
    pub fn add_readable(&mut self, topics: &[String]) -> Result<(), String> {
        topics.iter().try_for_each(|topic| {
            self.add(&format!("read:topic:{topic}"))
                .map_err(|_| format!("expected NAME[@VHOST], not {topic:?}"))
        })
    }

    /// Checks the scopes of an alias, or the default ones.
    pub fn validate(list: &[String], prefix: &str) -> Result<(), String> {
        let mut scopes = Self::default();
        for text in Self::split(list, prefix) {
            scopes.add_template(text, &|_| Some("x")).map_err(|problem| format!("{text:?}: {problem}"))?;
        }
        scopes.principal(Name::default(), &[], &mut LoginSize::default()).map(drop)
    }

    /// Adds a scope after replacing each `{CLAIM}`. The values are encoded, so they cannot be wildcards.
    pub fn add_template<'a>(
        &mut self,
        template: &str,
        claim: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<(), &'static str> {
        let is_rabbitmq = Self::is_rabbitmq(template);
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, (name, after))) =
            rest.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
        {
            text.push_str(before);
            if is_rabbitmq && name == "vhost" {
                text.push_str(VHOST);
            } else {
                let value = claim(name).ok_or("a claim that it names is missing or is not a string")?;
                let encoded =
                    if is_in_name(&text, after) { encode_word(value, after)? } else { encode(value) };
                text.push_str(&encoded);
            }
            if text.len() > EXPANDED_BYTES_MAX {
                return Err("the claims that it names are too long");
            }
            rest = after;
        }
        self.add(&(text + rest))
    }

    /// Adds a scope in which braces are literal.
    pub fn add(&mut self, text: &str) -> Result<(), &'static str> {
        let invalid = "expected ACCESS:KIND:NAME[@VHOST], ACCESS:vhost:VHOST, ACCESS:VHOST/NAME[/KEY], \
             subscribe:topic:NAME[@VHOST], publish:topic:NAME[@VHOST] or tag:TAG";
        match text.strip_prefix("tag:") {
            Some(tag) => self.tags.push(decode_name(tag).ok_or(invalid)?),
            None => self.permissions.push(Scope::parse(text).ok_or(invalid)?),
        }
        Ok(())
    }

    /// Notes a scope that grants nothing.
    pub fn ignore(&mut self, text: &str, problem: &'static str) {
        self.ignored.get_or_insert_with(|| (text.chars().take(200).collect(), problem));
    }

    /// Returns whether the permissions in a vhost depend on a pattern for its name, so that they can be built
    /// only for vhosts that are known.
    #[must_use]
    pub fn depends_on(&self, vhost: &str) -> bool {
        self.permissions.iter().any(|scope| grants::is_dynamic(scope) && grants::applies(scope, vhost))
    }

    /// Returns a warning if a topic scope is written with MQTT's slashes. Slashes from claims are encoded.
    #[must_use]
    pub fn spelling_warning(&self) -> Option<String> {
        let mut warnings = Warnings::default();
        for scope in &self.permissions {
            if matches!(scope.form, Form::Native(Some(Kind::Topic))) && scope.name.contains('/') {
                warnings.check_topic(&scope.name);
            }
        }
        warnings.as_slice().first().cloned()
    }

    /// Returns whether there is a `subscribe` or `publish` scope.
    #[must_use]
    pub fn has_browser_scopes(&self) -> bool {
        self.permissions.iter().any(|scope| scope.is_browser)
    }

    /// Returns whether there are browser scopes, and no others.
    #[must_use]
    pub fn has_only_browser_scopes(&self) -> bool {
        self.has_browser_scopes()
            && self.tags.is_empty()
            && self.permissions.iter().all(|scope| scope.is_browser)
    }

    /// Removes the `subscribe` and `publish` scopes.
    #[must_use]
    pub fn without_browser_scopes(mut self) -> Self {
        self.permissions.retain(|scope| !scope.is_browser);
        self
    }

    /// Removes the tag `administrator`, for a login service that may not grant it.
    #[must_use]
    pub fn without_administrator(mut self) -> Self {
        if self.tags.extract_if(.., |tag| *tag == "administrator").count() > 0 {
            self.ignored =
                Some(("tag:administrator".to_owned(), "it needs auth.http.allow_administrator = true"));
        }
        self
    }

    /// Returns whether any scope [depends on](Self::depends_on) the existing vhosts.
    #[must_use]
    pub fn is_dynamic(&self) -> bool {
        self.permissions.iter().any(grants::is_dynamic)
    }

    /// Builds the principal, and adds it to `size`. `vhosts` are those that the scopes [depend on](Self::depends_on).
    pub fn principal(&self, name: Name, vhosts: &[Name], size: &mut LoginSize) -> Result<Principal, String> {
        grants::principal(name, self.tags.clone(), &self.permissions, vhosts, size)
    }

    /// Splits scopes of the configuration, in which the prefix is optional.
    pub fn split<'a>(list: &'a [String], prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let texts = list.iter().flat_map(|entry| entry.split_ascii_whitespace());
        texts.map(move |text| text.strip_prefix(prefix).unwrap_or(text))
    }

    /// Returns whether `text` is a permission in framegate's syntax.
    #[must_use]
    pub fn is_native(text: &str) -> bool {
        Scope::parse(text).is_some_and(|scope| !scope.is_rabbitmq())
    }

    /// Returns whether `text` is a permission in RabbitMQ's syntax.
    #[must_use]
    pub fn is_rabbitmq(text: &str) -> bool {
        Scope::parse(text).is_some_and(|scope| scope.is_rabbitmq())
    }

    /// Recognizes a misspelt scope, and one with a prefix, but not another service's such as `read:messages`.
    #[must_use]
    pub fn looks_like_scope(text: &str) -> bool {
        let text = text.to_ascii_lowercase();
        let mut suffixes = text.match_indices(['.', '/', ':']).map(|(at, _)| &text[at + 1..]);
        split_access(&text).is_some_and(|(_, rest)| rest.contains([':', '/', '*', '#']))
            || suffixes.any(|suffix| Scope::parse(suffix).is_some())
            || [":topic:", ":queue:", ":exchange:", ":vhost:"].iter().any(|kind| text.contains(kind))
    }
}

/// Builds a principal that may read the topics `NAME[@VHOST]`, and nothing else.
pub fn topic_reader(name: Name, topics: &[String]) -> Result<Principal, String> {
    if topics.len() > SCOPES_MAX {
        return Err(format!("must have at most {SCOPES_MAX} entries"));
    }
    let mut scopes = Scopes::default();
    let has_stray_hash = |topic: &str| topic.split(['.', '@']).any(|word| word != "#" && word.contains('#'));
    if let Some(topic) = topics.iter().find(|topic| Scopes::is_native(topic) || has_stray_hash(topic)) {
        return Err(format!(
            "expected NAME[@VHOST] without read:topic:, with # as a whole word, not {topic:?}"
        ));
    }
    scopes.add_readable(topics)?;
    scopes.principal(name, &[], &mut LoginSize::default())
}

fn encode(value: &str) -> String {
    utf8_percent_encode(value, ESCAPED).to_string()
}

/// Returns whether a placeholder between `before` and `after` is in the `NAME` of a scope in framegate's syntax.
fn is_in_name(before: &str, after: &str) -> bool {
    let target = split_access(before).and_then(|(_, rest)| rest.split_once(':'));
    matches!(target, Some(("topic" | "queue" | "exchange", name)) if !name.contains('@') || after.contains('@'))
}

/// Encodes the value of a placeholder as one word, with `/` for each dot, as topic rules and MQTT write it.
fn encode_word(value: &str, after: &str) -> Result<String, &'static str> {
    // `a/b` would get the names of `a.b`.
    if value.contains('/') {
        return Err(
            "the value of its placeholder has a slash, which stands for a dot in another user's value",
        );
    }
    // With `{sub}/*`, `a` would get the names of `a.b`.
    if value.contains('.') && after.starts_with('/') {
        return Err(
            "the value of its placeholder has a dot, which is written as the slash that follows the placeholder",
        );
    }
    Ok(encode(&value.replace('.', "/")))
}
