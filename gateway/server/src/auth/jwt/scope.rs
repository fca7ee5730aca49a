//! The syntax of one scope.
//!
//! framegate's are `ACCESS:vhost:VHOST` and `ACCESS:KIND:NAME[@VHOST]`, and RabbitMQ's are
//! `ACCESS:VHOST/NAME[/KEY]`. The *browser scopes* `subscribe:topic:NAME[@VHOST]` and `publish:topic:NAME[@VHOST]`
//! are `read` and `write` without consumer groups, webhooks and queues.
//!
//! framegate's topic scope is a permission on names, not on routing keys. If an exchange or queue that the token may
//! write to forwards into `amq.topic`, every key passes.
//!
//! RabbitMQ's `KEY` restricts every matching exchange except the default one, `amq.direct`, `amq.fanout`, `amq.headers`
//! and `amq.match`. Its `{vhost}` and partial wildcards select at most 128 of the vhosts that exist at the login.

use framegate_broker::{Access, Kind, Name};
use percent_encoding::percent_decode_str;

/// Each `#` doubles the number of a scope's globs.
const HASH_WORDS_MAX: usize = 4;
pub(super) const ANY: &str = "*";

/// The literal parts between the wildcards of a name.
pub(super) type Glob = Vec<String>;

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

/// Reads a name whose only wildcard is `*`. It is split before decoding, so that `%2A` is literal.
pub(super) fn glob(name: &str) -> Glob {
    name.split('*').map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).collect()
}

/// Reads a name in which the word `#` stands for no word at all, or for any text. Returns a glob for each way
/// in which it can match.
pub(super) fn topic_globs(name: &str) -> Result<Vec<Glob>, String> {
    if name.split('.').filter(|word| *word == "#").count() > HASH_WORDS_MAX {
        let name: String = name.chars().take(120).collect();
        return Err(format!("the scope name {name:?} has more than {HASH_WORDS_MAX} # wildcards"));
    }
    let mut names: Vec<Vec<&str>> = vec![Vec::new()];
    for word in name.split('.') {
        let without = if word == "#" { names.clone() } else { Vec::new() };
        for words in &mut names {
            words.push(if word == "#" { ANY } else { word });
        }
        names.extend(without);
    }
    Ok(names.iter().map(|words| glob(&words.join("."))).collect())
}

pub(super) fn matches(glob: &[String], text: &str) -> bool {
    let [first, middle @ .., last] = glob else { return glob == [text] };
    let inner = text.strip_prefix(first.as_str()).and_then(|rest| rest.strip_suffix(last.as_str()));
    let find = |rest, part: &String| Some(str::split_once(rest, part.as_str())?.1);
    inner.is_some_and(|inner| middle.iter().try_fold(inner, find).is_some())
}
