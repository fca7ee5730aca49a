//! Turns scopes into the broker's permissions.
//!
//! Scopes become globs instead of regular expressions, so that the broker can tell whether a renewed token or a
//! changed account loses a right.

use std::collections::BTreeSet;

use framegate_broker::{AMQ_TOPIC, Access, AccessRules, Glob, Grant, Kind, Name, NamePattern, Principal};

use super::size::LoginSize;
use super::syntax::{ANY, Form, Scope, decode_name, glob, name_globs, topic_globs};
use super::{VHOST, encode};

/// The vhosts that wildcards and `{vhost}` may select, each of which gets its own compiled patterns.
const VHOSTS_MAX: usize = 128;
/// The built-in exchanges that are not topic exchanges. RabbitMQ ignores the keys of a scope on them.
const UNRESTRICTED: [&str; 5] = ["amq.default", "amq.direct", "amq.fanout", "amq.headers", "amq.match"];

/// Returns whether a scope must be resolved for each existing vhost.
pub(super) fn is_dynamic(scope: &Scope) -> bool {
    let Form::RabbitMq(key) = &scope.form else { return false };
    (scope.vhost != ANY && scope.vhost.contains('*'))
        || [&scope.vhost, &scope.name].into_iter().chain(key).any(|text| text.contains(VHOST))
}

/// Returns whether a scope is for `vhost`, where `*` stands for those that have no grant of their own.
pub(super) fn applies(scope: &Scope, vhost: &str) -> bool {
    match scope.form {
        _ if vhost == ANY => scope.vhost == ANY && !is_dynamic(scope),
        Form::RabbitMq(_) => glob(&in_vhost(&scope.vhost, vhost)).matches(vhost),
        Form::Native(_) => scope.vhost == ANY || decode_name(&scope.vhost).is_some_and(|own| own == vhost),
    }
}

fn in_vhost(text: &str, vhost: &str) -> String {
    text.replace(VHOST, &encode(vhost))
}

pub(super) fn principal(
    name: Name,
    tags: Vec<Name>,
    scopes: &[Scope],
    selected: &[Name],
    size: &mut LoginSize,
) -> Result<Principal, String> {
    if selected.len() > VHOSTS_MAX {
        return Err(format!("the patterns of its scopes select more than {VHOSTS_MAX} vhosts"));
    }
    let named =
        scopes.iter().filter(|scope| !is_dynamic(scope)).filter_map(|scope| decode_name(&scope.vhost));
    // The first grant that fits a vhost applies, so `*` comes last.
    let mut vhosts = BTreeSet::new();
    vhosts.extend(named.chain(selected.iter().cloned()).map(|vhost| (vhost == ANY, vhost)));
    let vhosts: Vec<Name> = vhosts.into_iter().map(|(_, vhost)| vhost).collect();
    size.add_principal(&name, &tags, &vhosts);
    let grants = vhosts.into_iter().map(|vhost| grant(vhost, scopes, size)).collect::<Result<_, _>>()?;
    let principal = Principal::new(name, tags, grants);
    // In RabbitMQ, a scope on a name gives no right on `amq.topic`.
    let has_topic_scope = scopes.iter().any(|scope| matches!(scope.form, Form::Native(Some(Kind::Topic))));
    let has_topic_keys = has_topic_scope || !scopes.iter().any(Scope::is_rabbitmq);
    Ok(if has_topic_keys { principal.with_topic_keys() } else { principal })
}

/// What the scopes of one access allow in one vhost.
#[derive(Default)]
struct Rights {
    queues: Vec<Glob>,
    topics: Vec<Glob>,
    exchanges: Vec<Glob>,
    /// The exchanges on which every key is allowed.
    open_exchanges: Vec<Glob>,
    /// Exchanges, and the only keys that their scope allows.
    keys: Vec<(Glob, Vec<Glob>)>,
    /// The topics of framegate's own scopes, which the keys of other scopes must not restrict.
    open_topics: Vec<Glob>,
}

impl Rights {
    fn of(scopes: &[Scope], access: Access, vhost: &str) -> Result<Self, String> {
        let mut rights = Self::default();
        for scope in scopes.iter().filter(|scope| scope.access == access && applies(scope, vhost)) {
            match &scope.form {
                Form::Native(kind @ Some(Kind::Topic)) => {
                    rights.add_native(*kind, &topic_globs(&scope.name)?);
                }
                Form::Native(kind) => rights.add_native(*kind, &name_globs(&scope.name)?),
                Form::RabbitMq(key) => {
                    let key =
                        key.as_ref().filter(|_| access != Access::Configure).map(|key| in_vhost(key, vhost));
                    // A binding with the key `a.#` receives every topic that it matches.
                    let read = |key: String| match access {
                        Access::Read => name_globs(&key),
                        _ => Ok(vec![glob(&key)]),
                    };
                    rights.add_rabbitmq(glob(&in_vhost(&scope.name, vhost)), key.map(read).transpose()?);
                }
            }
        }
        Ok(rights)
    }

    fn add_native(&mut self, kind: Option<Kind>, globs: &[Glob]) {
        for (own, list) in [
            (Kind::Queue, &mut self.queues),
            (Kind::Topic, &mut self.topics),
            (Kind::Topic, &mut self.open_topics),
            (Kind::Exchange, &mut self.exchanges),
            (Kind::Exchange, &mut self.open_exchanges),
        ] {
            if kind.is_none_or(|kind| kind == own) {
                list.extend_from_slice(globs);
            }
        }
    }

    fn add_rabbitmq(&mut self, name: Glob, keys: Option<Vec<Glob>>) {
        for list in [&mut self.queues, &mut self.topics, &mut self.exchanges] {
            list.push(name.clone());
        }
        if let Some(keys) = keys.as_ref().filter(|_| name.matches(AMQ_TOPIC)) {
            // The keys of `amq.topic` are the names of topics.
            self.topics.extend_from_slice(keys);
        }
        match keys.filter(|keys| !keys.contains(&glob(ANY))) {
            Some(keys) => self.keys.push((name, keys)),
            None => self.open_exchanges.push(name),
        }
    }

    fn restrict_keys(
        mut self,
        mut grant: Grant,
        access: Access,
        size: &mut LoginSize,
    ) -> Result<Grant, String> {
        if self.keys.is_empty() {
            return Ok(grant);
        }
        if !self.open_topics.is_empty() && self.keys.iter().any(|(name, _)| name.matches(AMQ_TOPIC)) {
            self.keys.push((glob(AMQ_TOPIC), self.open_topics));
        }
        self.open_exchanges.extend(UNRESTRICTED.map(glob));
        for (exchanges, keys) in self.keys {
            grant = grant.with_key_rule(access, compile(&[exchanges], size)?, compile(&keys, size)?);
        }
        Ok(grant.with_key_rule(access, compile(&self.open_exchanges, size)?, compile(&[glob(ANY)], size)?))
    }
}

fn grant(vhost: Name, scopes: &[Scope], size: &mut LoginSize) -> Result<Grant, String> {
    let [configure, write, read] =
        [Access::Configure, Access::Write, Access::Read].map(|access| Rights::of(scopes, access, &vhost));
    let configure = configure?;
    let write = write?;
    let read = read?;
    let mut rules = |names: fn(&Rights) -> &[Glob]| -> Result<AccessRules, String> {
        let mut pattern = |rights| match names(rights) {
            [] => Ok(None),
            globs => compile(globs, size).map(Some),
        };
        Ok(AccessRules::new(pattern(&configure)?, pattern(&write)?, pattern(&read)?))
    };
    let grant = Grant::by_kind(vhost, rules(|r| &r.queues)?, rules(|r| &r.topics)?, rules(|r| &r.exchanges)?);
    let grant = write.restrict_keys(grant, Access::Write, size)?;
    read.restrict_keys(grant, Access::Read, size)
}

fn compile(globs: &[Glob], size: &mut LoginSize) -> Result<NamePattern, String> {
    let pattern = NamePattern::from_globs(globs)
        .map_err(|error| format!("its scopes are too large: {}", error.reason()))?;
    size.add_pattern(&pattern, globs);
    Ok(pattern)
}
