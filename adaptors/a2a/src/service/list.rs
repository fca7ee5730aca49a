//! The `ListTasks` operation.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Caller, Gateway, Operation, Output};
use crate::agents::Agent;
use crate::clock::parse_time;
use crate::document;
use crate::jsonrpc::Fault;
use crate::limits::{PAGE_DEFAULT, PAGE_MAX};
use crate::model::{State, Version, View, task_to_v03};
use crate::tasks::{Filter, PageToken};

/// Parses an optional parameter. `null` and the empty string count as absent.
fn optional<T>(
    params: &Value,
    name: &'static str,
    expected: &'static str,
    parse: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, Fault> {
    match params.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.is_empty() => Ok(None),
        Some(value) => parse(value).map(Some).ok_or_else(|| Fault::field(name, expected)),
    }
}

fn filter(agent: &str, params: &Value) -> Result<Filter, Fault> {
    let count = |value: &Value| value.as_u64().and_then(|count| usize::try_from(count).ok());
    let size = |value: &Value| count(value).filter(|size| (1..=PAGE_MAX).contains(size));
    let state = |value: &Value| match value.as_str()? {
        // The JavaScript SDK sends this for an unset field.
        "UNRECOGNIZED" => Some(State::Unspecified),
        name => State::parse(name),
    };
    let artifacts = optional(params, "includeArtifacts", "must be true or false", Value::as_bool)?;
    Ok(Filter {
        agent: agent.to_owned(),
        context: optional(params, "contextId", "must be a string", |value| {
            value.as_str().map(str::to_owned)
        })?,
        state: optional(params, "status", "must be a task state", state)?
            .filter(|state| *state != State::Unspecified),
        since_ms: optional(params, "statusTimestampAfter", "must be an RFC 3339 timestamp", |value| {
            parse_time(value.as_str()?)
        })?,
        size: optional(params, "pageSize", "must be 1 to 100", size)?.unwrap_or(PAGE_DEFAULT),
        after: optional(params, "pageToken", "must be the nextPageToken of a previous page", |value| {
            PageToken::parse(value.as_str()?)
        })?,
        view: View {
            history: optional(params, "historyLength", "must be a non-negative integer", count)?,
            artifacts: artifacts.unwrap_or(false),
        },
    })
}

pub(super) fn list(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    operation: &Operation,
) -> Result<Output, Fault> {
    let filter = filter(&agent.name, &operation.params)?;
    let mut page = gateway.tasks.page(caller.owner(), &filter);
    for task in &mut page.items {
        if filter.view.artifacts && task.get("artifacts").is_none() {
            task["artifacts"] = json!([]);
        }
        if operation.version == Version::V03 {
            task_to_v03(task);
        }
    }
    let next = page.next.map(|token| token.to_string()).unwrap_or_default();
    let result = json!({
        "tasks": page.items, "nextPageToken": next, "pageSize": filter.size, "totalSize": page.total,
    });
    Ok(Output::Result(Bytes::from(document::to_string(&result))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_parameter() {
        assert_eq!(filter("a", &json!({})).unwrap().size, PAGE_DEFAULT);
        assert_eq!(filter("a", &json!({"status": "UNRECOGNIZED"})).unwrap().state, None);
        let params = json!({"status": "TASK_STATE_WORKING", "pageSize": 7, "pageToken": "",
            "includeArtifacts": true,
            "statusTimestampAfter": "2026-01-01T00:00:00Z"});
        let parsed = filter("a", &params).unwrap();
        assert_eq!((parsed.state, parsed.size, parsed.after), (Some(State::Working), 7, None));
        assert_eq!((parsed.view.artifacts, parsed.since_ms), (true, Some(1_767_225_600_000)));
        for (name, value) in [
            ("status", json!("DONE")),
            ("pageSize", json!(0)),
            ("pageSize", json!(101)),
            ("pageToken", json!("x")),
            ("historyLength", json!(-1)),
            ("statusTimestampAfter", json!("now")),
        ] {
            let mut params = json!({});
            params[name] = value;
            assert!(filter("a", &params).unwrap_err().to_rpc_json(Version::V1).contains(name), "{params}");
        }
    }
}
