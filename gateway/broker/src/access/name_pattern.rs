//! Regular expressions over names, as used by permissions and policies.

use std::collections::BTreeSet;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::pcre;
use crate::types::glob::Glob;

const TEXT_BYTES_MAX: usize = 4096;
/// The limit on the text of a pattern of globs. It leaves room for the scopes that fill a JWT.
const GLOBS_BYTES_MAX: usize = 32 * 1024;
/// The limit on each compiled automaton, and on its cache of states.
const AUTOMATON_BYTES_MAX: usize = 256 * 1024;
/// The limit on the instructions of a pattern that needs backtracking.
const INSTRUCTIONS_MAX: usize = 8192;
const BACKTRACKS_MAX: usize = 10_000;

/// A PCRE-style regular expression that is searched for in a name. Cheap to clone.
///
/// A pattern has at most 4,096 bytes. Only look-around, back-references and atomic groups need backtracking,
/// and a name that takes more than 10,000 backtracking steps does not match.
///
/// # Examples
///
/// ```
/// use framegate_broker::NamePattern;
///
/// assert!(NamePattern::new("events")?.is_match("shop.events"));
/// assert!(!NamePattern::new(r"^(?!amq\.)")?.is_match("amq.topic"));
/// # Ok::<(), framegate_broker::InvalidPattern>(())
/// ```
#[derive(Clone)]
pub struct NamePattern(Arc<Compiled>);

struct Compiled {
    text: Box<str>,
    /// A search leaves only caches behind, so a panic cannot expose a broken state.
    matcher: AssertUnwindSafe<Matcher>,
}

enum Matcher {
    All,
    Exact(String),
    Prefix(String),
    /// An automaton for many globs would exceed its size limit.
    Globs(Box<[Glob]>),
    /// From a permission in the configuration, whose dialect must not change.
    Lite(regex_lite::Regex),
    Regex(Box<fancy_regex::Regex>),
}

/// A pattern that is malformed or too large.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid pattern {text:?}: {reason}")]
pub struct InvalidPattern {
    text: String,
    reason: String,
}

impl InvalidPattern {
    fn new(text: &str, reason: String) -> Self {
        Self { text: text.chars().take(80).collect(), reason }
    }

    /// Returns what is wrong, without the pattern.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl NamePattern {
    /// Compiles a pattern. The empty pattern matches every name.
    ///
    /// A pattern that [`strict`](Self::strict) refuses is read as the crate `fancy-regex` reads it, so that the
    /// patterns of earlier releases stay valid.
    ///
    /// # Errors
    /// The pattern is malformed, or exceeds a size limit.
    pub fn new(text: &str) -> Result<Self, InvalidPattern> {
        Self::strict(text).or_else(|error| {
            let matcher =
                (text.len() <= TEXT_BYTES_MAX).then(|| Matcher::regex(&pcre::translate_classes(text)));
            matcher.and_then(Result::ok).map(|matcher| Self::with_matcher(text, matcher)).ok_or(error)
        })
    }

    /// Compiles a pattern that has no syntax which PCRE would refuse or read differently. Use it for new input.
    ///
    /// # Errors
    /// The pattern is malformed, exceeds a size limit, or has other syntax, such as `\u0061`.
    pub fn strict(text: &str) -> Result<Self, InvalidPattern> {
        Ok(Self::with_matcher(text, Self::compile(text)?))
    }

    /// Compiles a pattern for the names that one of `globs` matches. Unlike other patterns, these are
    /// [compared](crate::Principal::covers) by the names that they match.
    ///
    /// # Errors
    /// The equivalent regular expression is longer than 32 KiB.
    pub fn from_globs(globs: &[Glob]) -> Result<Self, InvalidPattern> {
        if globs.iter().any(Glob::matches_all) {
            return Ok(Self::with_matcher(".*", Matcher::All));
        }
        let sorted = BTreeSet::from_iter(globs.iter().filter(|glob| glob.is_possible()));
        let branches: Vec<String> = sorted.iter().map(|glob| glob.to_regex()).collect();
        let text = match &branches[..] {
            [] => r"[^\s\S]".to_owned(),
            [only] => format!("^{only}$"),
            _ => format!("^(?:{})$", branches.join("|")),
        };
        if text.len() > GLOBS_BYTES_MAX {
            return Err(InvalidPattern::new(&text, format!("longer than {GLOBS_BYTES_MAX} bytes")));
        }
        Ok(Self::with_matcher(&text, Matcher::Globs(sorted.into_iter().cloned().collect())))
    }

    /// Returns the globs of a pattern that is made [of them](Self::from_globs), unless it matches every name.
    pub(crate) fn globs(&self) -> Option<&[Glob]> {
        if let Matcher::Globs(globs) = &*self.0.matcher { Some(globs) } else { None }
    }

    /// Returns whether this pattern certainly matches every name that `other` does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self == other || self.matches_all() || other.globs().is_some_and(|theirs| self.covers_globs(theirs))
    }

    /// Returns whether this pattern certainly matches every key that a topic exchange's binding key does.
    pub(crate) fn covers_binding(&self, key: &str) -> bool {
        let read_word =
            |word: &str| if word == "*" { Glob::within_word(["", ""]) } else { Glob::literal(word) };
        self.matches_all()
            || Glob::of_topic_pattern(key, read_word).is_some_and(|globs| self.covers_globs(&globs))
    }

    fn covers_globs(&self, theirs: &[Glob]) -> bool {
        self.globs().is_some_and(|ours| theirs.iter().all(|glob| ours.iter().any(|own| own.covers(glob))))
    }

    /// Returns the equivalent glob of a pattern that only requires a prefix, such as `^rooms\..*$`.
    pub(crate) fn prefix_glob(&self) -> Option<Self> {
        let prefix = if let Matcher::Prefix(prefix) = &*self.0.matcher {
            prefix.clone()
        } else {
            let text = self.as_str().strip_prefix('^')?;
            // The configuration wraps a permission, so that it must match the whole name.
            let body = text.strip_prefix("(?:").and_then(|rest| rest.strip_suffix(")$")).unwrap_or(text);
            let literal = body.trim_start_matches('^').trim_end_matches('$').strip_suffix(".*")?;
            match Matcher::without_regex(&format!("^{literal}"))? {
                Matcher::Prefix(prefix) => prefix,
                _ => return None,
            }
        };
        Self::from_globs(&[Glob::with_any_text([&prefix, ""])]).ok()
    }

    fn compile(text: &str) -> Result<Matcher, InvalidPattern> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(InvalidPattern::new(text, format!("longer than {TEXT_BYTES_MAX} bytes")));
        }
        if let Some(matcher) = Matcher::without_regex(text) {
            return Ok(matcher);
        }
        let translated = match pcre::translate(text) {
            Ok(translated) => translated,
            Err(rest) if pcre::is_untranslated(rest) => pcre::translate_classes(text),
            Err(rest) => {
                return Err(InvalidPattern::new(
                    text,
                    format!("invalid or unsupported syntax at '{rest:.20}'"),
                ));
            }
        };
        Matcher::regex(&translated).map_err(|reason| InvalidPattern::new(text, reason))
    }

    /// Compiles the text of any existing pattern, including one from globs or `regex_lite` that exceeds the limits.
    pub(crate) fn restore(text: &str) -> Result<Self, InvalidPattern> {
        Self::new(text).or_else(|error| regex_lite::Regex::new(text).map(Self::from).map_err(|_| error))
    }

    fn with_matcher(text: &str, matcher: Matcher) -> Self {
        Self(Arc::new(Compiled { text: text.into(), matcher: AssertUnwindSafe(matcher) }))
    }

    /// Returns the pattern as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Returns whether the pattern occurs anywhere in `name`.
    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        match &*self.0.matcher {
            Matcher::All => true,
            Matcher::Exact(literal) => name == literal,
            Matcher::Prefix(literal) => name.starts_with(literal.as_str()),
            Matcher::Globs(globs) => globs.iter().any(|glob| glob.matches(name)),
            Matcher::Lite(regex) => regex.is_match(name),
            Matcher::Regex(regex) => regex.is_match(name).unwrap_or(false),
        }
    }

    /// Returns whether this is one of the usual spellings of "every name", such as `.*`.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        matches!(*self.0.matcher, Matcher::All)
    }
}

impl Matcher {
    /// Compiles a pattern in the syntax of `fancy_regex`.
    fn regex(translated: &str) -> Result<Self, String> {
        let regex = fancy_regex::RegexBuilder::new(translated)
            .backtrack_limit(BACKTRACKS_MAX)
            .max_prog_size(INSTRUCTIONS_MAX)
            .delegate_size_limit(AUTOMATON_BYTES_MAX)
            .delegate_dfa_size_limit(AUTOMATON_BYTES_MAX)
            .build();
        match regex {
            Ok(regex) => Ok(Self::Regex(Box::new(regex))),
            // The position is that in the translation.
            Err(fancy_regex::Error::ParseError(_, reason)) => Err(reason.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Recognizes the patterns that a string comparison decides.
    fn without_regex(text: &str) -> Option<Self> {
        if matches!(text, "" | ".*" | "^" | "^.*" | "^.*$") {
            return Some(Self::All);
        }
        let mut rest = text.strip_prefix('^')?.chars();
        let mut literal = String::new();
        loop {
            match rest.as_str() {
                "" | ".*" => return Some(Self::Prefix(literal)),
                "$" => return Some(Self::Exact(literal)),
                _ => {}
            }
            match rest.next()? {
                '\\' => literal.push(rest.next().filter(|c| r"\.+*?()|[]{}^$#-/".contains(*c))?),
                c if r".+*?()|[]{}^$".contains(c) => return None,
                c => literal.push(c),
            }
        }
    }
}

impl From<regex_lite::Regex> for NamePattern {
    fn from(regex: regex_lite::Regex) -> Self {
        // Other nodes compile the text as PCRE.
        let text = pcre::from_lite(regex.as_str());
        Self::with_matcher(&text, if text.is_empty() { Matcher::All } else { Matcher::Lite(regex) })
    }
}

impl PartialEq for NamePattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for NamePattern {}

impl fmt::Debug for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for NamePattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for NamePattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
