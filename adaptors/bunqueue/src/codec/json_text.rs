//! Converts MessagePack to JSON text without building a tree, so that memory stays proportional to the output.

use std::io::{self, Write};

use super::item::{Item, Raw, Token, Tokens};
use super::json::item_to_json;

/// Returns the text of `to_json(raw)`, or `None` if it is longer than `bytes_max`.
pub(crate) fn json_text(raw: Raw<'_>, bytes_max: usize) -> Option<String> {
    let mut writer = Writer { text: Vec::new(), bytes_max, in_key: false };
    writer.value(&mut Tokens::of(raw)).ok()?;
    String::from_utf8(writer.text).ok()
}

struct Writer {
    text: Vec<u8>,
    bytes_max: usize,
    /// A key that is not a string is being written.
    in_key: bool,
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.text.len() + bytes.len() > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Writer {
    fn value(&mut self, tokens: &mut Tokens<'_>) -> io::Result<()> {
        let token = tokens.next().ok_or(io::ErrorKind::UnexpectedEof)?;
        self.token(token, tokens)
    }

    fn token(&mut self, token: Token<'_>, tokens: &mut Tokens<'_>) -> io::Result<()> {
        match token {
            Token::One(item) => self.scalar(item),
            Token::List(count) => {
                self.write_all(b"[")?;
                for index in 0..count {
                    if index > 0 {
                        self.write_all(b",")?;
                    }
                    self.value(tokens)?;
                }
                self.write_all(b"]")
            }
            Token::Map(count) => {
                self.write_all(b"{")?;
                let first = self.text.len();
                for _ in 0..count {
                    let start = self.text.len();
                    if start > first {
                        self.write_all(b",")?;
                    }
                    self.key(tokens)?;
                    match tokens.next().ok_or(io::ErrorKind::UnexpectedEof)? {
                        Token::One(Item::Absent) => self.text.truncate(start),
                        value => self.token(value, tokens)?,
                    }
                }
                self.write_all(b"}")
            }
        }
    }

    /// Writes a key and its colon. Keys within a key are not quoted again, as each level would double the escapes.
    fn key(&mut self, tokens: &mut Tokens<'_>) -> io::Result<()> {
        let (start, in_key) = (self.text.len(), std::mem::replace(&mut self.in_key, true));
        self.value(tokens)?;
        self.in_key = in_key;
        if !in_key && self.text.get(start) != Some(&b'"') {
            let key = self.text.split_off(start);
            self.scalar(Item::BadText(&key))?;
        }
        self.write_all(b":")
    }

    fn scalar(&mut self, item: Item<'_>) -> io::Result<()> {
        match item {
            Item::Text(text) => Ok(serde_json::to_writer(self, text)?),
            Item::Bytes(bytes) | Item::Ext(_, bytes) => {
                self.write_all(br#"{"type":"Buffer","data":"#)?;
                serde_json::to_writer(&mut *self, bytes)?;
                self.write_all(b"}")
            }
            item => Ok(serde_json::to_writer(self, &item_to_json(item))?),
        }
    }
}
