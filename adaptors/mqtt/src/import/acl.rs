//! Converts an `acl_file` to `topic_rules`, of which the first match decides.
//!
//! Mosquitto checks a client's `topic` lines before the `pattern` lines, and `deny` first within each.

use std::collections::BTreeMap;
use std::path::Path;

use super::files::{Files, Line, split_word};
use crate::topic::{check_filter, swapped};

const USERNAME: &str = "{username}";
const CLIENT_ID: &str = "{client_id}";

#[derive(Default)]
pub(super) struct Acl {
    /// The rules before the first `user` line.
    anonymous: Vec<String>,
    pub(super) users: BTreeMap<String, Vec<String>>,
    pub(super) patterns: Vec<String>,
}

impl Acl {
    /// Without a file, every client may use every topic. With `replaces_client_id`, `%c` means the user name.
    pub(super) fn read(path: Option<&Path>, files: &Files, replaces_client_id: bool) -> Result<Self, String> {
        let mut acl = Self::default();
        let Some(path) = path else {
            acl.patterns.push("readwrite".to_owned());
            return Ok(acl);
        };
        let client_id = if replaces_client_id { USERNAME } else { CLIENT_ID };
        let mut topics = &mut acl.anonymous;
        for line in files.lines(path)? {
            match line.key() {
                "user" if !line.value().is_empty() => {
                    topics = acl.users.entry(line.value().to_owned()).or_default();
                }
                "topic" => add(topics, rule(&line)?),
                "pattern" => {
                    add(&mut acl.patterns, rule(&line)?.replace("%u", USERNAME).replace("%c", client_id));
                }
                // Skipping the line could drop a `deny`, or give one user the topics of the next.
                _ => return Err(line.message("expected user, topic or pattern, and a value")),
            }
        }
        Ok(acl)
    }

    /// Returns all rules of a client without a user name. The final `deny` keeps the shared rules from applying.
    pub(super) fn into_anonymous_rules(self) -> Vec<String> {
        let patterns = self.patterns.into_iter().filter(|rule| !rule.contains(USERNAME));
        self.anonymous.into_iter().chain(patterns).chain(["deny".to_owned()]).collect()
    }
}

fn add(rules: &mut Vec<String>, rule: String) {
    let at = if rule.starts_with("deny") { 0 } else { rules.len() };
    rules.insert(at, rule);
}

fn rule(line: &Line) -> Result<String, String> {
    let (access, text) = match split_word(line.value()) {
        (text, "") => ("readwrite", text),
        (access @ ("read" | "write" | "readwrite" | "deny"), text) => (access, text),
        _ => return Err(line.invalid("read, write, readwrite or deny before the topic")),
    };
    if text.contains(USERNAME) || text.contains(CLIENT_ID) {
        return Err(line.invalid("a topic without framegate's variables"));
    }
    check_filter(text).map_err(|fault| line.message(fault.message))?;
    // A dot of MQTT is a slash here, and the server takes a plain slash for a mistake unless dots outnumber it.
    Ok(format!("{access} {}", swapped(text).replace('/', "[/]")))
}
