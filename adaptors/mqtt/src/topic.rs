//! Converts between MQTT's topics and routing keys, by swapping `/` with `.` and `+` with `*`.

use framegate_adaptor_api::broker::Name;

use crate::codec::{Fault, is_disallowed, reason};

/// Maps a byte of a topic to that of its key, and back.
pub(crate) fn swap(byte: u8) -> u8 {
    match byte {
        b'/' => b'.',
        b'.' => b'/',
        b'+' => b'*',
        b'*' => b'+',
        other => other,
    }
}

pub(crate) fn swapped(text: &str) -> String {
    // Only ASCII bytes change, so the text stays valid.
    String::from_utf8(text.bytes().map(swap).collect()).unwrap_or_default()
}

/// Checks the syntax of a topic name.
pub(crate) fn check_name(topic: &str) -> Result<(), Fault> {
    if topic.is_empty() || topic.bytes().any(|byte| matches!(byte, b'+' | b'#')) {
        return Err(Fault::invalid(
            reason::PROTOCOL_ERROR,
            "topic name",
            topic,
            "is empty or has a wildcard",
        ));
    }
    Ok(())
}

/// Returns the key of a checked topic name.
pub(crate) fn to_key(topic: &str) -> Result<Name, Fault> {
    if topic.contains(is_disallowed) {
        return Err(Fault::invalid(
            reason::TOPIC_NAME_INVALID,
            "topic name",
            topic,
            "has a control character or noncharacter",
        ));
    }
    let too_long =
        |_| Fault::invalid(reason::TOPIC_NAME_INVALID, "topic name", topic, "is longer than 255 bytes");
    Name::new(&swapped(topic)).map_err(too_long)
}

/// Returns whether only the server may publish to a key. Mosquitto's bridges report their state below
/// `$SYS/broker/connection/`.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.strip_prefix("$SYS.broker.").is_some_and(|rest| !matches("connection.*.state", rest))
}

/// Checks the syntax of a topic filter, without the rules for shared subscriptions.
pub(crate) fn check_filter(filter: &str) -> Result<(), Fault> {
    let is_valid = |(from_end, level): (usize, &str)| {
        level == "+" || (level == "#" && from_end == 0) || !level.contains(['+', '#'])
    };
    if filter.is_empty() || !filter.rsplit('/').enumerate().all(is_valid) {
        let problem = "is empty or has a misplaced wildcard";
        return Err(Fault::invalid(reason::TOPIC_FILTER_INVALID, "topic filter", filter, problem));
    }
    Ok(())
}

/// Returns whether a key is that of a valid topic name that clients may publish to.
pub(crate) fn has_name(key: &str) -> bool {
    !key.is_empty() && !key.contains(|c| matches!(c, '*' | '#') || is_disallowed(c)) && !is_reserved(key)
}

/// A topic filter, as a pattern of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Filter {
    /// The name of a shared subscription, or empty.
    pub(crate) group: Name,
    pub(crate) pattern: Name,
}

impl Filter {
    pub(crate) fn parse(text: &str) -> Result<Self, Fault> {
        let invalid = |problem| Fault::invalid(reason::TOPIC_FILTER_INVALID, "topic filter", text, problem);
        let (group, filter) = match text.strip_prefix("$share/") {
            Some(rest) => {
                let is_valid = |(group, filter): &(&str, &str)| {
                    !group.is_empty() && !filter.is_empty() && !group.contains(['+', '#'])
                };
                rest.split_once('/').filter(is_valid).ok_or_else(|| invalid("must be $share/NAME/FILTER"))?
            }
            None => ("", text),
        };
        check_filter(text)?;
        let name = |text: &str| Name::new(text).map_err(|_| invalid("is longer than 255 bytes"));
        Ok(Self { group: name(group)?, pattern: name(&swapped(filter))? })
    }

    pub(crate) fn to_text(&self) -> String {
        match self.group.as_str() {
            "" => swapped(&self.pattern),
            group => format!("$share/{group}/{}", swapped(&self.pattern)),
        }
    }
}

pub(crate) fn has_wildcard(pattern: &str) -> bool {
    pattern.contains(['*', '#'])
}

/// Returns whether the pattern of a [`Filter`] matches a key, apart from [`hides`].
pub(crate) fn matches(pattern: &str, key: &str) -> bool {
    let mut words = key.split('.');
    for expected in pattern.split('.') {
        match (expected, words.next()) {
            ("#", _) => return true,
            (_, Some(word)) if expected == "*" || expected == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

/// A filter that starts with a wildcard does not match a topic that starts with `$`.
pub(crate) fn hides(pattern: &str, key: &str) -> bool {
    key.starts_with('$') && pattern.starts_with(['*', '#'])
}
