//! The scopes of a user or token, which take the place of its permissions.
//!
//! An issuer's invalid scope is ignored, because it may be meant for another service. An account's is refused.

use framegate_adaptor_api::Warnings;
use framegate_broker::{Kind, Name, Principal};

use super::syntax::{ANY, Form, Scope, decode_name};
use super::{LoginSize, SCOPES_MAX, Scopes, encode};
use crate::identity::limits::{ACCOUNT_SCOPES_BYTES_MAX, COMPILED_SCOPES_BYTES_MAX};
use crate::identity::tags::check_tag;

const EXPECTED: &str = "expected ACCESS:KIND:NAME[@VHOST], ACCESS:vhost:VHOST, subscribe:topic:NAME[@VHOST], \
    publish:topic:NAME[@VHOST] or tag:TAG, such as read:topic:orders.#; ACCESS is read, write or configure, and KIND is \
    topic, queue or exchange";

/// Checks new scopes for the account `name`, and returns them one by one. An entry may have several, between spaces.
pub fn checked_scopes(name: &str, entries: &[String]) -> Result<Vec<String>, String> {
    if entries.iter().map(String::len).sum::<usize>() > ACCOUNT_SCOPES_BYTES_MAX {
        return Err(format!("the scopes of {name:?} are longer than {ACCOUNT_SCOPES_BYTES_MAX} bytes"));
    }
    if entries.iter().any(|entry| entry.trim_ascii().is_empty()) {
        return Err(format!("invalid scope \"\": {EXPECTED}"));
    }
    let scopes =
        Vec::from_iter(entries.iter().flat_map(|entry| entry.split_ascii_whitespace()).map(str::to_owned));
    if scopes.len() > SCOPES_MAX {
        return Err(format!("{name:?} has more than {SCOPES_MAX} scopes"));
    }
    for scope in &scopes {
        let shown: String = scope.chars().take(200).collect();
        check(name, scope).map_err(|reason| format!("invalid scope {shown:?}: {reason}"))?;
    }
    let mut size = LoginSize::default();
    let compiled = read(name, &scopes).account_principal(Name::default(), &mut size);
    compiled.map_err(|reason| format!("invalid scopes of {name:?}: {reason}"))?;
    if size.bytes() > COMPILED_SCOPES_BYTES_MAX {
        return Err(format!(
            "the scopes of {name:?} take more than {COMPILED_SCOPES_BYTES_MAX} bytes of memory; name fewer vhosts, or use \
             fewer # wildcards"
        ));
    }
    Ok(scopes)
}

fn check(name: &str, text: &str) -> Result<(), String> {
    if text.replace("{sub}", "").contains(['{', '}']) {
        return Err(
            "the only placeholder is {sub}, the account's name; write %7B and %7D for braces".to_owned()
        );
    }
    // Without this, a misspelt scope such as `read:orders/eu` would pass for one of RabbitMQ's.
    if text.contains(char::is_control) || !(text.starts_with("tag:") || Scopes::is_native(text)) {
        return Err(EXPECTED.to_owned());
    }
    let mut scopes = Scopes::default();
    scopes.add_template(text, &|_| Some(name))?;
    scopes.tags.iter().try_for_each(|tag| check_tag(tag))?;
    let Some(scope) = scopes.permissions.first() else { return Ok(()) };
    if let Some(advice) = other_syntax(&scope.name) {
        return Err(format!("{advice}; percent-encode a character that is part of the name"));
    }
    if matches!(scope.form, Form::Native(Some(Kind::Topic))) {
        let mut mistakes = Warnings::default();
        // Unlike in a subscription, `*` may be part of a word.
        if scope.name.split('.').any(|word| matches!(word, "+" | ">") || (word != "#" && word.contains('#')))
        {
            mistakes.check_pattern(&scope.name);
        } else {
            mistakes.check_topic(&scope.name);
        }
        if let Some(mistake) = mistakes.as_slice().first() {
            return Err(format!(
                "{mistake}; percent-encode a character that is part of the name, such as %2F for /"
            ));
        }
    }
    Ok(())
}

/// Returns advice if a `NAME` is written in another syntax, so that it would match none of the intended names.
fn other_syntax(name: &str) -> Option<&'static str> {
    if name.contains(',') {
        Some("separate scopes with spaces, not commas")
    } else if name.starts_with("$presence.") {
        Some("read:topic:NAME also allows the presence events of NAME")
    } else if name.contains(['\\', '^', '|', '(', '[']) || name.rfind('$') > Some(0) || name.ends_with('.') {
        Some(
            "the name is neither a regular expression nor a prefix, and its wildcards are * and #, as in orders.#",
        )
    } else {
        None
    }
}

/// Refuses a new scope without `@VHOST` while `vhost` is selected, because it would grant access to `/` instead.
pub fn check_selected_vhost(entries: &[String], stored: &[String], vhost: &str) -> Result<(), String> {
    let names_no_vhost = |scope: &&str| {
        matches!(scope.split(':').nth(1), Some("topic" | "queue" | "exchange")) && !scope.contains('@')
    };
    let mut scopes = entries.iter().flat_map(|entry| entry.split_ascii_whitespace()).filter(names_no_vhost);
    match scopes.find(|scope| vhost != "/" && !stored.iter().any(|own| own == scope)) {
        Some(scope) => Err(format!(
            "scope {:?} names no vhost, but {vhost:?} is selected; append @{}, or @/ for the default vhost",
            String::from_iter(scope.chars().take(200)),
            encode(vhost)
        )),
        None => Ok(()),
    }
}

/// Reads the scopes of the account `name`. They were checked, and any that is invalid allows nothing.
fn read(name: &str, texts: &[String]) -> Scopes {
    let mut scopes = Scopes::default();
    for text in texts {
        _ = scopes.add_template(text, &|_| Some(name));
    }
    scopes
}

/// Builds the principal of an account that has these [checked](checked_scopes) scopes.
#[must_use]
pub fn principal_with_scopes(name: Name, tags: Vec<Name>, texts: &[String]) -> Principal {
    let mut scopes = read(&name, texts);
    scopes.tags.retain(|tag| !tags.contains(tag));
    scopes.tags.splice(..0, tags.clone());
    let principal = scopes.account_principal(name.clone(), &mut LoginSize::default());
    principal.unwrap_or_else(|_| Principal::new(name, tags, Vec::new())).with_scopes(texts.into())
}

impl Scopes {
    fn account_principal(self, name: Name, size: &mut LoginSize) -> Result<Principal, String> {
        let principal = self.principal(name.clone(), &[], size)?;
        if !self.has_browser_scopes() {
            return Ok(principal);
        }
        Ok(principal.with_service_rights(self.without_browser_scopes().principal(name, &[], size)?))
    }
}

/// Returns the one vhost that a scope of the account `name` is for. A tag and a scope for all vhosts have none.
#[must_use]
pub fn vhost_of_scope(name: &str, text: &str) -> Option<Name> {
    let Scope { vhost, .. } = read(name, &[text.to_owned()]).permissions.pop()?;
    decode_name(&vhost).filter(|vhost| *vhost != ANY)
}

/// Returns whether one of the scopes of the account `name` gives it `tag`.
pub(in crate::identity) fn has_tag(name: &str, texts: &[String], tag: &str) -> bool {
    read(name, texts).tags.iter().any(|own| own == tag)
}

/// Returns the scopes that allow everything in `vhost`.
pub(crate) fn full_scopes(vhost: &str) -> Vec<String> {
    ["configure", "write", "read"].map(|access| format!("{access}:vhost:{}", encode(vhost))).into()
}

/// The stored form of an account's scopes. Release 0.1.4 ignores it, and so gives the account no access.
pub(in crate::identity) mod stored {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Covers the meaning of the scopes as well as their layout.
    const VERSION: u32 = 1;

    #[derive(Serialize, Deserialize)]
    struct Stored<T> {
        version: u32,
        list: T,
    }

    pub(in crate::identity) fn serialize<S: Serializer>(
        list: &[String],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        Stored { version: VERSION, list }.serialize(serializer)
    }

    pub(in crate::identity) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<String>, D::Error> {
        match Stored::deserialize(deserializer)? {
            Stored { version: VERSION, list } => Ok(list),
            Stored { version, .. } => {
                Err(D::Error::custom(format!("scope format {version} needs a newer framegate")))
            }
        }
    }
}
