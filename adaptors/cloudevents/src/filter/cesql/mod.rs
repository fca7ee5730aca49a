//! CloudEvents SQL (CESQL) 1.0, an expression language over an event's attributes.
//!
//! Evaluation uses the specification's fail-fast mode: it stops at the first error.

mod eval;
mod functions;
mod lexer;
mod like;
mod parser;
mod value;

pub use value::{EvalError, Failure, Value};

use parser::Node;

const EXPRESSION_BYTES_MAX: usize = 4096;

/// The attributes of the event that an expression is evaluated against.
pub trait Attributes {
    /// Returns an attribute by its lower-case name.
    fn attribute(&self, name: &str) -> Option<Value<'_>>;
}

/// A parsed CESQL expression.
///
/// ```
/// use framegate_cloudevents::{Attributes, Expression, Value};
///
/// struct Order;
///
/// impl Attributes for Order {
///     fn attribute(&self, name: &str) -> Option<Value<'_>> {
///         (name == "amount").then_some(Value::Int(250))
///     }
/// }
///
/// assert!(Expression::parse("amount > 100")?.passes(&Order));
/// # Ok::<(), framegate_cloudevents::ParseError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expression(Node);

/// A syntax error in an expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("at byte {at}: {reason}")]
pub struct ParseError {
    /// The byte offset of the error.
    pub at: usize,
    /// A description of the error.
    pub reason: String,
}

impl Expression {
    /// Parses an expression of at most 4,096 bytes.
    ///
    /// Keywords and names are case-insensitive. As in the published grammar, `AND`, `OR` and `XOR` have equal
    /// precedence and are right-associative.
    ///
    /// # Errors
    /// Fails on invalid syntax. Use [`Self::unknown_function`] to detect calls to undefined functions.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if text.len() > EXPRESSION_BYTES_MAX {
            let reason = format!("the expression is longer than {EXPRESSION_BYTES_MAX} bytes");
            return Err(ParseError { at: EXPRESSION_BYTES_MAX, reason });
        }
        parser::parse(text).map(Self)
    }

    /// Describes the first call whose name and argument count match no function.
    #[must_use]
    pub fn unknown_function(&self) -> Option<String> {
        self.0.unknown_function()
    }

    /// Evaluates the expression against an event.
    ///
    /// # Errors
    /// Returns the first error with the fallback value that the specification defines.
    pub fn evaluate<'a>(&'a self, event: &'a dyn Attributes) -> Result<Value<'a>, Failure<'a>> {
        eval::evaluate(&self.0, event)
    }

    /// Returns whether the expression evaluates to true without an error (section 1.2).
    pub fn passes(&self, event: &dyn Attributes) -> bool {
        matches!(eval::evaluate(&self.0, event), Ok(Value::Bool(true)))
    }
}

#[cfg(test)]
mod tests;
