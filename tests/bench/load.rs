//! Generates numbered message bodies and verifies that they arrive once, intact and in order.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

static BODY_BYTES: AtomicUsize = AtomicUsize::new(256);
/// The prefix of every body. It occurs nowhere else in a server's output.
pub(crate) const MARKER: &[u8] = b"EVT";

pub(crate) type Body = Vec<u8>;

/// Returns the size of an ordinary message body.
pub(crate) fn body_bytes() -> usize {
    BODY_BYTES.load(Ordering::Relaxed)
}

/// Applies `--body-bytes` or a workload's own size, before its clients start.
pub(crate) fn set_body_bytes(bytes: usize) {
    BODY_BYTES.store(bytes, Ordering::Relaxed);
}

/// Returns the marker, a ten-digit number and padding. The result needs no escaping in JSON.
pub(crate) fn body(number: u64) -> Body {
    let mut body = vec![b'x'; body_bytes()];
    let head = format!("EVT{number:010}");
    body[..head.len()].copy_from_slice(head.as_bytes());
    body
}

/// Generates all bodies up front, so that their cost is not measured.
pub(crate) fn bodies(count: u64) -> Arc<Vec<Body>> {
    Arc::new((0..count).map(body).collect())
}

/// What follows the number in a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filler {
    /// One repeated letter.
    Padding,
    /// Words and numbers, which compress about as well as ordinary data.
    Words,
    /// Members with nested objects. The body starts and ends within a string of the enclosing object.
    NestedJson,
}

impl Filler {
    /// Like [`bodies`], with `len` bytes each.
    pub(crate) fn bodies(self, count: u64, len: usize) -> Arc<Vec<Body>> {
        const WORDS: [&str; 7] = ["order", "customer", "price", "shipped", "warehouse", "invoice", "teapot"];
        let body = |number: u64| {
            let mut text = format!("EVT{number:010}");
            let mut values = (number..).map(|index| (index * 2_654_435_761 % 100_003) as usize);
            let mut fill = |text: &mut String, item: fn(&str, usize) -> String| {
                // The margin fits the last item and the end.
                while let Some(value) = values.next().filter(|_| text.len() + 128 < len) {
                    text.push_str(&item(WORDS[value % WORDS.len()], value));
                }
            };
            match self {
                Self::Padding => {}
                Self::Words => fill(&mut text, |word, value| format!(" {word} {value}")),
                Self::NestedJson => {
                    text.push_str(r#"","items":["#);
                    fill(&mut text, |word, value| {
                        format!(
                            r#"{{"id":{value},"tags":["{word}"],"stock":{{"price":{value}.5,"open":true}}}},"#
                        )
                    });
                    text.push_str(r#"null],"end":""#);
                }
            }
            let mut body = text.into_bytes();
            body.resize(len, b'x');
            body
        };
        Arc::new((0..count).map(body).collect())
    }
}

/// Verifies the bodies in an arbitrarily fragmented byte stream, without copying it.
#[derive(Debug)]
pub(crate) struct BodyVerifier {
    bodies: Arc<Vec<Body>>,
    /// Number of the next expected body.
    pub(crate) next: u64,
    /// Bytes of that body matched so far.
    matched: usize,
}

impl BodyVerifier {
    pub(crate) fn new(bodies: Arc<Vec<Body>>) -> Self {
        Self { bodies, next: 0, matched: 0 }
    }

    /// Returns whether all bodies have arrived.
    pub(crate) fn done(&self) -> bool {
        self.next == self.bodies.len() as u64
    }

    /// Scans `bytes` and calls `on_body` with the number of each completed body.
    ///
    /// # Errors
    /// A body is missing, duplicated, corrupt or out of order.
    pub(crate) fn feed(&mut self, bytes: &[u8], mut on_body: impl FnMut(u64)) -> io::Result<()> {
        let mut rest = bytes;
        while !rest.is_empty() {
            if self.matched == 0 {
                let Some(offset) = rest.iter().position(|b| *b == MARKER[0]) else { return Ok(()) };
                rest = &rest[offset..];
            }
            if self.matched < MARKER.len() {
                if rest[0] != MARKER[self.matched] {
                    // The marker did not match, but this byte may start another one.
                    self.matched = 0;
                    if rest[0] != MARKER[0] {
                        rest = &rest[1..];
                    }
                    continue;
                }
                self.matched += 1;
                rest = &rest[1..];
                continue;
            }
            let expected = self.bodies.get(self.next as usize).map(|body| &body[self.matched..]);
            let missing = expected.map_or(0, <[u8]>::len);
            let len = rest.len().min(missing);
            if expected.is_none_or(|expected| expected[..len] != rest[..len]) {
                return Err(io::Error::other(format!(
                    "message {} is missing, duplicated, corrupt or out of order",
                    self.next
                )));
            }
            self.matched += len;
            rest = &rest[len..];
            if len == missing {
                on_body(self.next);
                self.next += 1;
                self.matched = 0;
            }
        }
        Ok(())
    }
}
