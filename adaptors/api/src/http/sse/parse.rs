//! An incremental parser for Server-Sent Events.

use std::mem;

use crate::text::strip_byte_order_mark;

/// A complete event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParsedEvent {
    /// The `id` field, if this event has one.
    pub id: Option<String>,
    /// The `event` field. Empty for an unnamed event.
    pub name: String,
    /// The `data` fields, joined by line feeds.
    pub data: Vec<u8>,
}

/// The error for an event that exceeds the parser's size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("server-sent event exceeds the limit of {bytes_max} bytes")]
pub struct EventTooLarge {
    bytes_max: usize,
}

/// Parses an event stream. Each byte is scanned once, however the input is split.
#[derive(Debug)]
pub struct Parser {
    bytes_max: usize,
    line: Vec<u8>,
    is_first_line: bool,
    /// Set after a carriage return, because a following line feed belongs to the same line ending.
    after_cr: bool,
    id: Option<String>,
    name: String,
    /// The data lines of the current event, each followed by a line feed.
    data: Vec<u8>,
    last_event_id: Option<String>,
    retry_ms: Option<u64>,
}

impl Parser {
    /// Creates a parser that limits each line, and the data of each event, to `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            line: Vec::new(),
            is_first_line: true,
            after_cr: false,
            id: None,
            name: String::new(),
            data: Vec::new(),
            last_event_id: None,
            retry_ms: None,
        }
    }

    /// Returns the value for `Last-Event-ID`. The id of an incomplete event does not count.
    #[must_use]
    pub fn last_event_id(&self) -> Option<&str> {
        self.last_event_id.as_deref()
    }

    /// Returns the reconnection delay that the server requested.
    #[must_use]
    pub fn retry_ms(&self) -> Option<u64> {
        self.retry_ms
    }

    /// Consumes input and returns the events that it completes.
    ///
    /// # Errors
    /// Fails if an event exceeds the size limit. The stream must then be closed.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<ParsedEvent>, EventTooLarge> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            if mem::replace(&mut self.after_cr, piece.ends_with(b"\r")) && piece == b"\n" {
                continue;
            }
            self.line.extend_from_slice(piece);
            let is_complete = self.line.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some();
            if self.line.len() + self.data.len() > self.bytes_max {
                return Err(EventTooLarge { bytes_max: self.bytes_max });
            }
            if is_complete {
                events.extend(self.end_line());
                self.line.clear();
            }
        }
        Ok(events)
    }

    fn end_line(&mut self) -> Option<ParsedEvent> {
        let mut line = self.line.as_slice();
        if mem::take(&mut self.is_first_line) {
            line = strip_byte_order_mark(line);
        }
        if line.is_empty() {
            return self.end_event();
        }
        let mut parts = line.splitn(2, |byte| *byte == b':');
        let field = parts.next()?;
        let value = parts.next().unwrap_or_default();
        let value = value.strip_prefix(b" ").unwrap_or(value);
        let text = || String::from_utf8_lossy(value).into_owned();
        match field {
            b"data" => {
                self.data.extend_from_slice(value);
                self.data.push(b'\n');
            }
            b"event" => self.name = text(),
            b"id" if !value.contains(&0) => self.id = Some(text()),
            b"retry" => self.retry_ms = text().parse().ok().or(self.retry_ms),
            _ => {}
        }
        None
    }

    fn end_event(&mut self) -> Option<ParsedEvent> {
        let id = self.id.take();
        let name = mem::take(&mut self.name);
        if id.is_some() {
            self.last_event_id.clone_from(&id);
        }
        // Removes the last line feed. An event without data is not dispatched.
        self.data.pop()?;
        Some(ParsedEvent { id, name, data: mem::take(&mut self.data) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_line_ending_in_chunks_of_any_size() {
        let stream = "\u{feff}data: a\ndata\ndatabase: no\nid: 7\nevent: e\ndata:b\n\n\
                      : comment\nretry: 15\nevent: x\n\ndata: c\n\nid: 9\ndata: incomplete";
        let expected = [
            ParsedEvent { id: Some("7".into()), name: "e".into(), data: b"a\n\nb".into() },
            ParsedEvent { id: None, name: String::new(), data: b"c".into() },
        ];
        for ending in ["\r", "\n", "\r\n"] {
            let stream = stream.replace('\n', ending).into_bytes();
            for size in 1..=stream.len() {
                let mut parser = Parser::new(100);
                let events: Vec<_> =
                    stream.chunks(size).flat_map(|chunk| parser.push(chunk).unwrap()).collect();
                assert_eq!(events, expected, "{ending:?} in chunks of {size}");
                assert_eq!((parser.last_event_id(), parser.retry_ms()), (Some("7"), Some(15)));
            }
        }
    }

    #[test]
    fn rejects_oversized_lines_and_events() {
        assert!(Parser::new(100).push(&[b'x'; 101]).is_err());
        assert!(Parser::new(100).push(&b"data: x\n".repeat(51)).is_err());
    }
}
