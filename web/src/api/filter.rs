//! The query parameters that filter lists: `name`, `nonempty`, `unused` and `kind`.

use framegate_management::{Error, Exchange, Queue, Topic};

use super::{Query, input};

/// A list filter. The default matches every row.
#[derive(Debug, Default)]
pub(super) struct Filter {
    name: Option<String>,
    nonempty: bool,
    unused: bool,
    kind: Option<String>,
}

impl Filter {
    pub(super) fn read(query: &Query) -> Result<Self, Error> {
        Ok(Self {
            name: query.get("name").cloned(),
            nonempty: input::flag(query, "nonempty")?,
            unused: input::flag(query, "unused")?,
            kind: query.get("kind").cloned(),
        })
    }

    /// Returns whether every row passes.
    pub(super) fn is_empty(&self) -> bool {
        self.name.is_none() && !self.nonempty && !self.unused && self.kind.is_none()
    }

    fn name_matches(&self, name: &str) -> bool {
        self.name.as_deref().is_none_or(|pattern| glob_matches(pattern, name))
    }

    /// Returns whether the queue passes the filter.
    pub(super) fn queue(&self, queue: &Queue) -> bool {
        self.name_matches(&queue.name)
            && (!self.nonempty || queue.messages > 0)
            && (!self.unused || queue.consumers == 0)
    }

    /// Returns whether the topic passes the filter.
    pub(super) fn topic(&self, topic: &Topic) -> bool {
        self.name_matches(&topic.name)
            && (!self.nonempty || topic.events > 0)
            && (!self.unused || topic.subscribers == 0)
    }

    /// Returns whether the exchange passes the filter.
    pub(super) fn exchange(&self, exchange: &Exchange) -> bool {
        self.name_matches(&exchange.name) && self.kind.as_deref().is_none_or(|kind| kind == exchange.kind)
    }
}

/// Matches a pattern in which `*` matches any characters. Never backtracks.
fn glob_matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = parts.collect();
    // Without a star, the pattern must match the whole text.
    let Some(last) = parts.pop() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn star_matches_any_characters() {
        for (pattern, matching, others) in [
            ("*", &["", "a", "é*"][..], &[][..]),
            ("", &[""], &["a"]),
            ("orders", &["orders"], &["order", "orders.eu", "my.orders"]),
            ("orders*", &["orders", "orders.eu"], &["my.orders"]),
            ("*eu*", &["orders.eu", "eu", "neun"], &["e.u"]),
            ("a*b*c", &["abc", "a.b.c", "abcbc"], &["ab", "acb", "abcd"]),
            ("a*a", &["aa", "aba"], &["a"]),
        ] {
            for text in matching {
                assert!(glob_matches(pattern, text), "{pattern} {text}");
            }
            for text in others {
                assert!(!glob_matches(pattern, text), "{pattern} {text}");
            }
        }
    }

    #[test]
    fn flags_must_be_booleans() {
        let query = |value: &str| HashMap::from([("nonempty".to_owned(), value.to_owned())]);
        for (value, expected) in [("", true), ("true", true), ("1", true), ("false", false), ("0", false)] {
            let filter = Filter::read(&query(value)).expect("read");
            assert_eq!(filter.nonempty, expected, "{value}");
        }
        let detail = Filter::read(&query("yes")).expect_err("refused").to_string();
        assert_eq!(detail, r#"invalid nonempty "yes": expected true or false"#);
    }
}
