//! Reads the body of a login service's answer with status 200.
//!
//! Services that were written for other brokers, or for OAuth's token introspection, refuse a login with that status.
//! A body therefore accepts a login only if it has no denial, and is empty or has a claim that is meant for this server.

use serde_json::{Map, Value};

/// The members that refuse a login by being false.
const APPROVALS: [&str; 9] =
    ["active", "allow", "allowed", "authenticated", "authorized", "enabled", "ok", "success", "valid"];
/// The members that refuse a login by being true, or by giving a reason.
const OBJECTIONS: [&str; 7] = ["blocked", "denied", "deny", "disabled", "disconnect", "error", "errors"];
/// The members whose value states the decision.
const DECISIONS: [&str; 3] = ["decision", "result", "status"];
/// The decisions that refuse a login. With `ignore`, EMQX would ask its next service, and there is none here.
const DENIALS: [&str; 13] = [
    "401",
    "403",
    "denied",
    "deny",
    "error",
    "fail",
    "failed",
    "failure",
    "false",
    "forbidden",
    "ignore",
    "refused",
    "unauthorized",
];

/// What the service has decided.
pub(super) enum Verdict {
    Accepted(Map<String, Value>),
    Refused,
}

/// Fails if the body neither accepts nor refuses the login.
pub(super) fn read(body: &[u8]) -> Result<Verdict, String> {
    let text = String::from_utf8_lossy(body);
    let Some(first_word) = text.split_ascii_whitespace().next() else {
        return Ok(Verdict::Accepted(Map::new()));
    };
    match framegate_broker::json::parse::<Map<String, Value>>(body) {
        Ok(members) if members.iter().any(|(name, value)| denies(name, value)) => Ok(Verdict::Refused),
        // An answer such as `{"user":null}` must not pass for an empty one, so nulls are dropped last.
        Ok(mut claims) if claims.is_empty() || claims.contains_key("sub") || claims.contains_key("scope") => {
            claims.retain(|_, value| !value.is_null());
            Ok(Verdict::Accepted(claims))
        }
        // RabbitMQ's services answer `deny`, optionally followed by a reason.
        Err(_) if is_denial(first_word) => Ok(Verdict::Refused),
        _ => Err("its answer is neither empty nor a JSON object with sub or scope".to_owned()),
    }
}

fn denies(name: &str, value: &Value) -> bool {
    // This covers the spellings `Active`, `is_active` and `isActive`.
    let name = name.to_ascii_lowercase().replace('_', "");
    let name = name.strip_prefix("is").unwrap_or(&name);
    !value.is_null()
        && ((APPROVALS.contains(&name) && !is_set(value))
            || (OBJECTIONS.contains(&name) && is_set(value))
            || (DECISIONS.contains(&name) && is_denial(&value.to_string())))
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !["", "0", "false", "no"].iter().any(|word| text.eq_ignore_ascii_case(word)),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
    }
}

/// `word` may be a JSON string.
fn is_denial(word: &str) -> bool {
    DENIALS.iter().any(|denial| denial.eq_ignore_ascii_case(word.trim_matches('"')))
}
