//! Translates PCRE into the syntax of `fancy_regex`.
//!
//! The dialects share much syntax that has different meanings, so no text is copied unread. Each supported
//! construct is rewritten without flags. A few rare ones leave the whole pattern as it is, and any other is refused.
//!
//! Unlike in RabbitMQ, a pattern matches characters instead of bytes, and `$` does not ignore a final line feed.

use std::fmt::Write as _;

/// The supported flags. Each has the bit of its position.
const FLAG_LETTERS: &str = "imsxU";
const IGNORE_CASE: u8 = 1;
const MULTILINE: u8 = 2;
const DOT_ALL: u8 = 4;
const EXTENDED: u8 = 8;
const UNGREEDY: u8 = 16;

/// The constructs that match no character. A name is searched once, so `\G` is its start and `\K` has no effect.
const ASSERTIONS: [(&str, &str); 9] = [
    (r"\A", r"\A"),
    (r"\G", r"\A"),
    (r"\z", r"\z"),
    (r"\Z", r"(?=\n?\z)"),
    (r"\b", r"\b"),
    (r"\B", r"\B"),
    (r"\K", ""),
    ("[[:<:]]", r"\b{start}"),
    ("[[:>:]]", r"\b{end}"),
];
const LINE_ESCAPES: [(&str, &str); 2] = [(r"\N", "."), (r"\R", r"(?>\r\n|[\x0A-\x0D\x85])")];
/// Look-around and atomic groups.
const UNNUMBERED_GROUPS: [(&str, &str); 5] =
    [("(?=", "(?="), ("(?!", "(?!"), ("(?<=", "(?<="), ("(?<!", "(?<!"), ("(?>", "(?>")];
/// The texts before and after a name.
const NAMED_GROUPS: [(&str, &str); 3] = [("(?<", ">"), ("(?P<", ">"), ("(?'", "'")];
const NAMED_REFERENCES: [(&str, &str); 3] = [(r"\k<", ">"), (r"\k'", "'"), ("(?P=", ")")];
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];
/// The escapes of `regex_lite` that PCRE reads differently.
const LITE_ESCAPES: [(&str, &str); 7] = [
    (r"\<", r"\b(?=\w)"),
    (r"\>", r"\b(?<=\w)"),
    (r"\b{start}", r"\b(?=\w)"),
    (r"\b{end}", r"\b(?<=\w)"),
    (r"\b{start-half}", r"(?<!\w)"),
    (r"\b{end-half}", r"(?!\w)"),
    (r"\v", r"\x0B"),
];

/// Returns the pattern in the syntax of `fancy_regex`, or else the text from its first unsupported construct on.
pub(super) fn translate(text: &str) -> Result<String, &str> {
    let mut translator = Translator { rest: text, ..Translator::default() };
    while !translator.rest.is_empty() {
        let rest = translator.rest;
        translator.construct().ok_or(rest)?;
    }
    Ok(translator.out)
}

/// Returns whether `rest` starts with PCRE syntax that release 0.1.1 accepts, although it has no translation: a
/// conditional, a subroutine call, a verb or a forward reference.
pub(super) fn is_untranslated(rest: &str) -> bool {
    ["(?(", r"\g", "(?P>", "(?&", "(*", r"\k", "(?P="].iter().any(|start| rest.starts_with(start))
        || matches!(rest.as_bytes(), [b'\\', b'1'..=b'9', ..])
}

/// Rewrites only the escaped classes, as release 0.1.1 did, for patterns that [`translate`] refuses.
pub(super) fn translate_classes(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let escaped = if c == '\\' { chars.next() } else { None };
        if let Some(class) = escaped.and_then(escaped_class) {
            out.push_str(class);
        } else {
            out.push(c);
            out.extend(escaped);
        }
    }
    out
}

/// Respells a `regex_lite` pattern, so that [`translate`] keeps its meaning.
pub(super) fn from_lite(text: &str) -> String {
    let mut translator = Translator { rest: text, ..Translator::default() };
    while !translator.rest.is_empty() {
        if !translator.replace(&[(r"\\", r"\\")]) && !translator.replace(&LITE_ESCAPES) {
            let c = translator.next();
            translator.out.extend(c);
        }
    }
    translator.out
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

/// Splits `text` after its leading bytes that are `accepted`, which must be ASCII.
fn span(text: &str, accepted: fn(&u8) -> bool) -> (&str, &str) {
    text.split_at(text.bytes().take_while(accepted).count())
}

fn split_name(text: &str) -> (&str, &str) {
    span(text, |byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Splits off an escaped class or a Unicode property, and returns its translation.
fn split_escaped_set(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.strip_prefix('\\')?.chars();
    let letter = chars.next()?;
    if !matches!(letter, 'p' | 'P') {
        return Some((escaped_class(letter)?, chars.as_str()));
    }
    let rest = match chars.next()? {
        '{' => split_name(chars.as_str().trim_start_matches('^')).1.strip_prefix('}')?,
        'A'..='Z' => chars.as_str(),
        _ => return None,
    };
    Some(text.split_at(text.len() - rest.len()))
}

/// Splits off a class such as `[:alpha:]`, and returns its negation sign, its name and the rest.
fn split_posix_class(text: &str) -> Option<(&str, &str, &str)> {
    let (negation, text) = span(text.strip_prefix("[:")?, |byte| *byte == b'^');
    let (name, rest) = split_name(text);
    Some((negation, name, rest.strip_prefix(":]")?))
}

/// Splits off `*`, `+`, `?`, `{n}`, `{n,}` or `{n,m}`. Any other brace is a literal.
fn split_quantifier(text: &str) -> Option<(&str, &str)> {
    if matches!(text.as_bytes().first()?, b'*' | b'+' | b'?') {
        return Some(text.split_at(1));
    }
    let (min, mut rest) = span(text.strip_prefix('{')?, u8::is_ascii_digit);
    if let Some(max) = rest.strip_prefix(',') {
        rest = span(max, u8::is_ascii_digit).1;
    }
    let rest = rest.strip_prefix('}')?;
    (!min.is_empty()).then(|| text.split_at(text.len() - rest.len()))
}

/// Its methods return `None` at syntax that is malformed or unsupported.
#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    out: String,
    flags: u8,
    /// For each open group, the flags around it, and its number or 0.
    open: Vec<(u8, usize)>,
    /// The name of each numbered group so far, which may be empty.
    names: Vec<&'a str>,
    /// Whether a quantifier may follow.
    is_after_atom: bool,
}

impl<'a> Translator<'a> {
    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn take(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    /// Translates the next construct if `table` lists it.
    fn replace(&mut self, table: &[(&str, &str)]) -> bool {
        for (from, to) in table {
            if self.take(from) {
                self.out.push_str(to);
                return true;
            }
        }
        false
    }

    fn take_name(&mut self, delimiters: &[(&str, &str)]) -> Option<&'a str> {
        for (before, after) in delimiters {
            if let Some((name, rest)) = self.rest.strip_prefix(before).map(split_name) {
                self.rest = rest.strip_prefix(after).filter(|_| !name.is_empty())?;
                return Some(name);
            }
        }
        None
    }

    fn construct(&mut self) -> Option<()> {
        let first = self.rest.as_bytes().first()?;
        if self.take("(?#") {
            self.rest = self.rest.split_once(')')?.1;
        } else if self.has(EXTENDED) && *first == b'#' {
            self.rest = self.rest.split_once('\n').unwrap_or_default().1;
        } else if self.has(EXTENDED) && matches!(first, b'\t'..=b'\r' | b' ') {
            self.next();
        } else if let Some((quantifier, rest)) = split_quantifier(self.rest) {
            std::mem::take(&mut self.is_after_atom).then_some(())?;
            self.rest = rest;
            self.out.push_str(quantifier);
            if !self.replace(&[("+", "+")]) && self.take("?") != self.has(UNGREEDY) {
                self.out.push('?');
            }
        } else if (self.has(MULTILINE) && self.replace(&[("^", "(?m:^)"), ("$", "(?m:$)")]))
            || self.replace(&[("^", "^"), ("$", "$"), ("|", "|")])
            || self.replace(&ASSERTIONS)
        {
            self.is_after_atom = false;
        } else if *first == b'(' && !self.rest.starts_with("(?P=") {
            self.is_after_atom = false;
            self.open_group()?;
        } else {
            self.is_after_atom = true;
            self.atom()?;
        }
        Some(())
    }

    /// Translates the start of a group, or a change of flags.
    fn open_group(&mut self) -> Option<()> {
        let outer = self.flags;
        if self.replace(&UNNUMBERED_GROUPS) {
            self.open.push((outer, 0));
            return Some(());
        }
        let name = match self.take_name(&NAMED_GROUPS) {
            Some(name) if self.names.contains(&name) => return None,
            Some(name) => name,
            None if self.take("(?") => return self.change_flags(),
            None => self.take("(").then_some("")?,
        };
        self.names.push(name);
        self.open.push((outer, self.names.len()));
        self.out.push('(');
        Some(())
    }

    /// Translates what follows the `(?` of `(?i-s)`, `(?i-s:` or `(?:`.
    fn change_flags(&mut self) -> Option<()> {
        let outer = self.flags;
        let mut is_negated = false;
        loop {
            match self.next()? {
                ')' => return Some(()),
                ':' => break,
                '-' if !is_negated => is_negated = true,
                letter => {
                    let flag: u8 = 1 << FLAG_LETTERS.find(letter)?;
                    self.flags = if is_negated { self.flags & !flag } else { self.flags | flag };
                }
            }
        }
        self.open.push((outer, 0));
        self.out.push_str("(?:");
        Some(())
    }

    /// Translates a construct that a quantifier may follow.
    fn atom(&mut self) -> Option<()> {
        let escaped = self.rest.strip_prefix(r"\g").or(self.rest.strip_prefix('\\'));
        let (digits, rest) = span(escaped.unwrap_or_default(), u8::is_ascii_digit);
        if !digits.is_empty() {
            self.rest = rest;
            // A leading zero starts an octal character code.
            return self.push_reference(digits.parse().ok().filter(|_| !digits.starts_with('0'))?);
        }
        if let Some(name) = self.take_name(&NAMED_REFERENCES) {
            return self.push_reference(self.names.iter().position(|other| *other == name)? + 1);
        }
        let dot = if self.has(DOT_ALL) { "(?s:.)" } else { "." };
        if self.replace(&[(".", dot)]) || self.replace(&LINE_ESCAPES) || self.escaped_set() {
            return Some(());
        }
        if self.replace(&[(")", ")")]) {
            self.flags = self.open.pop()?.0;
        } else if self.replace(&[("[^", "[^"), ("[", "[")]) {
            // The first member may be `]`.
            self.class_member()?;
            while !self.replace(&[("]", "]")]) {
                self.class_member()?;
            }
        } else {
            // This is a reference with an invalid name.
            (!self.rest.starts_with('(')).then_some(())?;
            let c = self.character()?;
            if self.has(IGNORE_CASE) && c.is_ascii_alphabetic() {
                self.out.extend(['[', c.to_ascii_lowercase(), c.to_ascii_uppercase(), ']']);
            } else {
                self.push_character(c.into());
            }
        }
        Some(())
    }

    /// Refers to a group that has ended. In PCRE, other numbers may be octal codes, or make a group atomic.
    fn push_reference(&mut self, number: usize) -> Option<()> {
        let has_ended = number <= self.names.len() && !self.open.iter().any(|group| group.1 == number);
        let flag = if self.has(IGNORE_CASE) { "i" } else { "" };
        has_ended.then_some(())?;
        write!(self.out, r"(?{flag}:\{number})").ok()
    }

    fn escaped_set(&mut self) -> bool {
        let Some((set, rest)) = split_escaped_set(self.rest) else { return false };
        self.out.push_str(set);
        self.rest = rest;
        true
    }

    /// Translates a character, a range or a named set. PCRE has no nested classes and no set operators.
    fn class_member(&mut self) -> Option<()> {
        if let Some((negation, name, rest)) = split_posix_class(self.rest) {
            POSIX_CLASSES.contains(&name).then_some(())?;
            let is_folded = self.has(IGNORE_CASE) && matches!(name, "lower" | "upper");
            self.rest = rest;
            return write!(self.out, "[:{negation}{}:]", if is_folded { "alpha" } else { name }).ok();
        }
        if self.escaped_set() {
            return Some(());
        }
        let first = self.character()?;
        let mut last = first;
        if let Some(end) = self.rest.strip_prefix('-')
            && !end.starts_with(']')
            && split_escaped_set(end).is_none()
            && split_posix_class(end).is_none()
        {
            self.rest = end;
            last = self.character()?;
        }
        (first <= last).then_some(())?;
        self.push_range(first.into(), last.into());
        if self.has(IGNORE_CASE) {
            // RabbitMQ compares bytes, so only ASCII letters have another case.
            for (a, z) in [('a', 'z'), ('A', 'Z')] {
                let first = u32::from(first.max(a));
                let last = u32::from(last.min(z));
                if first <= last {
                    self.push_range(first ^ 0x20, last ^ 0x20);
                }
            }
        }
        Some(())
    }

    /// Reads a character, which may be escaped.
    fn character(&mut self) -> Option<char> {
        if !self.take("\\") {
            return self.next();
        }
        Some(match self.next()? {
            'a' => '\x07',
            'b' => '\x08',
            'e' => '\x1B',
            'f' => '\x0C',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'x' => {
                let (digits, rest) = if self.take("{") {
                    self.rest.split_once('}')?
                } else {
                    self.rest.split_at_checked(2)?
                };
                span(digits, u8::is_ascii_hexdigit).1.is_empty().then_some(())?;
                self.rest = rest;
                char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
            }
            // Release 0.1.1 accepted `\O`, which is a plain letter in PCRE.
            c if c == 'O' || !c.is_ascii_alphanumeric() => c,
            _ => return None,
        })
    }

    fn push_range(&mut self, first: u32, last: u32) {
        self.push_character(first);
        self.out.push('-');
        self.push_character(last);
    }

    fn push_character(&mut self, code: u32) {
        let _ = write!(self.out, r"\x{{{code:X}}}");
    }
}
