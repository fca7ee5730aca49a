//! The CESQL tokenizer (section 2).

use super::ParseError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// `( ) , * / % + - = != <> < <= > >=`
    Symbol(&'static str),
    /// A keyword or identifier in its original case.
    Word(&'a str),
    Digits(&'a str),
    /// The still escaped content of a string literal, and its quote character.
    Quoted(&'a str, char),
}

/// Two-character symbols come first, so that `<=` is not split into `<` and `=`.
const SYMBOLS: [&str; 15] = ["!=", "<>", "<=", ">=", "<", ">", "=", "(", ")", ",", "*", "/", "%", "+", "-"];

/// Returns the tokens with their byte offsets.
pub(super) fn tokens(text: &str) -> Result<Vec<(usize, Token<'_>)>, ParseError> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(character) = text[at..].chars().next() {
        let rest = &text[at..];
        if matches!(character, ' ' | '\t' | '\r' | '\n') {
            at += 1;
        } else if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            tokens.push((at, Token::Symbol(symbol)));
            at += symbol.len();
        } else if matches!(character, '\'' | '"') {
            let inner = &rest[1..];
            let len = quoted_len(inner, character).ok_or_else(|| ParseError {
                at,
                reason: format!("unterminated string: expected {character}"),
            })?;
            tokens.push((at, Token::Quoted(&inner[..len], character)));
            at += len + 2;
        } else if character.is_ascii_alphanumeric() {
            let len = rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
            let word = &rest[..len];
            let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
            tokens.push((at, if is_number { Token::Digits(word) } else { Token::Word(word) }));
            at += len;
        } else {
            return Err(ParseError { at, reason: format!("unexpected character {character:?}") });
        }
    }
    Ok(tokens)
}

/// Returns the offset of the first unescaped `quote`.
fn quoted_len(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (at, character) in text.char_indices() {
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if character == quote => return Some(at),
            _ => {}
        }
    }
    None
}

/// Unescapes quotes. Any other backslash is literal.
pub(super) fn unquoted(text: &str, quote: char) -> String {
    let mut out = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        if character == '\\' && characters.peek() == Some(&quote) {
            continue;
        }
        out.push(character);
    }
    out
}
