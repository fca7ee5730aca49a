//! Reads the field `arguments`, and parses the arguments of exchanges and bindings.
//!
//! - `alternateExchange` receives the messages that match no binding.
//! - `hashHeader` or `hashProperty` names what a consistent-hash exchange hashes instead of the routing key.
//! - `delayedType` is the type by which a delayed exchange routes a message after its `delay`. With other
//!   exchanges, a delayed message waits in its queue, but reaches topic subscribers at once.

use framegate_broker::{Arguments, HeaderValue, Name};

use crate::errors::Failure;
use crate::headers;
use crate::json;

/// The MessageX name, the AMQP name and an alias of each exchange argument.
const EXCHANGE_ARGUMENTS: [[&str; 3]; 4] = [
    ["alternateExchange", ALTERNATE, "x-alternate-exchange"],
    ["delayedType", "x-delayed-type", "x-delayed-type"],
    ["hashHeader", "hash-header", "x-hash-header"],
    ["hashProperty", "hash-property", "x-hash-property"],
];
const ALTERNATE: &str = "alternate-exchange";

/// The MessageX and broker names of the properties that can be hashed.
const HASH_PROPERTIES: [(&str, &str); 2] = [("messageId", "message_id"), ("correlationId", "correlation_id")];

/// Returns the alternate exchange and the type-specific arguments.
///
/// # Errors
/// `VALIDATION_ERROR` naming the argument.
pub(super) fn exchange_arguments(object: Option<&str>) -> Result<(Option<Name>, Arguments), Failure> {
    let mut alternate = None;
    let mut type_arguments = Arguments::new();
    for_each_argument(object, &EXCHANGE_ARGUMENTS, |index, name, raw| {
        let argument = EXCHANGE_ARGUMENTS[index][1];
        let value = text(name, raw)?;
        if argument == ALTERNATE {
            alternate = Some(value);
        } else {
            let property = HASH_PROPERTIES
                .iter()
                .find(|(native, _)| value == *native)
                .map(|(_, broker_name)| (*broker_name).to_owned());
            let value = HeaderValue::Text(property.unwrap_or_else(|| value.to_string()).into());
            type_arguments.push((Name::from_static(argument), value));
        }
        Ok(())
    })?;
    Ok((alternate, type_arguments))
}

/// Translates the AMQP name of an exchange argument to MessageX.
pub(super) fn exchange_argument_name(argument: &str) -> &str {
    EXCHANGE_ARGUMENTS.iter().find(|[_, amqp, _]| *amqp == argument).map_or(argument, |[native, ..]| native)
}

/// Reads the arguments of a binding, typed as headers are.
///
/// # Errors
/// `VALIDATION_ERROR` for a name that is too long.
pub(super) fn binding_arguments(object: Option<&str>) -> Result<Arguments, Failure> {
    let mut arguments = Arguments::new();
    for_each_member(object, |name, raw| {
        let value: HeaderValue<'_> = headers::value(raw);
        arguments.push((Name::new(name)?, value.into_owned()));
        Ok(())
    })?;
    Ok(arguments)
}

/// Calls `visit` with the index in `known`, the name and the raw value of each argument. `known` has the spellings of
/// each argument, starting with that of MessageX.
///
/// # Errors
/// `VALIDATION_ERROR` for an unknown or repeated argument, or the first error of `visit`.
pub(super) fn for_each_argument<const N: usize>(
    object: Option<&str>,
    known: &[[&str; N]],
    mut visit: impl FnMut(usize, &str, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut seen = Vec::new();
    for_each_member(object, |name, raw| {
        let Some(index) = known.iter().position(|spellings| spellings.contains(&name)) else {
            let column = usize::from(name.contains('-'));
            return Err(Failure::unknown(
                "arguments.",
                name,
                known.iter().map(|spellings| spellings[column]),
            ));
        };
        if seen.contains(&index) {
            return Err(Failure::repeated(&format!("arguments.{name}"), known[index][0]));
        }
        seen.push(index);
        visit(index, name, raw)
    })
}

/// Calls `visit` for each member of an object, stopping at the first error.
pub(super) fn for_each_member(
    object: Option<&str>,
    mut visit: impl FnMut(&str, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut result = Ok(());
    json::members(object.unwrap_or("{}"), |name, raw| {
        if result.is_ok() {
            result = visit(&name, raw);
        }
    })
    .map_err(|error| Failure::field("arguments", format!("cannot be read: {error}")))?;
    result
}

/// Parses a string argument.
pub(super) fn text(name: &str, raw: &str) -> Result<Name, Failure> {
    let text = json::text(raw);
    text.and_then(|text| Name::new(&text).ok())
        .ok_or_else(|| Failure::field(&format!("arguments.{name}"), "must be a string of at most 255 bytes"))
}
