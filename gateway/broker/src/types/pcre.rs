//! Translates PCRE syntax that `fancy_regex` accepts with another meaning.

use std::str::Chars;

/// PCRE's spellings of the start and the end of a word, and ours.
const WORD_EDGES: [(&str, &str); 2] = [("[:<:]]", r"\b{start}"), ("[:>:]]", r"\b{end}")];

/// Returns the pattern in the syntax of `fancy_regex`. A malformed pattern stays malformed.
pub(super) fn translate(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                // These would be word boundaries, and any character.
                Some(literal @ ('<' | '>' | 'O')) => out.push(literal),
                // This back-reference would call the group again.
                Some('g') if chars.as_str().starts_with(|c: char| c.is_ascii_digit()) => out.push('\\'),
                escaped => push_escape(&mut out, escaped),
            },
            '[' => match WORD_EDGES.iter().find(|(edge, _)| chars.as_str().starts_with(edge)) {
                Some((edge, boundary)) => {
                    out.push_str(boundary);
                    chars.nth(edge.len() - 1);
                }
                None => push_class(&mut out, &mut chars),
            },
            c => out.push(c),
        }
    }
    out
}

/// Respells the word boundaries of a `regex_lite` pattern, so that [`translate`] keeps their meaning.
pub(super) fn from_lite(text: &str) -> String {
    let parts = text.split(r"\\").map(|part| part.replace(r"\<", r"\b{start}").replace(r"\>", r"\b{end}"));
    parts.collect::<Vec<_>>().join(r"\\")
}

/// Returns the class that an escape stands for. Unicode forms would also compile to large automata.
fn escaped_class(letter: char) -> Option<&'static str> {
    Some(match letter {
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\x09-\x0D\x20]",
        'S' => r"[^\x09-\x0D\x20]",
        'h' => r"[\x09\x20\xA0]",
        'H' => r"[^\x09\x20\xA0]",
        'v' => r"[\x0A-\x0D\x85]",
        'V' => r"[^\x0A-\x0D\x85]",
        _ => return None,
    })
}

fn push_escape(out: &mut String, escaped: Option<char>) {
    match escaped.and_then(escaped_class) {
        Some(class) => out.push_str(class),
        None => out.extend(['\\'].into_iter().chain(escaped)),
    }
}

/// Returns the length of the POSIX class, such as `[:alpha:]`, with which `text` starts.
fn posix_class_len(text: &str) -> Option<usize> {
    let name = text.strip_prefix("[:")?;
    let name = name.strip_prefix('^').unwrap_or(name);
    let rest = name.trim_start_matches(|c: char| c.is_ascii_lowercase()).strip_prefix(":]")?;
    Some(text.len() - rest.len())
}

/// Returns the length of the escaped or POSIX class with which `text` starts.
fn set_len(text: &str) -> Option<usize> {
    let escaped = text.strip_prefix('\\').and_then(|rest| rest.chars().next());
    escaped.and_then(escaped_class).map(|_| 2).or_else(|| posix_class_len(text))
}

/// Translates a class after its `[`. PCRE has no nested classes, and no operators `&&`, `--` and `~~`.
fn push_class(out: &mut String, chars: &mut Chars<'_>) {
    out.push('[');
    if chars.as_str().starts_with('^') {
        out.extend(chars.next());
    }
    let (mut is_first, mut may_start_range, mut is_in_range) = (true, false, false);
    loop {
        let rest = chars.as_str();
        let Some(c) = chars.next() else { return };
        let (next, set) = (chars.as_str(), set_len(rest));
        match (c, set) {
            (']', _) if !is_first => return out.push(']'),
            ('-', _) if may_start_range && !next.starts_with(']') && set_len(next).is_none() => {
                out.push('-');
                (may_start_range, is_in_range) = (false, true);
                continue;
            }
            ('\\', _) => push_escape(out, chars.next()),
            (_, Some(len)) => {
                out.push_str(&rest[..len]);
                *chars = rest[len..].chars();
            }
            ('[' | ']' | '&' | '-' | '~', _) => out.extend(['\\', c]),
            _ => out.push(c),
        }
        may_start_range = set.is_none() && !is_in_range;
        (is_first, is_in_range) = (false, false);
    }
}
