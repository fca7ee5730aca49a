//! Translates MessageX's names and errors for the broker's queue arguments.
//!
//! An argument that is unknown or has no effect, such as one of RabbitMQ's storage hints, is refused.
//!
//! Each argument has its AMQP name, such as `x-message-ttl`, and a name in camel case, such as `messageTtl`. A
//! queue keeps the behaviour of its first declaration. A quorum queue that is declared here has a default
//! `deliveryLimit` of 20. One that AMQP created has no default. A queue that AMQP created also ignores `deliver`
//! and, unless it is a quorum queue, `deliveryLimit`.

use framegate_broker::{
    ArgumentError, ArgumentKind, DeclarationRules, Define, Overflow, QueueArgument, QueueProperties,
    QueueSpec, QueueType,
};
use serde_json::{Map, Value};

use super::arguments::for_each_argument;
use crate::errors::{Code, Failure};
use crate::json::{self, JsonType};

const QUEUE_TYPE: &str = "x-queue-type";
const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";
const MAX_PRIORITY: &str = "x-max-priority";
/// The default delivery limit of a quorum queue.
const QUORUM_DELIVERY_LIMIT: u32 = 20;

/// Returns the MessageX name of an argument, such as `messageTtl` for `x-message-ttl`.
fn native_name(argument: &QueueArgument) -> String {
    let name = argument.name();
    let mut words = name.strip_prefix("x-stream-").unwrap_or(name).trim_start_matches("x-").split('-');
    let mut native = words.next().unwrap_or_default().to_owned();
    for (initial, rest) in words.filter_map(|word| word.split_at_checked(1)) {
        native.push_str(&initial.to_ascii_uppercase());
        native.push_str(rest);
    }
    native
}

/// Reads a value. No argument takes an array or an object, so those are not parsed.
fn parse_value(raw: &str) -> Value {
    match json::type_of(raw) {
        JsonType::Array | JsonType::Object => Value::Null,
        _ => {
            json::integer(raw).map(Value::from).or_else(|| serde_json::from_str(raw).ok()).unwrap_or_default()
        }
    }
}

/// Returns the request that declares `spec`, or a stream of that name, with the arguments in `object`.
///
/// # Errors
/// `VALIDATION_ERROR` for an invalid argument, `PRECONDITION_FAILED` for an invalid combination.
pub(super) fn declare(spec: QueueSpec, object: Option<&str>) -> Result<Define, Failure> {
    let all = QueueArgument::all();
    let native_names = Vec::from_iter(all.iter().map(native_name));
    let known = Vec::from_iter(
        native_names.iter().zip(all).map(|(native, argument)| [native.as_str(), argument.name()]),
    );
    // `spellings` has the name that the client used for each argument.
    let mut arguments = Map::new();
    let mut spellings = Map::new();
    for_each_argument(object, &known, |index, name, raw| {
        let argument = &all[index];
        let value = parse_value(raw);
        // An integer above `i64::MAX` could not be exported.
        let is_too_large = value.is_u64() && !value.is_i64();
        if is_too_large || (argument.name() == MAX_PRIORITY && value == 0) {
            return Err(invalid_value(argument, name));
        }
        arguments.insert(argument.name().to_owned(), value);
        spellings.insert(argument.name().to_owned(), name.into());
        Ok(())
    })?;
    if arguments.get(QUEUE_TYPE).is_some_and(|kind| kind == "stream") {
        // A stream accepts the arguments of other queues if they ask for nothing.
        arguments.retain(|name, value| match name.as_str() {
            "x-delivery-limit" => *value != -1,
            "x-overflow" => *value != "drop-head",
            "x-single-active-consumer" => *value != false,
            _ => true,
        });
    }
    let spelling = |name: &str| spellings.get(name).and_then(Value::as_str).unwrap_or_default();
    let is_quorum = arguments.get(QUEUE_TYPE).is_some_and(|kind| kind == "quorum");
    let mut unused = None;
    let mut note_unused = |name: &str, _: &'static str| {
        // A quorum queue keeps its strategy, for which a policy can supply the overflow.
        if !(is_quorum && name == DEAD_LETTER_STRATEGY) {
            unused.get_or_insert(spelling(name));
        }
    };
    let define =
        DeclarationRules::extended(Some(QUORUM_DELIVERY_LIMIT)).parse(spec, arguments, &mut note_unused);
    let define = define.map_err(|error| match error {
        ArgumentError::Value(argument) => invalid_value(argument, spelling(argument.name())),
        error => Failure::new(Code::PreconditionFailed, conflict(error)),
    })?;
    match unused {
        Some(name) => {
            Err(Failure::field(&format!("arguments.{name}"), "has no effect on this queue; remove it"))
        }
        None => Ok(define),
    }
}

fn conflict(error: ArgumentError) -> String {
    match error {
        ArgumentError::KeyWithoutExchange => {
            "Argument 'deadLetterRoutingKey' needs 'deadLetterExchange'".into()
        }
        ArgumentError::Unsupported(_, QueueType::Stream) => {
            "A queue of type stream can only have the arguments 'maxAge' and 'maxLengthBytes'".into()
        }
        ArgumentError::Unsupported(argument, _) if argument.kind() == ArgumentKind::Age => {
            "Argument 'maxAge' is for queues of type stream".into()
        }
        ArgumentError::Unsupported(argument, kind) => {
            format!("A queue of type {} cannot have '{}'", kind.as_str(), native_name(argument))
        }
        other => other.to_string().replacen("a queue", "A queue", 1),
    }
}

fn invalid_value(argument: &QueueArgument, spelling: &str) -> Failure {
    let expected = match argument.kind() {
        ArgumentKind::Integer { min, max } => {
            let min = if argument.name() == MAX_PRIORITY { 1 } else { min.max(0) };
            let bound = if max == u64::MAX { String::new() } else { format!(" to {max}") };
            format!("an integer from {min}{bound}")
        }
        ArgumentKind::Choice([only]) => format!("\"{only}\""),
        ArgumentKind::Choice(choices) => format!("one of \"{}\"", choices.join("\", \"")),
        ArgumentKind::Age => "ms, or a number and one of Y, M, D, h, m, s".to_owned(),
        other => other.expected(),
    };
    Failure::field(&format!("arguments.{spelling}"), format!("must be {expected}"))
}

/// Returns the arguments in force, and the other known ones that were declared.
pub(super) fn arguments_json(properties: &QueueProperties) -> Value {
    let mut arguments = serde_json::json!({});
    if let Some(exchange) = &properties.dead_letter_exchange {
        arguments["deadLetterExchange"] = exchange.as_str().into();
    }
    if let Some(key) = &properties.dead_letter_key {
        arguments["deadLetterRoutingKey"] = key.as_str().into();
    }
    if properties.deliver_durable {
        arguments["deliver"] = "durable".into();
    }
    let numbers = [
        ("messageTtl", properties.message_ttl_ms),
        ("expires", properties.expires_ms),
        ("maxLength", properties.length_max),
        ("maxLengthBytes", properties.bytes_max),
        ("deliveryLimit", properties.delivery_limit.map(u64::from)),
        ("maxPriority", properties.effective_max_priority().map(u64::from)),
    ];
    for (name, value) in numbers {
        if let Some(value) = value {
            arguments[name] = value.into();
        }
    }
    if properties.overflow != Overflow::DropHead {
        arguments["overflow"] = properties.overflow.as_str().into();
    }
    if properties.single_active {
        arguments["singleActiveConsumer"] = true.into();
    }
    // Limit the number and length of the remaining arguments, so that the response fits a packet.
    for (name, value) in properties.other_arguments().iter().take(16) {
        let name = if name == QUEUE_TYPE { "queueType" } else { name };
        arguments[name] = value.get(..80).unwrap_or(value).into();
    }
    for (name, value) in properties.declared_arguments() {
        if let (Some(argument), Value::Object(members)) = (QueueArgument::find(&name), &mut arguments) {
            members.entry(native_name(argument)).or_insert(value);
        }
    }
    arguments
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Name, TopicSpec};

    use super::*;

    fn durable() -> QueueSpec {
        QueueSpec { durable: true, ..QueueSpec::default() }
    }

    fn read(arguments: &str) -> Result<QueueProperties, Failure> {
        match declare(durable(), Some(arguments))? {
            Define::Queue(spec) => Ok(spec.properties),
            stream => panic!("{stream:?}"),
        }
    }

    #[test]
    fn stream_accepts_only_retention_arguments() {
        let stream = |extra: &str| {
            let arguments = format!("{{\"queueType\":\"stream\"{extra}}}");
            let define = declare(durable(), Some(&arguments));
            define.map(|define| define.declared_topic())
        };
        let retention = |age, bytes| Ok(Some(TopicSpec::stream(Name::default(), age, bytes)));
        assert_eq!(stream(""), retention(None, None));
        for age in ["\"1h\"", "3600000"] {
            let bounded = stream(&format!(",\"x-max-age\":{age},\"maxLengthBytes\":9"));
            assert_eq!(bounded, retention(Some(3_600_000), Some(9)));
        }
        for (extra, code) in [
            (",\"maxLength\":1", Code::PreconditionFailed),
            (",\"deadLetterExchange\":\"x\"", Code::PreconditionFailed),
            (",\"maxAge\":\"1w\"", Code::ValidationError),
        ] {
            assert_eq!(stream(extra).expect_err(extra).code, code, "{extra}");
        }
        assert_eq!(
            read("{\"maxAge\":\"1h\"}").expect_err("maxAge requires a stream").code,
            Code::PreconditionFailed
        );
    }

    #[test]
    fn arguments_round_trip_under_both_names() {
        let cases = [
            ("deadLetterExchange", "\"dlx\""),
            ("deliver", "\"durable\""),
            ("messageTtl", "0"),
            ("expires", "1"),
            ("maxLength", "0"),
            ("maxLengthBytes", "9000000000"),
            ("deliveryLimit", "0"),
            ("maxPriority", "255"),
            ("overflow", "\"reject-publish-dlx\""),
            ("singleActiveConsumer", "true"),
        ];
        for (name, value) in cases {
            let argument = QueueArgument::all().iter().find(|a| native_name(a) == name).expect(name);
            let native = name;
            let amqp = argument.name();
            let properties = read(&format!("{{\"{native}\":{value}}}")).expect(name);
            assert_eq!(properties, read(&format!("{{\"{amqp}\":{value}}}")).expect(name));
            assert_ne!(properties, QueueProperties::default(), "{name}");
            let output = arguments_json(&properties).to_string();
            assert_eq!(output, format!("{{\"{native}\":{value}}}"));
        }
        let output = arguments_json(&read("{\"queueType\":\"quorum\"}").expect("quorum"));
        assert_eq!(output.to_string(), r#"{"deliveryLimit":20,"queueType":"quorum"}"#);
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let cases = [
            ("messageTtl", "-1"),
            ("messageTtl", "\"1\""),
            ("expires", "0"),
            ("maxLength", "1.5"),
            ("maxLengthBytes", "null"),
            ("maxPriority", "0"),
            ("maxPriority", "256"),
            ("deliveryLimit", "-2"),
            ("overflow", "\"drop-tail\""),
            ("singleActiveConsumer", "1"),
        ];
        for (name, value) in cases {
            let failure = read(&format!("{{\"{name}\":{value}}}")).expect_err(name);
            assert_eq!(failure.code, Code::ValidationError, "{name} {value}");
            assert!(failure.message.contains(&format!("arguments.{name}")), "{failure:?}");
        }
        for arguments in ["{\"queueType\":\"ring\"}", "{\"unheardOf\":1}"] {
            assert_eq!(read(arguments).expect_err(arguments).code, Code::ValidationError);
        }
    }

    #[test]
    fn quorum_queue_rejects_incompatible_options() {
        let quorum = "{\"queueType\":\"quorum\"}";
        assert_eq!(read(quorum).expect("quorum").delivery_limit, Some(20));
        let unlimited = "{\"queueType\":\"quorum\",\"deliveryLimit\":-1}";
        assert_eq!(read(unlimited).expect("quorum").delivery_limit, None);
        for spec in [
            QueueSpec { durable: false, ..durable() },
            QueueSpec { exclusive: true, ..durable() },
            QueueSpec { auto_delete: true, ..durable() },
        ] {
            let failure = declare(spec, Some(quorum)).expect_err("invalid flags");
            assert_eq!(failure.code, Code::PreconditionFailed);
        }
        let priority =
            read("{\"queueType\":\"quorum\",\"maxPriority\":3}").expect_err("priorities are unsupported");
        assert_eq!(priority.code, Code::PreconditionFailed);
    }
}
