//! `topic_rules`: ordered lists that allow or deny topics, and grant nothing on queues and exchanges.
//!
//! The rules compile to ordinary permission patterns, so every protocol enforces them in the usual way.

use framegate_adaptor_api::Warnings;
use framegate_broker::{AMQ_TOPIC, Access, AccessRules, Grant, Name, NamePattern, Principal, TopicGrant};

const USERNAME: &str = "{username}";
const CLIENT_ID: &str = "{client_id}";
/// A slash that is part of a word, where a plain one would be taken for the separator of MQTT.
const SLASH: &str = "[/]";
/// Unlike `.*`, this also matches line breaks, which must not get a name past a `deny`.
const ANY_TEXT: &str = r"[\s\S]*";

#[derive(Clone, Copy, PartialEq)]
enum Effect {
    Allow(Access),
    AllowBoth,
    Deny,
}

/// One parsed rule.
#[derive(Clone, PartialEq)]
pub struct TopicRule {
    text: String,
    effect: Effect,
    /// `None` covers every topic.
    pattern: Option<String>,
}

impl TopicRule {
    /// Reads a rule that is not stored yet, and refuses one that is written for MQTT, Mosquitto or NATS. Such a rule
    /// would match none of the topics that it seems to, and a `deny` would deny nothing.
    pub fn parse_new(text: &str) -> Result<Self, String> {
        let pattern = text.split_once(' ').map_or("", |(_, pattern)| pattern.trim_ascii());
        for (foreign, variable) in [("%u", USERNAME), ("%c", CLIENT_ID)] {
            if pattern.split(['.', '/']).any(|word| word.trim_ascii() == foreign) {
                return Err(format!("{foreign} is not a variable here; write {variable}"));
            }
        }
        let mut mistakes = Warnings::default();
        mistakes.check_pattern(&pattern.replace(SLASH, "_"));
        match mistakes.as_slice().first() {
            Some(mistake) if pattern.contains('/') => {
                Err(format!("{mistake}; write {SLASH} for a slash within a word"))
            }
            Some(mistake) => Err(mistake.clone()),
            None => Ok(Self::parse(text)?),
        }
    }

    /// Reads `ACCESS PATTERN`, or `ACCESS` alone.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (access, pattern) = match text.split_once(' ') {
            Some((access, pattern)) => (access, Some(pattern.trim_ascii())),
            None => (text, None),
        };
        let effect = match access {
            "read" => Effect::Allow(Access::Read),
            "write" => Effect::Allow(Access::Write),
            "readwrite" => Effect::AllowBoth,
            "deny" => Effect::Deny,
            _ => return Err("must start with read, write, readwrite or deny"),
        };
        let is_valid = |(from_end, word): (usize, &str)| {
            word == "*" || (word == "#" && from_end == 0) || !word.contains(['*', '#'])
        };
        if pattern.is_some_and(|pattern| pattern.is_empty() || !pattern.rsplit('.').enumerate().all(is_valid))
        {
            return Err(
                "must have a pattern such as sensors.*.room.#, with dots between words and # only at the end",
            );
        }
        Ok(Self {
            text: text.to_owned(),
            effect,
            pattern: pattern.map(|pattern| pattern.replace(SLASH, "/")),
        })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    fn denies(&self) -> bool {
        self.effect == Effect::Deny
    }

    fn uses(&self, variable: &str) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| pattern.contains(variable))
    }

    /// Returns the pattern as a regular expression, with the expression `client_id` in place of that variable.
    fn to_regex(&self, user: &str, client_id: &str) -> String {
        let Some(pattern) = &self.pattern else { return ANY_TEXT.to_owned() };
        let literal = |text: &str| regex_lite::escape(&text.replace(USERNAME, &user.replace('.', "/")));
        let mut regex = String::new();
        for (index, word) in pattern.split('.').enumerate() {
            if index > 0 && word != "#" {
                regex.push_str(r"\.");
            }
            let part = match (index, word) {
                // A leading wildcard does not match system topics, which start with `$`.
                (0, "#") => format!("[^$]{ANY_TEXT}"),
                (0, "*") => "(?:[^$.][^.]*)?".to_owned(),
                (_, "#") => format!(r"(?:\.{ANY_TEXT})?"),
                (_, "*") => "[^.]*".to_owned(),
                _ => word.split(CLIENT_ID).map(literal).collect::<Vec<_>>().join(client_id),
            };
            regex.push_str(&part);
        }
        regex
    }
}

/// Builds a user whose access to the topics of the vhost `/` is decided by its `own` rules, and then the `shared` ones.
pub fn principal_with_rules(
    name: Name,
    tags: Vec<Name>,
    own: &[TopicRule],
    shared: &[TopicRule],
) -> Result<Principal, String> {
    // A user name with a separator or a wildcard could match another user's topics, or evade a `deny`.
    // Such a user gets none of the shared rules if any of them has a pattern.
    let is_ambiguous =
        name.contains(['/', '*', '+', '#']) && shared.iter().any(|rule| rule.pattern.is_some());
    let mut rules: Vec<&TopicRule> = own.iter().chain(shared.iter().filter(|_| !is_ambiguous)).collect();
    let texts = rules.iter().map(|rule| rule.text.clone()).collect();
    let vhost = Name::from_static("/");

    // Only a topic permission knows the client id. It narrows the grant, which covers every possible id.
    let mut topic_grants = Vec::new();
    if rules.iter().any(|rule| rule.uses(CLIENT_ID)) {
        let [write, read] =
            [Access::Write, Access::Read].map(|access| compile(&rules, access, &name, CLIENT_ID));
        topic_grants.push(TopicGrant::new(vhost.clone(), Name::from_static(AMQ_TOPIC), write?, read?));
        rules.retain(|rule| !(rule.denies() && rule.uses(CLIENT_ID)));
    }
    let [write, read] = [Access::Write, Access::Read].map(|access| compile(&rules, access, &name, ANY_TEXT));
    let topics = AccessRules::new(None, write?, read?);
    let grant = Grant::by_kind(vhost, AccessRules::default(), topics, AccessRules::default());
    Ok(Principal::new(name, tags, vec![grant])
        .with_topic_grants(topic_grants)
        .with_topic_rules(texts)
        .without_presence())
}

/// Returns the pattern of the topics whose first matching rule allows `access`, or `None` if no rule does.
fn compile(
    rules: &[&TopicRule],
    access: Access,
    user: &str,
    client_id: &str,
) -> Result<Option<NamePattern>, String> {
    let rules: Vec<&TopicRule> = rules
        .iter()
        .copied()
        .filter(|rule| !matches!(rule.effect, Effect::Allow(other) if other != access))
        .take_while(|rule| !rule.denies() || rule.pattern.is_some())
        .collect();
    if rules.first().is_some_and(|rule| rule.pattern.is_none()) {
        return Ok(NamePattern::new(".*").ok());
    }
    let mut allowed: Option<String> = None;
    for run in rules.chunk_by(|a, b| a.denies() == b.denies()).rev() {
        let any = run.iter().map(|rule| rule.to_regex(user, client_id)).collect::<Vec<_>>().join("|");
        allowed = match (run[0].denies(), allowed) {
            (true, later) => later.map(|later| format!("(?!(?:{any})$)(?:{later})")),
            (false, Some(later)) => Some(format!("{any}|{later}")),
            (false, None) => Some(any),
        };
    }
    let Some(allowed) = allowed else { return Ok(None) };
    let text = format!("^(?:{allowed})$");
    // `regex_lite` takes far less memory per user, but has neither look-ahead nor variables.
    match regex_lite::Regex::new(&text) {
        Ok(regex) if !text.contains(CLIENT_ID) => Ok(Some(NamePattern::from(regex))),
        _ => NamePattern::strict(&text).map(Some).map_err(|error| {
            format!("the rules of {user:?} are too large ({}); combine some with wildcards", error.reason())
        }),
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Kind;

    use super::*;

    fn user(name: &'static str, shared: &str) -> Principal {
        let rules: Vec<_> = shared.split(", ").map(|rule| TopicRule::parse(rule).unwrap()).collect();
        principal_with_rules(Name::from_static(name), Vec::new(), &[], &rules).unwrap()
    }

    #[test]
    fn the_first_matching_rule_decides() {
        for (rules, allowed, refused) in [
            ("read a.#, write b", "a a. a.b.c", "ab b $presence.a"),
            ("read *.b.*", "a.b.c .b.", "a.b a.b.c.d $SYS.b.c"),
            ("deny a.#, readwrite #", "ab b.$", "a a.b a.\nb $SYS.a"),
            ("read a.b, deny a.*, deny c, read", "a.b a.c.d $SYS.a", "a.c c"),
            ("read a, deny, read b", "a", "b"),
            ("deny x, read (a|b)-~&", "(a|b)-~&", "a-~&"),
            ("read u.{username}.#", "u.ann/lee.a", "u.ann.lee u.bob"),
            ("deny {client_id}.key, read {client_id}.#", "plug-1.a", "plug-1.key plug-2.a"),
        ] {
            let ann = user("ann.lee", rules).with_client_id("plug-1", "/");
            for (topics, expected) in [(allowed, true), (refused, false)] {
                for topic in topics.split(' ') {
                    assert_eq!(ann.may_receive(topic, "/"), expected, "{rules}: {topic:?}");
                }
            }
        }
        assert!(!user("ann/lee", "read u.{username}.#").may_receive("u.ann/lee.a", "/"));
        assert_eq!(["read a", "read"].map(|rule| user("ann+", rule).may_receive("a", "/")), [false, true]);
        for id in ["#", "*", ".*"] {
            assert!(
                !user("ann", "read a.{client_id}").with_client_id(id, "/").may_receive("a.b", "/"),
                "{id}"
            );
        }
    }

    #[test]
    fn rules_grant_only_reading_and_writing_topics() {
        let ann = user("ann", "readwrite");
        let name = Name::from_static(AMQ_TOPIC);
        let vhost = Name::from_static("/");
        for kind in [Kind::Topic, Kind::Queue, Kind::Exchange] {
            for access in [Access::Read, Access::Write, Access::Configure] {
                let expected = kind == Kind::Topic && access != Access::Configure;
                assert_eq!(ann.check(access, kind, &name, &vhost).is_ok(), expected);
            }
        }
        assert!(!ann.may_enter("other"));
    }

    #[test]
    fn changed_rules_cover_the_old_ones_unless_they_may_remove_access() {
        for (old, new, expected) in [
            ("write a", "write a, write b.{username}.#", true),
            ("read a", "read b.{client_id}, readwrite a", true),
            ("deny a.b, read a.#", "read a.#", true),
            ("deny a.b, read a.#, deny", "read c, deny a.b, read a.#, deny d.e, read d.#, deny", true),
            ("read a, read b", "read a", false),
            ("readwrite a", "read a", false),
            ("readwrite a", "write a", false),
            ("read", "read #", false),
            ("read a", "deny, read a", false),
            ("read a.#", "deny a.{client_id}, read a.#", false),
            ("read a.#, deny a.b", "deny a.b, read a.#", false),
        ] {
            assert_eq!(user("ann", new).covers(&user("ann", old), "/"), expected, "{old} to {new}");
        }
        assert!(!user("ann", "read {username}").covers(&user("bob", "read {username}"), "/"));
    }

    #[test]
    fn malformed_rules_are_refused() {
        for rule in ["", "allow a", "read ", "deny a/#", "read a.#.b", "read a*"] {
            assert!(TopicRule::parse(rule).is_err(), "{rule}");
        }
    }
}
