//! The syntax of one scope.
//!
//! framegate's are `ACCESS:vhost:VHOST` and `ACCESS:KIND:NAME[@VHOST]`, and RabbitMQ's are
//! `ACCESS:VHOST/NAME[/KEY]`. The *browser scopes* `subscribe:topic:NAME[@VHOST]` and `publish:topic:NAME[@VHOST]`
//! are `read` and `write` without consumer groups, webhooks and queues.
//!
//! In a topic scope whose `NAME` has a dot, `*` stays within its word. Everywhere else, it matches any text.
//!
//! framegate's topic scope is a permission on names, not on routing keys. If an exchange or queue that the token may
//! write to forwards into `amq.topic`, every key passes.
//!
//! RabbitMQ's `KEY` restricts every matching exchange except the default one, `amq.direct`, `amq.fanout`, `amq.headers`
//! and `amq.match`. Its `{vhost}` and partial wildcards select at most 128 of the vhosts that exist at the login.

use std::borrow::Cow;

use framegate_broker::{Access, Glob, Kind, Name};
use percent_encoding::percent_decode_str;

pub(super) const ANY: &str = "*";

/// A permission. Its names are still percent-encoded.
pub(super) struct Scope {
    pub(super) access: Access,
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) form: Form,
    pub(super) is_browser: bool,
}

pub(super) enum Form {
    /// framegate's syntax, for one kind of object or for all.
    Native(Option<Kind>),
    /// RabbitMQ's syntax, for every kind of object, with the routing keys if it names any.
    RabbitMq(Option<String>),
}

impl Scope {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (access, rest) = split_access(text)?;
        let is_browser = text.starts_with("subscribe:") || text.starts_with("publish:");
        if is_browser && !rest.starts_with("topic:") {
            return None;
        }
        let (kind, (name, vhost)) = match rest.split_once(':') {
            Some(("queue", target)) => (Some(Kind::Queue), split_vhost(target)),
            Some(("topic", target)) => (Some(Kind::Topic), split_vhost(target)),
            Some(("exchange", target)) => (Some(Kind::Exchange), split_vhost(target)),
            Some(("vhost", vhost)) => (None, (ANY, vhost)),
            _ => return Self::parse_rabbitmq(access, rest),
        };
        // An encoded asterisk is not the wildcard, and no vhost has that name.
        decode_name(vhost).filter(|decoded| *decoded != ANY || vhost == ANY)?;
        is_name(name).then(|| Self {
            access,
            vhost: vhost.into(),
            name: name.into(),
            form: Form::Native(kind),
            is_browser,
        })
    }

    fn parse_rabbitmq(access: Access, text: &str) -> Option<Self> {
        let (vhost, name, key) = match text.split('/').collect::<Vec<_>>()[..] {
            [vhost, name] => (vhost, name, None),
            [vhost, name, key] if key.is_empty() || is_name(key) => (vhost, name, Some(key.to_owned())),
            _ => return None,
        };
        decode_name(vhost).filter(|decoded| *decoded != ANY || vhost == ANY)?;
        is_name(name).then(|| Self {
            access,
            vhost: vhost.into(),
            name: name.into(),
            form: Form::RabbitMq(key),
            is_browser: false,
        })
    }

    pub(super) fn is_rabbitmq(&self) -> bool {
        matches!(self.form, Form::RabbitMq(_))
    }
}

/// Splits off the permission with which all scopes but tags start.
pub(super) fn split_access(text: &str) -> Option<(Access, &str)> {
    match text.split_once(':')? {
        ("configure", rest) => Some((Access::Configure, rest)),
        ("write" | "publish", rest) => Some((Access::Write, rest)),
        ("read" | "subscribe", rest) => Some((Access::Read, rest)),
        _ => None,
    }
}

fn split_vhost(target: &str) -> (&str, &str) {
    target.rsplit_once('@').unwrap_or((target, "/"))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && percent_decode_str(text).decode_utf8().is_ok()
}

pub(super) fn decode_name(text: &str) -> Option<Name> {
    Name::declared(&percent_decode_str(text).decode_utf8().ok()?).ok()
}

/// Splits a name at each `*`. It is split before decoding, so that `%2A` is literal.
fn literal_parts(name: &str) -> impl Iterator<Item = Cow<'_, str>> {
    name.split('*').map(|part| percent_decode_str(part).decode_utf8_lossy())
}

/// Reads a name whose only wildcard is `*`, for any text.
pub(super) fn glob(name: &str) -> Glob {
    Glob::with_any_text(literal_parts(name))
}

/// Like [`glob`], for a name in which the word `#` also stands for any number of words.
pub(super) fn name_globs(name: &str) -> Result<Vec<Glob>, String> {
    Glob::of_topic_pattern(name, glob).ok_or_else(|| too_many_hashes(name))
}

/// Like [`name_globs`], but `*` stays within its word, as it does in a subscription. A name without a dot, such as
/// `*` or `rooms*`, has no words.
pub(super) fn topic_globs(name: &str) -> Result<Vec<Glob>, String> {
    if !name.contains('.') {
        return name_globs(name);
    }
    Glob::of_topic_pattern(name, |word| Glob::within_word(literal_parts(word)))
        .ok_or_else(|| too_many_hashes(name))
}

fn too_many_hashes(name: &str) -> String {
    let name: String = name.chars().take(120).collect();
    format!("the scope name {name:?} has more than {} # wildcards", Glob::HASH_WORDS_MAX)
}
