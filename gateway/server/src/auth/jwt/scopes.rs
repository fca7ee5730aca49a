//! Turns the scopes of a token into tags and permissions.
//!
//! A scope is `tag:TAG`, `ACCESS:vhost:VHOST` or `ACCESS:KIND:NAME[@VHOST]`. Any other scope belongs to
//! another service and is ignored.

use std::collections::BTreeSet;

use framegate_broker::{Access, AccessRules, Kind, Name, NamePattern, Principal, VhostGrant};
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Counts only the scopes that grant something.
const SCOPES_MAX: usize = 128;
/// Each `#` doubles the number of a scope's globs.
const HASH_WORDS_MAX: usize = 4;
const ANY_VHOST: &str = "*";

struct Scope {
    access: Access,
    /// `None` covers every kind.
    kind: Option<Kind>,
    /// The name, still percent-encoded.
    name: String,
    vhost: Name,
}

/// Builds the principal for a claim that is a space-separated string or an array of strings.
pub(super) fn principal(name: Name, claim: Option<&Value>, prefix: &str) -> Result<Principal, String> {
    let texts: Vec<&str> = match claim {
        Some(Value::String(text)) => text.split_ascii_whitespace().collect(),
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    };
    let (mut tags, mut scopes) = (Vec::new(), Vec::new());
    for text in texts.into_iter().filter_map(|text| text.strip_prefix(prefix)) {
        match text.strip_prefix("tag:") {
            Some(tag) => tags.extend(decode_name(tag)),
            None => scopes.extend(Scope::parse(text)),
        }
    }
    if tags.len() + scopes.len() > SCOPES_MAX {
        return Err(format!("it has more than {SCOPES_MAX} scopes"));
    }
    // The first grant that fits a vhost applies, so `*` comes last.
    let vhosts: BTreeSet<_> = scopes.iter().map(|scope| (scope.vhost == ANY_VHOST, &scope.vhost)).collect();
    let grants = vhosts.into_iter().map(|(_, vhost)| grant(vhost, &scopes)).collect::<Result<_, _>>()?;
    Ok(Principal::with_grants(name, tags, grants).with_topic_keys())
}

fn grant(vhost: &Name, scopes: &[Scope]) -> Result<VhostGrant, String> {
    let pattern = |kind: Kind, access: Access| {
        let applies = |scope: &&Scope| {
            (scope.vhost == *vhost || scope.vhost == ANY_VHOST)
                && scope.access == access
                && scope.kind.is_none_or(|own| own == kind)
        };
        let mut globs = Vec::new();
        for scope in scopes.iter().filter(applies) {
            globs.extend(scope.globs()?);
        }
        if globs.is_empty() {
            return Ok(None);
        }
        NamePattern::from_globs(&globs)
            .map(Some)
            .map_err(|error| format!("its scopes are too large: {}", error.reason()))
    };
    let rules = |kind: Kind| -> Result<AccessRules, String> {
        let [configure, write, read] =
            [Access::Configure, Access::Write, Access::Read].map(|a| pattern(kind, a));
        Ok(AccessRules::new(configure?, write?, read?))
    };
    Ok(VhostGrant::by_kind(vhost.clone(), rules(Kind::Queue)?, rules(Kind::Topic)?, rules(Kind::Exchange)?))
}

impl Scope {
    fn parse(text: &str) -> Option<Self> {
        let (access, rest) = text.split_once(':')?;
        let access = match access {
            "configure" => Access::Configure,
            "write" => Access::Write,
            "read" => Access::Read,
            _ => return None,
        };
        let (kind, target) = rest.split_once(':')?;
        let kind = match kind {
            "queue" => Kind::Queue,
            "topic" => Kind::Topic,
            "exchange" => Kind::Exchange,
            "vhost" => {
                return Some(Self { access, kind: None, name: "*".to_owned(), vhost: decode_vhost(target)? });
            }
            _ => return None,
        };
        let (name, vhost) = target.rsplit_once('@').unwrap_or((target, "/"));
        if name.is_empty() || percent_decode_str(name).decode_utf8().is_err() {
            return None;
        }
        Some(Self { access, kind: Some(kind), name: name.to_owned(), vhost: decode_vhost(vhost)? })
    }

    /// Returns the literal parts between the wildcards, for each way in which the name can match.
    fn globs(&self) -> Result<Vec<Vec<String>>, String> {
        if self.name.split('.').filter(|word| *word == "#").count() > HASH_WORDS_MAX {
            return Err(format!("the scope name {:?} has more than {HASH_WORDS_MAX} # wildcards", self.name));
        }
        // The word `#` stands for no word at all, or for any text.
        let mut names: Vec<Vec<&str>> = vec![Vec::new()];
        for word in self.name.split('.') {
            let without = if word == "#" { names.clone() } else { Vec::new() };
            for words in &mut names {
                words.push(if word == "#" { "*" } else { word });
            }
            names.extend(without);
        }
        // Split before decoding, so that `%2A` and `%23` are literal.
        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        Ok(names.iter().map(|words| words.join(".").split('*').map(decode).collect()).collect())
    }
}

fn decode_name(text: &str) -> Option<Name> {
    Name::declared(&percent_decode_str(text).decode_utf8().ok()?).ok()
}

/// An encoded asterisk is not the wildcard, and no vhost has that name.
fn decode_vhost(text: &str) -> Option<Name> {
    decode_name(text).filter(|vhost| *vhost != ANY_VHOST || text == ANY_VHOST)
}
