//! Reads the fields of a described list in order, and checks their types.

use super::value::{Item, Items, Value};
use crate::v1::error::{self, Error};

/// The unread fields of a list. A list may omit its last fields, which then read as null.
#[derive(Debug, Clone, Copy)]
pub(in crate::v1) struct Fields<'a> {
    /// The name of the list's type, for errors.
    owner: &'static str,
    items: Items<'a>,
}

impl<'a> Fields<'a> {
    pub(in crate::v1) fn new(owner: &'static str, value: Value<'a>) -> Result<Self, Error> {
        match value {
            Value::List(items) => Ok(Self { owner, items }),
            _ => Err(Error::new(error::DECODE_ERROR, format!("{owner} must be a list"))),
        }
    }

    /// Returns the next field, whatever its type.
    pub(in crate::v1) fn any(&mut self) -> Item<'a> {
        self.items.next().unwrap_or_default()
    }

    pub(in crate::v1) fn skip(&mut self, count: usize) -> &mut Self {
        for _ in 0..count {
            self.items.next();
        }
        self
    }

    /// Reads a boolean whose default is false.
    pub(in crate::v1) fn flag(&mut self, name: &str) -> Result<bool, Error> {
        let read = |value| if let Value::Bool(flag) = value { Some(flag) } else { None };
        Ok(self.typed(name, "a boolean", read)?.unwrap_or(false))
    }

    pub(in crate::v1) fn number<T: TryFrom<u64>>(&mut self, name: &str) -> Result<Option<T>, Error> {
        self.typed(name, "an unsigned integer in its range", |value| match value {
            Value::Unsigned(number) => T::try_from(number).ok(),
            _ => None,
        })
    }

    pub(in crate::v1) fn required_number<T: TryFrom<u64>>(&mut self, name: &str) -> Result<T, Error> {
        self.number(name)?.ok_or_else(|| self.missing(name))
    }

    /// Reads a string or a symbol.
    pub(in crate::v1) fn text(&mut self, name: &str) -> Result<Option<&'a str>, Error> {
        self.typed(name, "a string", Value::text)
    }

    pub(in crate::v1) fn required_text(&mut self, name: &str) -> Result<&'a str, Error> {
        self.text(name)?.ok_or_else(|| self.missing(name))
    }

    pub(in crate::v1) fn binary(&mut self, name: &str) -> Result<Option<&'a [u8]>, Error> {
        self.typed(name, "binary", |value| if let Value::Binary(bytes) = value { Some(bytes) } else { None })
    }

    fn typed<T>(
        &mut self,
        name: &str,
        expected: &str,
        read: impl FnOnce(Value<'a>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let value = self.any().value;
        if value == Value::Null {
            return Ok(None);
        }
        let invalid =
            || Error::new(error::INVALID_FIELD, format!("{name} of {} must be {expected}", self.owner));
        read(value).map(Some).ok_or_else(invalid)
    }

    fn missing(&self, name: &str) -> Error {
        Error::new(error::INVALID_FIELD, format!("{} has no {name}", self.owner))
    }
}
