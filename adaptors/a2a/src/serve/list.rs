//! The caller's tasks, by the parameters of `ListTasks`.

use bytes::Bytes;
use serde_json::{Value, json};

use super::gateway::{Asked, Caller, Done, Gateway};
use crate::clock::time_of;
use crate::desk::{Agent, Filter, Place};
use crate::document;
use crate::limits::{PAGE_DEFAULT, PAGE_MAX};
use crate::rpc::Fault;
use crate::shape::{State, Version, task_down};

/// Reads one parameter that may be missing.
fn read<T>(
    params: &Value,
    name: &'static str,
    what: &'static str,
    of: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, Fault> {
    match params.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.is_empty() => Ok(None),
        Some(value) => of(value).map(Some).ok_or_else(|| Fault::field(name, what)),
    }
}

fn filter(agent: &str, params: &Value) -> Result<Filter, Fault> {
    let count = |value: &Value| value.as_u64().and_then(|count| usize::try_from(count).ok());
    let size = |value: &Value| count(value).filter(|size| (1..=PAGE_MAX).contains(size));
    let state = |value: &Value| match value.as_str()? {
        // the JavaScript SDK's word for a field that was not given
        "UNRECOGNIZED" => Some(State::Unspecified),
        name => State::read(name),
    };
    let artifacts = read(params, "includeArtifacts", "must be true or false", Value::as_bool)?;
    Ok(Filter {
        agent: Some(agent.to_owned()),
        context: read(params, "contextId", "must be a text", |value| value.as_str().map(str::to_owned))?,
        state: read(params, "status", "is no state of a task", state)?
            .filter(|state| *state != State::Unspecified),
        since_ms: read(params, "statusTimestampAfter", "is no time", |value| time_of(value.as_str()?))?,
        size: read(params, "pageSize", "must be 1 to 100", size)?.unwrap_or(PAGE_DEFAULT),
        after: read(params, "pageToken", "is no page token", |value| Place::read(value.as_str()?))?,
        history: read(params, "historyLength", "must be a number from 0 on", count)?,
        artifacts: artifacts.unwrap_or(false),
    })
}

impl Gateway {
    pub(super) fn list(&self, caller: &Caller, agent: &Agent, asked: &Asked) -> Result<Done, Fault> {
        let filter = filter(&agent.name, &asked.params)?;
        let mut page = self.desk.page(caller.name(), &filter);
        if asked.version == Version::V03 {
            page.tasks.iter_mut().for_each(task_down);
        }
        let result = json!({
            "tasks": page.tasks, "nextPageToken": page.next, "pageSize": filter.size, "totalSize": page.total,
        });
        Ok(Done::Result(Bytes::from(document::to_string(&result))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_checked_by_name() {
        assert_eq!(filter("a", &json!({})).unwrap().size, PAGE_DEFAULT);
        assert_eq!(filter("a", &json!({"status": "UNRECOGNIZED"})).unwrap().state, None);
        let given = json!({"status": "TASK_STATE_WORKING", "pageSize": 7, "pageToken": "", "includeArtifacts": true,
            "statusTimestampAfter": "2026-01-01T00:00:00Z"});
        let read = filter("a", &given).unwrap();
        assert_eq!((read.state, read.size, read.after), (Some(State::Working), 7, None));
        assert_eq!((read.artifacts, read.since_ms), (true, Some(1_767_225_600_000)));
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
            assert!(filter("a", &params).unwrap_err().rpc(Version::V1).contains(name), "{params}");
        }
    }
}
