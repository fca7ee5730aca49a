//! Validates JSON and finds its values in one pass, without building anything.
//!
//! The scanner accepts exactly what `serde_json` accepts as a `RawValue`, at any depth. It gives no reason for a
//! failure, so a caller that needs one passes the text to `serde_json`.

use std::borrow::Cow;

use super::string::find_special;

/// A valid JSON value without surrounding whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JsonText<'a> {
    /// The value's source text.
    pub text: &'a str,
    /// Whether it has no whitespace between its tokens.
    pub is_compact: bool,
}

impl<'a> JsonText<'a> {
    /// Returns `None` unless `text` is one JSON value.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut scanner = JsonScanner::new(text);
        let value = scanner.value()?;
        scanner.end().map(|()| value)
    }

    /// Like [`Self::parse`], for bytes that may not be UTF-8.
    #[must_use]
    pub fn from_bytes(bytes: &'a [u8]) -> Option<Self> {
        Self::parse(str::from_utf8(bytes).ok()?)
    }

    /// Returns the text without the whitespace between its tokens.
    #[must_use]
    pub fn compact(self) -> Cow<'a, str> {
        if self.is_compact { Cow::Borrowed(self.text) } else { compact_json(self.text) }
    }
}

/// Removes the whitespace between the tokens of valid JSON, borrowing if there is none.
#[must_use]
pub fn compact_json(text: &str) -> Cow<'_, str> {
    let bytes = text.as_bytes();
    // Without an early exit, the compiler checks many bytes at once.
    if !bytes.iter().fold(false, |has_space, byte| has_space | (*byte <= b' ')) {
        return Cow::Borrowed(text);
    }
    let mut compacted = String::new();
    let mut copied = 0;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        at += 1;
        if byte == b'"' {
            at = string_end(bytes, at).unwrap_or(bytes.len());
        } else if is_space(byte) {
            compacted.reserve(text.len() - copied);
            compacted.push_str(&text[copied..at - 1]);
            copied = at;
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(compacted + &text[copied..]) }
}

/// Reads a JSON text from its start. Each method returns `None` at invalid input, after which the scanner is useless.
#[derive(Debug, Clone)]
pub struct JsonScanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> JsonScanner<'a> {
    /// Starts before the first value.
    #[inline]
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the first byte of the next token.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        self.at = skip_space(self.text.as_bytes(), self.at, &mut false);
        self.text.as_bytes().get(self.at).copied()
    }

    /// Reads any value.
    #[inline]
    pub fn value(&mut self) -> Option<JsonText<'a>> {
        let bytes = self.text.as_bytes();
        let (end, has_space) = match self.peek()? {
            b'"' => (string_end(bytes, self.at + 1)?, false),
            _ => value_end(bytes, self.at)?,
        };
        let start = std::mem::replace(&mut self.at, end);
        Some(JsonText { text: self.text.get(start..end)?, is_compact: !has_space })
    }

    /// Reads an object, and returns its text. `member` gets each name, and must read the value.
    ///
    /// A name with an unpaired surrogate is invalid here, because it is not a string.
    #[inline]
    pub fn object(
        &mut self,
        mut member: impl FnMut(&mut Self, Cow<'a, str>) -> Option<()>,
    ) -> Option<&'a str> {
        self.list(b'{', b'}', |scanner| {
            let name = scanner.name()?;
            scanner.take(b':')?;
            member(scanner, name)
        })
    }

    /// Reads an array, and returns its text. `element` must read each value.
    #[inline]
    pub fn array(&mut self, element: impl FnMut(&mut Self) -> Option<()>) -> Option<&'a str> {
        self.list(b'[', b']', element)
    }

    /// Checks that only whitespace is left.
    #[inline]
    pub fn end(&mut self) -> Option<()> {
        self.peek().is_none().then_some(())
    }

    #[inline]
    fn list(
        &mut self,
        open: u8,
        close: u8,
        mut item: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<&'a str> {
        self.take(open)?;
        let start = self.at - 1;
        if self.take(close).is_none() {
            loop {
                item(self)?;
                if self.take(b',').is_none() {
                    break;
                }
            }
            self.take(close)?;
        }
        self.text.get(start..self.at)
    }

    #[inline]
    fn name(&mut self) -> Option<Cow<'a, str>> {
        self.take(b'"')?;
        let bytes = self.text.as_bytes();
        let start = self.at;
        let special = find_special(bytes, start);
        if bytes.get(special) == Some(&b'"') {
            self.at = special + 1;
            return self.text.get(start..special).map(Cow::Borrowed);
        }
        self.at = string_end(bytes, special)?;
        serde_json::from_str(self.text.get(start - 1..self.at)?).ok().map(Cow::Owned)
    }

    #[inline]
    fn take(&mut self, token: u8) -> Option<()> {
        (self.peek()? == token).then(|| self.at += 1)
    }
}

#[inline]
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\n' | b'\r' | b'\t')
}

#[inline]
fn skip_space(bytes: &[u8], mut at: usize, has_space: &mut bool) -> usize {
    while bytes.get(at).is_some_and(|byte| *byte <= b' ' && is_space(*byte)) {
        *has_space = true;
        at += 1;
    }
    at
}

/// Returns the end of the value at `at`, and whether it has whitespace between its tokens.
fn value_end(bytes: &[u8], mut at: usize) -> Option<(usize, bool)> {
    let mut has_space = false;
    // The byte that closes the innermost open array or object, and those of the outer ones.
    let mut close = 0;
    let mut outer = Stack::default();
    let literal = |at: usize, word: &[u8]| bytes.get(at..)?.starts_with(word).then_some(at + word.len());
    loop {
        match *bytes.get(at)? {
            b'"' => at = string_end(bytes, at + 1)?,
            b'0'..=b'9' => at = number_end(bytes, at)?,
            b'-' => at = number_end(bytes, at + 1)?,
            b't' => at = literal(at, b"true")?,
            b'f' => at = literal(at, b"false")?,
            b'n' => at = literal(at, b"null")?,
            open @ (b'{' | b'[') => {
                at = skip_space(bytes, at + 1, &mut has_space);
                // In ASCII, both kinds of closing bracket are two after the opening one.
                if *bytes.get(at)? != open + 2 {
                    outer.push(close);
                    close = open + 2;
                    if close == b'}' {
                        at = name_end(bytes, at, &mut has_space)?;
                    }
                    continue;
                }
                at += 1;
            }
            byte if is_space(byte) => {
                at = skip_space(bytes, at, &mut has_space);
                continue;
            }
            _ => return None,
        }
        loop {
            if close == 0 {
                return Some((at, has_space));
            }
            let byte = *bytes.get(at)?;
            at += 1;
            if byte == b',' {
                break;
            } else if byte == close {
                close = outer.pop();
            } else if is_space(byte) {
                has_space = true;
            } else {
                return None;
            }
        }
        if close == b'}' {
            at = name_end(bytes, at, &mut has_space)?;
        }
    }
}

/// Returns the position after a member's name and colon.
#[inline(always)]
fn name_end(bytes: &[u8], at: usize, has_space: &mut bool) -> Option<usize> {
    let mut after = |token: u8, mut at: usize| {
        if *bytes.get(at)? != token {
            at = skip_space(bytes, at, has_space);
            bytes.get(at).filter(|byte| **byte == token)?;
        }
        Some(at + 1)
    };
    let at = after(b'"', at)?;
    after(b':', string_end(bytes, at)?)
}

/// Returns the position after the quote that closes the string around `at`.
#[inline(always)]
fn string_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at = find_special(bytes, at);
        if *bytes.get(at)? == b'"' {
            return Some(at + 1);
        }
        at += escape_len(bytes.get(at..)?)?;
    }
}

fn escape_len(text: &[u8]) -> Option<usize> {
    match text {
        [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => Some(2),
        [b'\\', b'u', code @ ..] => code.get(..4)?.iter().all(u8::is_ascii_hexdigit).then_some(6),
        _ => None,
    }
}

/// Returns the end of the number whose first digit is at `at`.
#[inline(always)]
fn number_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    let digits_end = |start: usize| {
        let mut end = start;
        while bytes.get(end).is_some_and(u8::is_ascii_digit) {
            end += 1;
        }
        (end > start).then_some(end)
    };
    at = if *bytes.get(at)? == b'0' { at + 1 } else { digits_end(at)? };
    if bytes.get(at) == Some(&b'.') {
        at = digits_end(at + 1)?;
    }
    if matches!(bytes.get(at), Some(b'e' | b'E')) {
        at = digits_end(at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

/// A stack of bytes that allocates only for unusually deep nesting.
#[derive(Default)]
struct Stack {
    first: [u8; 32],
    rest: Vec<u8>,
    len: usize,
}

impl Stack {
    #[inline]
    fn push(&mut self, byte: u8) {
        match self.first.get_mut(self.len) {
            Some(slot) => *slot = byte,
            None => self.rest.push(byte),
        }
        self.len += 1;
    }

    #[inline]
    fn pop(&mut self) -> u8 {
        self.len -= 1;
        self.first.get(self.len).copied().or_else(|| self.rest.pop()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom as _;
    use rand::{Rng as _, SeedableRng as _};
    use serde_json::value::RawValue;

    use super::*;

    const SAMPLES: [&str; 5] = [
        r#"{"a":[1,-0.5e+3,true,false,null],"b c":{"\u0064":"é\n\"\\"},"e":{},"f":[]}"#,
        " [ 10 , { \"a\" :\t\"\\ud800 x\" } ,\r\n[ ] , { } ] ",
        r#""a string that is longer than the words and the block which are checked at once, \/ twice""#,
        "-12.25E-07",
        "0",
    ];

    /// Reads a value through the methods for objects and arrays.
    fn walk<'a>(scanner: &mut JsonScanner<'a>) -> Option<&'a str> {
        match scanner.peek()? {
            b'{' => scanner.object(|scanner, _| walk(scanner).map(drop)),
            b'[' => scanner.array(|scanner| walk(scanner).map(drop)),
            _ => scanner.value().map(|value| value.text),
        }
    }

    #[test]
    fn accepts_exactly_what_serde_accepts() {
        let mut random = SmallRng::seed_from_u64(113);
        let alphabet = b"{}[]\",:\\ \t\n\r\x0c\0\x1f\x7f\xc3\xa9/-+.019eEubtnx";
        let mut accepted = 0;
        for _ in 0..40_000 {
            let mut bytes = SAMPLES.choose(&mut random).unwrap().as_bytes().to_vec();
            for _ in 0..random.random_range(0..3) {
                let at = random.random_range(0..=bytes.len());
                let end = bytes.len().min(at + random.random_range(0..3));
                bytes.splice(at..end, alphabet.choose(&mut random).copied().filter(|_| random.random()));
            }
            let expected = serde_json::from_slice::<&RawValue>(&bytes).ok().map(RawValue::get);
            let json = JsonText::from_bytes(&bytes);
            assert_eq!(json.map(|json| json.text), expected, "{}", bytes.escape_ascii());
            if let Ok(text) = str::from_utf8(&bytes) {
                let mut scanner = JsonScanner::new(text);
                let walked = walk(&mut scanner).filter(|_| scanner.end().is_some());
                assert!(walked == expected || (walked.is_none() && text.contains("\\u")), "{text}");
            }
            let Some(json) = json else { continue };
            accepted += 1;
            let compacted = compact_json(json.text);
            assert_eq!(json.is_compact, compacted == json.text, "{}", json.text);
            assert!(JsonText::parse(&compacted).unwrap().is_compact, "{}", json.text);
        }
        assert!((10_000..30_000).contains(&accepted), "{accepted}");
    }

    #[test]
    fn nesting_has_no_limit_and_must_match() {
        let open = r#"[{"a":"#.repeat(50_000);
        assert!(JsonText::parse(&format!("{open}1{}", "}]".repeat(50_000))).is_some());
        for at in [0, 20, 49_990] {
            let close = format!("{}]}}{}", "}]".repeat(at), "}]".repeat(49_999 - at));
            assert!(JsonText::parse(&format!("{open}1{close}")).is_none(), "{at}");
        }
    }

    #[test]
    fn compacting_preserves_whitespace_in_strings() {
        assert_eq!(compact_json("{\n \"a b\" : [ 1,\t\"\\\" x\" ]\r}"), "{\"a b\":[1,\"\\\" x\"]}");
        assert!(matches!(compact_json("{\"a b\":\"c \\\\\"}"), Cow::Borrowed(_)));
        assert_eq!(compact_json("[\"\\\\\" , \"é \"]"), "[\"\\\\\",\"é \"]");
    }
}
