//! Typed access to request fields. The error messages match bunqueue's, because clients get no error codes.

use std::borrow::Cow;

use framegate_broker::limits::{JOB_BATCH_MAX, JOB_TEXT_BYTES_MAX};
use framegate_broker::{BrokerError, JobError};

use super::numbers::numeric;
use crate::codec::{Item, List, Map, Raw, to_json_lossy};
use crate::limits::{FIELDS_MAX, SAFE_INTEGER_MAX};

/// The most elements that are preallocated for a list.
pub(crate) const PREALLOCATED_ITEMS_MAX: usize = 1024;

/// The `error` message of a failed command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CommandError(pub(crate) Cow<'static, str>);

impl From<&'static str> for CommandError {
    fn from(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }
}

impl From<BrokerError> for CommandError {
    fn from(error: BrokerError) -> Self {
        error.to_string().into()
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text))
    }
}

/// The fields of a map. `undefined` counts as missing, and so does nil unless a method says otherwise.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fields<'a> {
    entries: Vec<(&'a str, Raw<'a>)>,
    /// The number of entries in the original map, including those that `new` skipped.
    count: usize,
    /// The `name_bit` of every entry. Most lookups are for absent options, and this rules them out.
    names: u64,
}

#[inline]
fn name_bit(name: &str) -> u64 {
    let first = name.bytes().next().unwrap_or_default();
    1 << ((name.len() + 5 * usize::from(first)) % 64)
}

/// Inclusive bounds of a finite number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Range {
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
    pub(crate) is_integer: bool,
}

impl Range {
    pub(crate) const ANY: Self = Self { min: None, max: None, is_integer: false };
    pub(crate) const NON_NEGATIVE: Self = Self { min: Some(0), ..Self::ANY };

    /// Accepts any number from zero to `max`.
    pub(crate) const fn up_to(max: i64) -> Self {
        Self { max: Some(max), ..Self::NON_NEGATIVE }
    }

    /// Accepts integers only.
    pub(crate) const fn integers(min: i64, max: i64) -> Self {
        Self { min: Some(min), max: Some(max), is_integer: true }
    }

    /// Returns the number in `item` if it is within the bounds. A string is not a number here.
    pub(crate) fn check(self, item: Item<'_>, label: &str) -> Result<f64, CommandError> {
        let number = numeric(item).filter(|_| !matches!(item, Item::Text(_)));
        let expected = match (number, self.min, self.max) {
            (None, ..) => "a number".to_owned(),
            (Some(number), ..) if !number.is_finite() => "a finite number".to_owned(),
            (Some(number), ..) if self.is_integer && number.fract() != 0.0 => "an integer".to_owned(),
            (Some(number), Some(min), _) if number < min as f64 => format!("at least {min}"),
            (Some(number), _, Some(max)) if number > max as f64 => format!("at most {max}"),
            (Some(number), ..) => return Ok(number),
        };
        Err(format!("{label} must be {expected}").into())
    }
}

impl<'a> Fields<'a> {
    pub(crate) fn new(map: Map<'a>) -> Self {
        let mut fields = Self::default();
        fields.replace(map);
        fields
    }

    /// Like `new`, but reuses the memory of the previous map.
    pub(crate) fn replace(&mut self, map: Map<'a>) {
        self.entries.clear();
        self.count = map.count();
        self.names = 0;
        self.entries.reserve(self.count.min(64));
        // If the map has too many fields, keep the first and last ones, because clients put `cmd` and `reqId`
        // there.
        let skipped = FIELDS_MAX / 2..self.count.saturating_sub(FIELDS_MAX / 2);
        for (_, (key, value)) in map.enumerate().filter(|(index, _)| !skipped.contains(index)) {
            if let Item::Text(name) = key.item()
                && !value.is_undefined()
            {
                self.push(name, value);
            }
        }
    }

    fn push(&mut self, name: &'a str, value: Raw<'a>) {
        self.names |= name_bit(name);
        self.entries.push((name, value));
    }

    /// Refuses a map with more fields than `new` indexes.
    pub(crate) fn check_count(&self) -> Result<(), CommandError> {
        check_size("object", self.count, "fields", FIELDS_MAX)
    }

    /// Combines `new` and `check_count`.
    pub(crate) fn checked(map: Map<'a>) -> Result<Self, CommandError> {
        check_size("object", map.count(), "fields", FIELDS_MAX).map(|()| Self::new(map))
    }

    /// All fields, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'a str, Raw<'a>)> + '_ {
        self.entries.iter().copied()
    }

    /// Copies fields from another map. Each pair holds the new name and the source name.
    pub(crate) fn copy_from(&mut self, from: &Self, names: &[(&'static str, &str)]) {
        let copied = names.iter().filter_map(|(target, name)| Some((*target, from.raw(name)?)));
        copied.for_each(|(name, value)| self.push(name, value));
    }

    /// Returns the encoded value, even if it is nil. The last duplicate wins.
    #[inline]
    pub(crate) fn raw(&self, name: &str) -> Option<Raw<'a>> {
        if self.names & name_bit(name) == 0 { None } else { self.find(name) }
    }

    #[inline(never)]
    fn find(&self, name: &str) -> Option<Raw<'a>> {
        self.entries.iter().rev().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// Returns the decoded value.
    #[inline]
    pub(crate) fn item(&self, name: &str) -> Option<Item<'a>> {
        self.raw(name).map(Raw::item).filter(|item| *item != Item::Nil)
    }

    /// Returns the value if it is a string.
    pub(crate) fn text(&self, name: &str) -> Option<&'a str> {
        match self.item(name) {
            Some(Item::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// Reads a required, non-empty string.
    pub(crate) fn required_text(&self, name: &str) -> Result<&'a str, CommandError> {
        match self.item(name) {
            Some(Item::Text(text)) if !text.is_empty() => Ok(text),
            Some(Item::Text(_)) | None => Err(format!("{name} is required").into()),
            Some(_) => Err(format!("{name} must be a string").into()),
        }
    }

    /// Reads an id or a key. Integers are converted to strings. Zero and the empty string count as missing.
    pub(crate) fn key(&self, name: &str) -> Result<Option<Cow<'a, str>>, CommandError> {
        match self.item(name) {
            None | Some(Item::Text("") | Item::Int(0)) => Ok(None),
            Some(Item::Text(text)) => Ok(Some(Cow::Borrowed(text))),
            Some(Item::Int(number)) => Ok(Some(number.to_string().into())),
            // JavaScript clients encode large integers, such as timestamps, as floats.
            Some(Item::Float(number)) if number.fract() == 0.0 && number.abs() <= SAFE_INTEGER_MAX as f64 => {
                Ok(Some((number as i64).to_string().into()))
            }
            Some(_) => Err(format!("{name} must be a string").into()),
        }
    }

    /// Reads a required id or key.
    pub(crate) fn required_key(&self, name: &str) -> Result<Cow<'a, str>, CommandError> {
        self.key(name)?.ok_or_else(|| format!("{name} is required").into())
    }

    /// Reads a human-readable message. A value that is not a string is converted to JSON.
    pub(crate) fn message(&self, name: &str) -> Result<Option<Cow<'a, str>>, CommandError> {
        let Some(raw) = self.raw(name) else { return Ok(None) };
        match raw.item() {
            Item::Nil => Ok(None),
            Item::Text(text) => Ok(Some(Cow::Borrowed(text))),
            _ => match to_json_lossy(raw, JOB_TEXT_BYTES_MAX) {
                Some(text) => Ok(Some(text.into())),
                None => {
                    Err(format!("{name} too large: maximum is {JOB_TEXT_BYTES_MAX} bytes of JSON").into())
                }
            },
        }
    }

    /// Reads a required list.
    pub(crate) fn required_list(&self, name: &str) -> Result<List<'a>, CommandError> {
        match self.item(name) {
            Some(Item::List(list)) if list.count() > JOB_BATCH_MAX => {
                Err(format!("{name} too large: {} items, maximum is {JOB_BATCH_MAX}", list.count()).into())
            }
            Some(Item::List(list)) => Ok(list),
            Some(_) => Err(format!("{name} must be an array").into()),
            None => Err(format!("{name} is required").into()),
        }
    }

    /// Reads an optional list.
    pub(crate) fn list(&self, name: &str) -> Result<Option<List<'a>>, CommandError> {
        if self.item(name).is_none() { Ok(None) } else { self.required_list(name).map(Some) }
    }

    /// Reads an optional list of strings.
    pub(crate) fn texts(&self, name: &str) -> Result<Option<Vec<&'a str>>, CommandError> {
        let Some(list) = self.list(name)? else { return Ok(None) };
        let mut texts = Vec::with_capacity(list.count().min(PREALLOCATED_ITEMS_MAX));
        for raw in list {
            match raw.item() {
                Item::Text(text) => texts.push(text),
                _ => return Err(format!("{name} must be an array of strings").into()),
            }
        }
        Ok(Some(texts))
    }

    /// Reads an optional nested map.
    pub(crate) fn map(&self, name: &str) -> Result<Option<Fields<'a>>, CommandError> {
        match self.item(name) {
            Some(Item::Map(map)) => Self::checked(map).map(Some),
            Some(_) => Err(format!("{name} must be an object").into()),
            None => Ok(None),
        }
    }

    /// Applies JavaScript's truthiness rules.
    #[inline]
    pub(crate) fn is_truthy(&self, name: &str) -> bool {
        match self.item(name) {
            None | Some(Item::Undefined | Item::Nil | Item::Bool(false) | Item::Int(0) | Item::Text("")) => {
                false
            }
            Some(Item::Float(number) | Item::BigInt(number)) => number != 0.0 && !number.is_nan(),
            Some(_) => true,
        }
    }

    /// Reads an optional number within `range`, rounded up to an integer.
    pub(crate) fn number(&self, name: &str, range: Range) -> Result<Option<i64>, CommandError> {
        self.item(name).map(|item| range.check(item, name).map(|number| number.ceil() as i64)).transpose()
    }

    /// Reads an optional number or numeric string within `range`. Error messages call the field `label`.
    #[inline]
    pub(crate) fn numeric_in(
        &self,
        name: &str,
        label: &str,
        range: Range,
    ) -> Result<Option<f64>, CommandError> {
        self.item(name).map(|item| range.check(numeric(item).map_or(item, Item::Float), label)).transpose()
    }

    /// Reads a number or numeric string without validation. NaN and other types yield `None`.
    #[inline]
    pub(crate) fn numeric(&self, name: &str) -> Option<f64> {
        numeric(self.item(name)?).filter(|number| !number.is_nan())
    }

    /// Like `numeric`, but truncates the number and clamps it to the safe integer range.
    pub(crate) fn lenient_int(&self, name: &str) -> Option<i64> {
        self.numeric(name).map(|number| (number as i64).clamp(-SAFE_INTEGER_MAX, SAFE_INTEGER_MAX))
    }

    /// Reads how many jobs a command may affect. A value that is not numeric counts as 0, so that a mistake
    /// does not select every job.
    pub(crate) fn job_count(&self, name: &str) -> Option<u32> {
        self.item(name).map(|_| self.numeric(name).map_or(0, |count| count as u32))
    }

    /// Reads an optional integer from 1 to 2^53 - 1.
    pub(crate) fn positive(&self, name: &str, label: &str) -> Result<Option<i64>, CommandError> {
        let Some(item) = self.item(name) else { return Ok(None) };
        let number = match item {
            Item::Int(number) => number,
            Item::Float(number) if number.fract() == 0.0 && number.abs() <= SAFE_INTEGER_MAX as f64 => {
                number as i64
            }
            _ => 0,
        };
        if number < 1 {
            return Err(format!("{label} must be a positive safe integer").into());
        }
        Ok(Some(number))
    }
}

/// Refuses an oversize value before it is parsed or copied, with the error that the broker would return.
pub(crate) fn check_size(
    what: &'static str,
    size: usize,
    unit: &'static str,
    max: usize,
) -> Result<(), CommandError> {
    if size > max { Err(JobError::TooLarge { what, size, unit, max }.to_string().into()) } else { Ok(()) }
}

/// Returns the string's length as JavaScript counts it.
pub(crate) fn utf16_len(text: &str) -> usize {
    text.encode_utf16().count()
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::{MapWriter, Raw, put_number, put_text};

    fn encode(number: f64) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        let mut map = MapWriter::begin(&mut buffer);
        put_number(map.name("n"), number);
        put_text(map.name("t"), "5");
        map.end();
        buffer.to_vec()
    }

    fn fields(bytes: &[u8]) -> Fields<'_> {
        match Raw::parse(bytes).unwrap().item() {
            Item::Map(map) => Fields::new(map),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn invalid_numbers_get_bunqueue_error_messages() {
        let parse = |number: f64| {
            fields(&encode(number)).number("n", Range::integers(-5, 10)).map_err(|e| e.to_string())
        };
        assert_eq!(parse(10.0), Ok(Some(10)));
        assert_eq!(parse(-5.0), Ok(Some(-5)));
        assert_eq!(parse(11.0), Err("n must be at most 10".to_owned()));
        assert_eq!(parse(-6.0), Err("n must be at least -5".to_owned()));
        assert_eq!(parse(1.5), Err("n must be an integer".to_owned()));
        assert_eq!(parse(f64::NAN), Err("n must be a finite number".to_owned()));
        let bytes = encode(0.0);
        let text = fields(&bytes).number("t", Range::up_to(10)).map_err(|e| e.to_string());
        assert_eq!(text, Err("t must be a number".to_owned()));
        assert_eq!(fields(&bytes).number("absent", Range::up_to(10)), Ok(None));
        // An integer may be encoded as a float.
        let float = b"\x81\xA1n\xCB\x40\x24\0\0\0\0\0\0";
        assert_eq!(fields(float).number("n", Range::integers(0, 10)), Ok(Some(10)));
    }
}
