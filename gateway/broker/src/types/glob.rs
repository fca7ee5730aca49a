//! Names with wildcards, to which scopes compile.

/// The wildcard for any text. Globs sort as their bytes do, and that order is part of a stored pattern's text.
pub(crate) const ANY_TEXT: u8 = 0;
/// The wildcard for any text without a dot. UTF-8 never has this byte.
pub(crate) const ANY_WORD: u8 = 0xff;
/// Replaces a literal NUL, which no name contains. UTF-8 never has this byte either.
const IMPOSSIBLE: u8 = 0xfe;
/// Stands for [`ANY_WORD`] in an encoded glob. Release 0.1.4 skips such a glob, and uses the pattern's text instead.
const ENCODED_WORD: &str = "\0";

/// Literal text with two kinds of wildcard, which must match a whole name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Glob(Vec<u8>);

impl Glob {
    /// The `#` words of a topic pattern, each of which doubles the number of its globs.
    pub const HASH_WORDS_MAX: usize = 4;

    /// Creates a glob with any text between each two of the literal `parts`.
    pub fn with_any_text(parts: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self::join(parts.into_iter().map(|part| Self::literal(part.as_ref())), ANY_TEXT)
    }

    /// Like [`with_any_text`](Self::with_any_text), but the text between the parts has no dot.
    pub fn within_word(parts: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self::join(parts.into_iter().map(|part| Self::literal(part.as_ref())), ANY_WORD)
    }

    /// Returns a glob for each way in which a topic pattern can match, because `#` stands for no word at all or for
    /// any text. `read_word` reads the other words. Returns `None` if the pattern has too many `#`.
    pub fn of_topic_pattern(pattern: &str, read_word: impl Fn(&str) -> Self) -> Option<Vec<Self>> {
        if pattern.split('.').filter(|word| *word == "#").count() > Self::HASH_WORDS_MAX {
            return None;
        }
        let mut ways: Vec<Vec<Self>> = vec![Vec::new()];
        for word in pattern.split('.') {
            let without = if word == "#" { ways.clone() } else { Vec::new() };
            let glob = if word == "#" { Self(vec![ANY_TEXT]) } else { read_word(word) };
            for words in &mut ways {
                words.push(glob.clone());
            }
            ways.extend(without);
        }
        Some(ways.into_iter().map(|words| Self::join(words, b'.')).collect())
    }

    pub(crate) fn literal(text: &str) -> Self {
        Self(text.bytes().map(|byte| if byte == 0 { IMPOSSIBLE } else { byte }).collect())
    }

    fn join(globs: impl IntoIterator<Item = Self>, separator: u8) -> Self {
        Self(Vec::from_iter(globs.into_iter().map(|glob| glob.0)).join(&separator))
    }

    /// Returns the literal bytes, with one byte for each wildcard.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether the glob matches the whole of `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.matches_bytes(name.as_bytes())
    }

    /// Returns whether this glob certainly matches every name that `other` does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.matches_bytes(&other.0)
    }

    /// Returns whether the glob matches every name.
    #[must_use]
    pub fn matches_all(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|byte| *byte == ANY_TEXT)
    }

    pub(crate) fn is_possible(&self) -> bool {
        !self.0.contains(&IMPOSSIBLE)
    }

    /// Each wildcard takes as little as it can. After a mismatch, the last one that can take another byte does so.
    fn matches_bytes(&self, name: &[u8]) -> bool {
        // Where to resume after the last wildcard of each kind, in the glob and in the name.
        let mut after_text = None;
        let mut after_word = None;
        let mut g = 0;
        let mut n = 0;
        loop {
            match (self.0.get(g), name.get(n)) {
                (None, None) => return true,
                (Some(&ANY_TEXT), _) if g + 1 == self.0.len() => return true,
                (Some(&ANY_TEXT), _) => {
                    g += 1;
                    after_text = Some((g, n));
                    after_word = None;
                }
                (Some(&ANY_WORD), _) => {
                    g += 1;
                    after_word = Some((g, n));
                }
                (Some(expected), Some(byte)) if expected == byte => {
                    g += 1;
                    n += 1;
                }
                _ => {
                    after_word.take_if(|(_, n)| matches!(name.get(*n), None | Some(&(b'.' | ANY_TEXT))));
                    match after_word.as_mut().or(after_text.as_mut()) {
                        Some(resume) if resume.1 < name.len() => {
                            resume.1 += 1;
                            (g, n) = *resume;
                        }
                        _ => return false,
                    }
                }
            }
        }
    }

    pub(crate) fn to_regex(&self) -> String {
        let escape = |part: &String| {
            let mut regex = String::with_capacity(part.len());
            for c in part.chars() {
                if r"\.+*?()|[]{}^$".contains(c) {
                    regex.push('\\');
                }
                regex.push(c);
            }
            regex.replace(ENCODED_WORD, "[^.]*")
        };
        Vec::from_iter(self.encode().iter().map(escape)).join(".*")
    }

    /// Returns the stored form: the parts between the wildcards for any text.
    pub(crate) fn encode(&self) -> Vec<String> {
        let encode_part = |part: &[u8]| {
            Vec::from_iter(part.split(|byte| *byte == ANY_WORD).map(String::from_utf8_lossy))
                .join(ENCODED_WORD)
        };
        self.0.split(|byte| *byte == ANY_TEXT).map(encode_part).collect()
    }

    pub(crate) fn decode(parts: &[String]) -> Self {
        Self::join(parts.iter().map(|part| Self::within_word(part.split(ENCODED_WORD))), ANY_TEXT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every sequence of up to `len` of the `bytes`.
    fn sequences(bytes: &[u8], len: usize) -> Vec<Vec<u8>> {
        let mut all = vec![Vec::new()];
        for shorter in len.checked_sub(1).map(|len| sequences(bytes, len)).unwrap_or_default() {
            all.extend(bytes.iter().map(|byte| [&shorter[..], &[*byte]].concat()));
        }
        all
    }

    #[test]
    fn a_glob_matches_the_same_names_as_its_regular_expression_and_its_stored_form() {
        let names =
            Vec::from_iter(sequences(b"ab.", 5).into_iter().map(|name| String::from_utf8(name).unwrap()));
        for glob in sequences(&[b'a', b'.', ANY_TEXT, ANY_WORD], 5).into_iter().map(Glob) {
            let regex = regex_lite::Regex::new(&format!("^{}$", glob.to_regex())).unwrap();
            for name in &names {
                assert_eq!(glob.matches(name), regex.is_match(name), "{regex} on {name}");
            }
            assert_eq!(Glob::decode(&glob.encode()), glob);
        }
    }

    #[test]
    fn a_glob_covers_another_only_if_it_matches_all_of_its_names() {
        let names =
            Vec::from_iter(sequences(b"ab.", 4).into_iter().map(|name| String::from_utf8(name).unwrap()));
        let globs = Vec::from_iter(sequences(&[b'a', b'.', ANY_TEXT, ANY_WORD], 3).into_iter().map(Glob));
        for ours in &globs {
            assert!(ours.covers(ours));
            for theirs in globs.iter().filter(|theirs| ours.covers(theirs)) {
                let lost = names.iter().find(|name| theirs.matches(name) && !ours.matches(name));
                assert_eq!(lost, None, "{} covers {}", ours.to_regex(), theirs.to_regex());
            }
        }
    }
}
