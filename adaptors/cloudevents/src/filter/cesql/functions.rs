//! The built-in functions (spec section 3.5). A character is a Unicode scalar value.

use std::borrow::Cow;

use super::value::{EvalError, Failure, Type, Value};

/// Limits string results, so that nested `CONCAT` calls cannot exhaust memory.
const TEXT_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Length,
    Concat,
    ConcatWs,
    Lower,
    Upper,
    Trim,
    Left,
    Right,
    Substring,
    Abs,
    Int,
    Bool,
    Text,
}

/// Looks up a function by its upper-case name and number of arguments.
pub(super) fn find(name: &str, arguments: usize) -> Option<Function> {
    Some(match (name, arguments) {
        ("LENGTH", 1) => Function::Length,
        ("CONCAT", _) => Function::Concat,
        ("CONCAT_WS", 1..) => Function::ConcatWs,
        ("LOWER", 1) => Function::Lower,
        ("UPPER", 1) => Function::Upper,
        ("TRIM", 1) => Function::Trim,
        ("LEFT", 2) => Function::Left,
        ("RIGHT", 2) => Function::Right,
        ("SUBSTRING", 2 | 3) => Function::Substring,
        ("ABS", 1) => Function::Abs,
        ("INT", 1) => Function::Int,
        ("BOOL", 1) => Function::Bool,
        ("STRING", 1) => Function::Text,
        _ => return None,
    })
}

impl Function {
    pub(super) fn returns(self) -> Type {
        match self {
            Self::Length | Self::Abs | Self::Int => Type::Int,
            Self::Bool => Type::Bool,
            _ => Type::Text,
        }
    }

    /// Returns the type to which an argument is cast.
    pub(super) fn argument(self, index: usize) -> Type {
        match (self, index) {
            (Self::Abs | Self::Int, _) | (Self::Left | Self::Right | Self::Substring, 1..) => Type::Int,
            (Self::Bool, _) => Type::Bool,
            _ => Type::Text,
        }
    }

    /// Calls the function with arguments that have already been cast.
    pub(super) fn call<'a>(self, mut arguments: Vec<Value<'a>>) -> Result<Value<'a>, Failure<'a>> {
        let number = |index: usize| match arguments.get(index) {
            Some(Value::Int(number)) => Some(*number),
            _ => None,
        };
        let second = number(1);
        let third = number(2);
        let argument_count = arguments.len();
        if matches!(self, Self::Concat | Self::ConcatWs) {
            let strings = arguments.drain(..).map(Value::into_text).collect();
            return concat(strings, self == Self::ConcatWs);
        }
        let Some(first) = arguments.into_iter().next() else { return Ok(self.returns().zero()) };
        let text = match (self, first) {
            (Self::Abs, Value::Int(i32::MIN)) => {
                return Err(Failure { value: Value::Int(i32::MAX), error: EvalError::Math });
            }
            (Self::Abs, Value::Int(number)) => return Ok(Value::Int(number.abs())),
            // The argument has already been cast to the result type.
            (Self::Int | Self::Bool | Self::Text, value) => return Ok(value),
            (_, value) => value.into_text(),
        };
        match self {
            Self::Length => Ok(Value::Int(i32::try_from(text.chars().count()).unwrap_or(i32::MAX))),
            Self::Lower => bounded(text.to_lowercase()),
            Self::Upper => bounded(text.to_uppercase()),
            Self::Trim => Ok(Value::Text(slice_text(text, |text| text.trim()))),
            Self::Left => take_chars(text, second, |text, count| &text[..byte_offset(text, count)]),
            Self::Right => take_chars(text, second, |text, count| {
                let skipped = text.chars().count().saturating_sub(count);
                &text[byte_offset(text, skipped)..]
            }),
            _ => substring(text, second.unwrap_or(0), (argument_count > 2).then_some(third.unwrap_or(0))),
        }
    }
}

fn concat<'a>(strings: Vec<Cow<'a, str>>, separated: bool) -> Result<Value<'a>, Failure<'a>> {
    let (separator, parts) = match strings.split_first() {
        Some((separator, parts)) if separated => (separator.as_ref(), parts),
        _ => ("", strings.as_slice()),
    };
    let bytes: usize = parts.iter().map(|part| part.len() + separator.len()).sum();
    if bytes > TEXT_BYTES_MAX {
        return Err(Failure { value: Type::Text.zero(), error: EvalError::Function });
    }
    Ok(Value::Text(parts.join(separator).into()))
}

fn bounded<'a>(text: String) -> Result<Value<'a>, Failure<'a>> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Failure { value: Type::Text.zero(), error: EvalError::Function });
    }
    Ok(Value::Text(text.into()))
}

/// Implements `LEFT` and `RIGHT`. A negative count is an error whose value is the unchanged string.
fn take_chars<'a>(
    text: Cow<'a, str>,
    count: Option<i32>,
    cut: fn(&str, usize) -> &str,
) -> Result<Value<'a>, Failure<'a>> {
    match usize::try_from(count.unwrap_or(0)) {
        Ok(count) => Ok(Value::Text(slice_text(text, |text| cut(text, count)))),
        Err(_) => Err(Failure { value: Value::Text(text), error: EvalError::Function }),
    }
}

/// Returns up to `count` characters from `position`, where 1 is the first, -1 is the last and 0 is empty.
fn substring<'a>(text: Cow<'a, str>, position: i32, count: Option<i32>) -> Result<Value<'a>, Failure<'a>> {
    let failed = || Err(Failure { value: Type::Text.zero(), error: EvalError::Function });
    let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    let position = i64::from(position);
    if position > length || position < -length || count.is_some_and(|count| count < 0) {
        return failed();
    }
    if position == 0 {
        return Ok(Type::Text.zero());
    }
    let skipped = if position > 0 { position - 1 } else { length + position };
    let skipped = usize::try_from(skipped).unwrap_or(0);
    let count = count.and_then(|count| usize::try_from(count).ok());
    Ok(Value::Text(slice_text(text, |text| {
        let rest = &text[byte_offset(text, skipped)..];
        count.map_or(rest, |count| &rest[..byte_offset(rest, count)])
    })))
}

fn byte_offset(text: &str, character: usize) -> usize {
    text.char_indices().nth(character).map_or(text.len(), |(index, _)| index)
}

/// Takes a substring, without copying a borrowed string.
fn slice_text<'a>(text: Cow<'a, str>, part: impl Fn(&str) -> &str) -> Cow<'a, str> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(part(text)),
        Cow::Owned(text) => Cow::Owned(part(&text).to_owned()),
    }
}
