//! Subscription cursors and their string form.
//!
//! ```text
//! generation.shard:position[,shard:position...]      numbers in base 36, at most 13 digits
//! ```
//! The list allows for more shards without a format change. Only shard 0 is currently accepted.

use std::fmt;
use std::str::FromStr;

use framegate_storage::{Generation, Lsn};

use crate::types::error::BrokerError;

/// The length of `u64::MAX` in base 36.
const DIGITS_MAX: usize = 13;
const SHARD: &[u8] = b".0:";
/// The cursors of retained messages have position 0 and this generation, apart from the bits of their id.
const RETAINED_GENERATION: u64 = 0xa5a5_a500_0000_0000;
const RETAINED_ID_MASK: u64 = (1 << 40) - 1;

/// A log position after which a subscription can resume.
///
/// The string form is `generation.shard:position`, with numbers in base 36.
///
/// # Examples
///
/// ```
/// use framegate_broker::Cursor;
///
/// let cursor: Cursor = "a.0:10".parse()?;
/// assert_eq!(cursor.position.0, 36);
/// assert_eq!(cursor.to_string(), "a.0:10");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cursor {
    /// Identifies the store and the broker run that issued the cursor. Opaque.
    pub generation: Generation,
    /// Position in shard 0.
    pub position: Lsn,
}

impl Cursor {
    /// Returns the string form, for an encoder that writes one for each event.
    #[must_use]
    pub fn text(self) -> CursorText {
        let mut text = CursorText { bytes: [0; _], start: 2 * DIGITS_MAX + SHARD.len() };
        text.prepend_base36(self.position.0);
        SHARD.iter().rev().for_each(|byte| text.prepend(*byte));
        text.prepend_base36(self.generation.0);
        text
    }

    /// Returns the cursor of a retained message, which has no position in the log. Resuming from it starts again
    /// with the last value of each topic. `id` keeps the cursors distinct, because clients acknowledge by them.
    pub(crate) fn of_retained_message(id: u64) -> Self {
        Self { generation: Generation(RETAINED_GENERATION | (id & RETAINED_ID_MASK)), position: Lsn(0) }
    }

    pub(crate) fn is_of_retained_message(self) -> bool {
        self == Self::of_retained_message(self.generation.0)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text().as_str())
    }
}

/// The string form of a cursor, without an allocation. It needs no escapes in JSON.
#[derive(Debug, Clone, Copy)]
pub struct CursorText {
    /// The text is at the end.
    bytes: [u8; 2 * DIGITS_MAX + SHARD.len()],
    start: usize,
}

impl CursorText {
    /// Returns the text as ASCII bytes.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(self.as_bytes()).unwrap_or_default()
    }

    fn prepend(&mut self, byte: u8) {
        self.start -= 1;
        self.bytes[self.start] = byte;
    }

    fn prepend_base36(&mut self, mut value: u64) {
        const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
        // Each division waits for the previous one, so one step takes two digits.
        while value >= 36 {
            let pair = (value % (36 * 36)) as usize;
            value /= 36 * 36;
            self.prepend(DIGITS[pair % 36]);
            self.prepend(DIGITS[pair / 36]);
            if value == 0 {
                return;
            }
        }
        self.prepend(DIGITS[value as usize]);
    }
}

impl FromStr for Cursor {
    type Err = BrokerError;

    fn from_str(text: &str) -> Result<Self, BrokerError> {
        parse(text).map_err(|reason| BrokerError::Invalid {
            what: "cursor",
            value: text.chars().take(80).collect(),
            reason,
        })
    }
}

fn parse(text: &str) -> Result<Cursor, &'static str> {
    const MALFORMED: &str = "is not a cursor of this broker";
    let number = |digits: &str| {
        let is_valid = digits.len() <= DIGITS_MAX
            && digits.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
        u64::from_str_radix(digits, 36).ok().filter(|_| is_valid).ok_or(MALFORMED)
    };
    let (generation, list) = text.split_once('.').ok_or(MALFORMED)?;
    let generation = Generation(number(generation)?);
    let mut position = None;
    for part in list.split(',') {
        let (shard, at) = part.split_once(':').ok_or(MALFORMED)?;
        if number(shard)? != 0 {
            return Err("names a shard that this broker does not have");
        }
        if position.replace(Lsn(number(at)?)).is_some() {
            return Err("names a shard twice");
        }
    }
    Ok(Cursor { generation, position: position.ok_or(MALFORMED)? })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Option<(u64, u64)> {
        text.parse::<Cursor>().ok().map(|cursor| (cursor.generation.0, cursor.position.0))
    }

    #[test]
    fn string_form_uses_base_36() {
        let cursor = Cursor { generation: Generation(u64::MAX), position: Lsn(36) };
        assert_eq!(cursor.to_string(), "3w5e11264sgsf.0:10");
        assert_eq!(read("3w5e11264sgsf.0:10"), Some((u64::MAX, 36)));
        for (position, digits) in [(0, "0"), (35, "z"), (1295, "zz"), (1296, "100"), (46_656, "1000")] {
            assert_eq!(
                Cursor { position: Lsn(position), ..cursor }.to_string(),
                format!("3w5e11264sgsf.0:{digits}")
            );
        }
        assert_eq!(read("a.0:0"), Some((10, 0)));
    }

    #[test]
    fn malformed_cursors_and_unknown_shards_are_rejected() {
        for text in [
            "",
            ".",
            "a",
            "a.",
            "a.0",
            "a.0:",
            "a.:1",
            ".0:1",
            "a.0:1,",
            "a.0:1,1:2",
            "a.1:2",
            "a.0:1,0:1",
            "a.0:+1",
            "A.0:1",
            "a.0:-1",
            "a.0: 1",
            "a.0:1 ",
            "a.0:1.0:1",
            "3w5e11264sgsg.0:1",
            "a.0:00000000000001",
            "ä.0:1",
            "a.0:1:2",
        ] {
            assert_eq!(read(text), None, "{text:?}");
        }
        let refused = "a.0:1,1:2".parse::<Cursor>().unwrap_err().to_string();
        assert_eq!(refused, "cursor 'a.0:1,1:2' names a shard that this broker does not have");
    }

    proptest! {
        #[test]
        fn cursor_round_trips(generation: u64, position: u64) {
            let cursor = Cursor { generation: Generation(generation), position: Lsn(position) };
            prop_assert_eq!(cursor.to_string().parse::<Cursor>().unwrap(), cursor);
        }
    }

    #[test]
    fn parsing_never_panics_and_accepted_input_round_trips() {
        // The last alternative parses unless a number is too large.
        let texts = "[0-9a-zA-Z.:,+ -]{0,30}|\\PC{0,30}|[0-9a-z]{1,14}\\.0:[0-9a-z]{1,14}";
        let accepted = Cell::new(0);
        proptest!(ProptestConfig::with_cases(512), |(text in texts)| {
            if let Ok(cursor) = text.parse::<Cursor>() {
                prop_assert_eq!(cursor.to_string().parse::<Cursor>().unwrap(), cursor);
                accepted.set(accepted.get() + 1);
            }
        });
        assert!(accepted.get() > 0);
    }
}
