//! CESQL values, errors and casts (sections 3.1, 3.3 and 3.7).

use std::borrow::Cow;

/// The value of an attribute or an expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<'a> {
    /// A Boolean.
    Bool(bool),
    /// A 32-bit signed integer.
    Int(i32),
    /// A string. URIs and timestamps are also strings.
    Text(Cow<'a, str>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Bool,
    Int,
    Text,
}

/// An evaluation error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// Division by zero or integer overflow.
    #[error("the result of an operation is not a 32-bit integer")]
    Math,
    /// A value cannot be cast to the required type.
    #[error("a value cannot be cast")]
    Cast,
    /// The event lacks the attribute.
    #[error("an attribute is missing")]
    MissingAttribute,
    /// There is no such function with that number of arguments.
    #[error("a function does not exist")]
    MissingFunction,
    /// A function argument is out of range.
    #[error("a function was called with arguments out of its range")]
    Function,
}

/// A failed evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure<'a> {
    /// The fallback value that the specification defines for the failed operation.
    pub value: Value<'a>,
    /// The cause of the failure.
    pub error: EvalError,
}

impl<'a> Value<'a> {
    pub(super) fn kind(&self) -> Type {
        match self {
            Self::Bool(_) => Type::Bool,
            Self::Int(_) => Type::Int,
            Self::Text(_) => Type::Text,
        }
    }

    pub(super) fn cast(self, to: Type) -> Result<Self, EvalError> {
        Ok(match to {
            Type::Bool => Self::Bool(self.into_bool()?),
            Type::Int => Self::Int(self.into_int()?),
            Type::Text => Self::Text(self.into_text()),
        })
    }

    pub(super) fn into_bool(self) -> Result<bool, EvalError> {
        match self {
            Self::Bool(value) => Ok(value),
            Self::Int(value) => Ok(value != 0),
            Self::Text(text) if text.eq_ignore_ascii_case("true") => Ok(true),
            Self::Text(text) if text.eq_ignore_ascii_case("false") => Ok(false),
            Self::Text(_) => Err(EvalError::Cast),
        }
    }

    pub(super) fn into_int(self) -> Result<i32, EvalError> {
        match self {
            Self::Bool(value) => Ok(i32::from(value)),
            Self::Int(value) => Ok(value),
            Self::Text(text) => text.parse().map_err(|_| EvalError::Cast),
        }
    }

    pub(crate) fn into_text(self) -> Cow<'a, str> {
        match self {
            Self::Bool(value) => Cow::Borrowed(if value { "true" } else { "false" }),
            Self::Int(value) => Cow::Owned(value.to_string()),
            Self::Text(text) => text,
        }
    }
}

impl Type {
    /// Returns the value of a failed operation of this type.
    pub(super) fn zero<'a>(self) -> Value<'a> {
        match self {
            Self::Bool => Value::Bool(false),
            Self::Int => Value::Int(0),
            Self::Text => Value::Text(Cow::Borrowed("")),
        }
    }
}
