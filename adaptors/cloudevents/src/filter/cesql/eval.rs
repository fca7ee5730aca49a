//! Expression evaluation (CESQL sections 3.4 and 3.7).
//!
//! A failed operation still has a value: the zero of its type, unless the specification defines another.

use super::Attributes;
use super::parser::{Compare, Logic, Math, Node};
use super::value::{EvalError, Failure, Type, Value};

type Outcome<'a> = Result<Value<'a>, Failure<'a>>;

pub(super) fn evaluate<'a>(node: &'a Node, event: &'a dyn Attributes) -> Outcome<'a> {
    match node {
        Node::Literal(value) => Ok(value.clone()),
        Node::Attribute(name) => {
            event.attribute(name).ok_or_else(|| failure(Type::Bool, EvalError::MissingAttribute))
        }
        Node::Exists(name) => Ok(Value::Bool(event.attribute(name).is_some())),
        Node::Not(operand) => not(operand, event),
        Node::Minus(operand) => {
            let value = operand_as_int(operand, event)?;
            value.checked_neg().map(Value::Int).ok_or_else(|| failure(Type::Int, EvalError::Math))
        }
        Node::Like(operand, pattern) => {
            let text = evaluate(operand, event).map_err(|f| failure(Type::Bool, f.error))?.into_text();
            Ok(Value::Bool(pattern.matches(&text)))
        }
        Node::In(operand, set) => is_in(operand, set, event),
        Node::Math(operator, left, right) => {
            let left = operand_as_int(left, event)?;
            let right = operand_as_int(right, event)?;
            math(*operator, left, right).map(Value::Int).ok_or_else(|| failure(Type::Int, EvalError::Math))
        }
        Node::Compare(operator, left, right) => {
            compare(*operator, left, right, event).map(Value::Bool).map_err(|e| failure(Type::Bool, e))
        }
        Node::Logic(leading, last) => {
            logic(leading, last, event).map(Value::Bool).map_err(|e| failure(Type::Bool, e))
        }
        Node::Call(function, arguments) => {
            let fail = |error| failure(function.returns(), error);
            let mut values = Vec::with_capacity(arguments.len());
            for (index, argument) in arguments.iter().enumerate() {
                let value = evaluate(argument, event).map_err(|f| fail(f.error))?;
                values.push(value.cast(function.argument(index)).map_err(fail)?);
            }
            function.call(values)
        }
        Node::Unknown(..) => Err(failure(Type::Bool, EvalError::MissingFunction)),
    }
}

fn failure<'a>(kind: Type, error: EvalError) -> Failure<'a> {
    Failure { value: kind.zero(), error }
}

fn operand_as_int<'a>(node: &'a Node, event: &'a dyn Attributes) -> Result<i32, Failure<'a>> {
    let value = evaluate(node, event).map_err(|f| failure(Type::Int, f.error))?;
    value.into_int().map_err(|error| failure(Type::Int, error))
}

/// Evaluates `NOT`. A non-Boolean operand counts as false, so the result is true with a cast error. The
/// conformance tests require this for integers too, although they can be cast to Boolean elsewhere.
fn not<'a>(operand: &'a Node, event: &'a dyn Attributes) -> Outcome<'a> {
    match evaluate(operand, event) {
        Err(failed) => Err(failure(Type::Bool, failed.error)),
        Ok(Value::Int(_)) => Err(Failure { value: Value::Bool(true), error: EvalError::Cast }),
        Ok(value) => match value.into_bool() {
            Ok(value) => Ok(Value::Bool(!value)),
            Err(error) => Err(Failure { value: Value::Bool(true), error }),
        },
    }
}

/// Evaluates `IN`, casting each element to the type of the left operand.
fn is_in<'a>(operand: &'a Node, set: &'a [Node], event: &'a dyn Attributes) -> Outcome<'a> {
    let fail = |error| failure(Type::Bool, error);
    let needle = evaluate(operand, event).map_err(|f| fail(f.error))?;
    for element in set {
        let element = evaluate(element, event).map_err(|f| fail(f.error))?;
        if element.cast(needle.kind()).map_err(fail)? == needle {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn math(operator: Math, left: i32, right: i32) -> Option<i32> {
    match operator {
        Math::Add => left.checked_add(right),
        Math::Subtract => left.checked_sub(right),
        Math::Multiply => left.checked_mul(right),
        Math::Divide => left.checked_div(right),
        Math::Remainder => left.checked_rem(right),
    }
}

fn compare<'a>(
    operator: Compare,
    left: &'a Node,
    right: &'a Node,
    event: &'a dyn Attributes,
) -> Result<bool, EvalError> {
    let left = evaluate(left, event).map_err(|f| f.error)?;
    let right = evaluate(right, event).map_err(|f| f.error)?;
    if let Compare::Equal | Compare::NotEqual = operator {
        // The right operand determines the type of the comparison.
        let left = left.cast(right.kind())?;
        return Ok((left == right) == (operator == Compare::Equal));
    }
    let order = left.into_int()?.cmp(&right.into_int()?);
    Ok(match operator {
        Compare::Less => order.is_lt(),
        Compare::LessOrEqual => order.is_le(),
        Compare::Greater => order.is_gt(),
        _ => order.is_ge(),
    })
}

/// Evaluates `first op (second op (...))` iteratively. Each XOR with a true operand negates the remainder.
fn logic<'a>(
    leading: &'a [(Node, Logic)],
    last: &'a Node,
    event: &'a dyn Attributes,
) -> Result<bool, EvalError> {
    let value = |node| evaluate(node, event).map_err(|f| f.error)?.into_bool();
    let mut negated = false;
    for (operand, operator) in leading {
        match (operator, value(operand)?) {
            (Logic::And, false) => return Ok(negated),
            (Logic::Or, true) => return Ok(!negated),
            (Logic::Xor, operand) => negated ^= operand,
            (Logic::And, true) | (Logic::Or, false) => {}
        }
    }
    Ok(value(last)? ^ negated)
}
