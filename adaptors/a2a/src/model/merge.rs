//! Merges events into a task. Both are in 1.0 form.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::changes::{ListChanges, ListDelta, items, merge_metadata};

/// Positions of a task's artifacts by id, so that streaming many artifacts takes linear time.
#[derive(Debug, Default)]
struct ArtifactIndex {
    positions: HashMap<String, usize>,
    /// Artifacts are only appended, so those from this position on are not indexed yet.
    indexed: usize,
}

impl ArtifactIndex {
    fn find<'a>(&mut self, artifacts: &'a mut [Value], id: &Value) -> Option<(usize, &'a mut Value)> {
        while let Some(artifact) = artifacts.get(self.indexed) {
            self.positions.entry(artifact["artifactId"].to_string()).or_insert(self.indexed);
            self.indexed += 1;
        }
        let position = *self.positions.get(&id.to_string())?;
        Some((position, artifacts.get_mut(position)?))
    }
}

/// The bookkeeping that accompanies a task through merges. The default treats the task as not yet stored.
#[derive(Debug, Default)]
pub(crate) struct MergeState {
    index: ArtifactIndex,
    history: ListChanges,
    artifacts: ListChanges,
}

impl MergeState {
    /// The state of a task whose lists match their stored segments.
    pub(crate) fn stored(task: &Value) -> Self {
        Self {
            index: ArtifactIndex::default(),
            history: ListChanges::stored(items(task, "history")),
            artifacts: ListChanges::stored(items(task, "artifacts")),
        }
    }

    /// Encodes the changes to the history and the artifacts since the last call.
    pub(crate) fn take_deltas(&mut self, task: &Value) -> serde_json::Result<[ListDelta; 2]> {
        Ok([self.history.take(items(task, "history"))?, self.artifacts.take(items(task, "artifacts"))?])
    }
}

/// Applies an event that the caller has already validated.
pub(crate) fn merge(task: &mut Value, event: &Value, state: &mut MergeState) {
    if let Some(replacement) = event.get("task") {
        replace(task, replacement, state);
    } else if let Some(update) = event.get("statusUpdate") {
        archive_status_message(task);
        if let Some(status) = update.get("status") {
            task["status"] = status.clone();
        }
        merge_metadata(task, update);
    } else if let Some(update) = event.get("artifactUpdate") {
        merge_artifact(task, update, state);
    } else if let Some(message) = event.get("message") {
        push_history(task, message.clone());
    }
}

/// Replaces the task, but keeps any list that the replacement omits or shortens.
fn replace(task: &mut Value, replacement: &Value, state: &mut MergeState) {
    let mut old = std::mem::replace(task, replacement.clone());
    for (list, changes) in [("history", &mut state.history), ("artifacts", &mut state.artifacts)] {
        if items(&old, list).len() > items(task, list).len() {
            task[list] = old[list].take();
        } else if !items(task, list).starts_with(items(&old, list)) {
            *changes = ListChanges::default();
            state.index = ArtifactIndex::default();
        }
    }
}

/// Moves the status message to the history before the status is replaced.
fn archive_status_message(task: &mut Value) {
    let message =
        task.get_mut("status").and_then(Value::as_object_mut).and_then(|s| s.shift_remove("message"));
    if let Some(message) = message {
        push_history(task, message);
    }
}

fn push_history(task: &mut Value, message: Value) {
    let history = task.as_object_mut().map(|task| task.entry("history").or_insert_with(|| json!([])));
    if let Some(Value::Array(history)) = history {
        history.push(message);
    }
}

fn merge_artifact(task: &mut Value, update: &Value, state: &mut MergeState) {
    let Some(new) = update.get("artifact").filter(|artifact| artifact.is_object()) else { return };
    let Some(members) = task.as_object_mut() else { return };
    let Value::Array(artifacts) = members.entry("artifacts").or_insert_with(|| json!([])) else { return };
    match state.index.find(artifacts, &new["artifactId"]) {
        Some((position, existing)) if update["append"] == true => {
            state.artifacts.mark_extended(position, existing);
            state.artifacts.mark_metadata(position, new);
            merge_metadata(existing, new);
            if let (Some(Value::Array(old)), Some(Value::Array(parts))) =
                (existing.get_mut("parts"), new.get("parts"))
            {
                old.extend(parts.iter().cloned());
            }
        }
        Some((position, existing)) => {
            state.artifacts.mark_replaced(position);
            *existing = new.clone();
        }
        None => artifacts.push(new.clone()),
    }
}

/// Appends a part to an artifact, creating the artifact if needed. Consecutive text of one media type is
/// merged.
pub(crate) fn append_part(task: &mut Value, artifact_id: &str, part: Value, state: &mut MergeState) {
    let Some(members) = task.as_object_mut() else { return };
    let Value::Array(artifacts) = members.entry("artifacts").or_insert_with(|| json!([])) else { return };
    let Some((position, existing)) = state.index.find(artifacts, &artifact_id.into()) else {
        artifacts.push(json!({"artifactId": artifact_id, "parts": [part]}));
        return;
    };
    state.artifacts.mark_extended(position, existing);
    let Some(Value::Array(parts)) = existing.get_mut("parts") else { return };
    if let (Some(last), Some(suffix)) = (parts.last_mut(), part["text"].as_str())
        && last["mediaType"] == part["mediaType"]
        && let Some(Value::String(text)) = last.get_mut("text")
    {
        text.push_str(suffix);
        return;
    }
    parts.push(part);
}

/// Expresses a task as update events, because a stream may contain the task itself only once.
pub(crate) fn updates(task: &Value) -> Vec<Value> {
    let update = |name: &str, content: &Value| {
        json!({
            "taskId": task["id"],
            "contextId": task["contextId"],
            name: content,
        })
    };
    let artifacts = task["artifacts"].as_array().into_iter().flatten();
    let artifacts = artifacts.map(|artifact| json!({"artifactUpdate": update("artifact", artifact)}));
    artifacts.chain([json!({"statusUpdate": update("status", &task["status"])})]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_status_and_artifact_updates() {
        let mut task = json!({"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_SUBMITTED"},
            "history": [{"messageId": "u"}]});
        let status = |n: u32| {
            json!({
                "statusUpdate": {"status": {"state": "TASK_STATE_WORKING", "message": {"messageId": n}}},
            })
        };
        let chunk = |text: &str, append: bool| {
            json!({"artifactUpdate": {"append": append,
            "artifact": {"artifactId": "a", "parts": [{"text": text}]}}})
        };
        let mut state = MergeState::default();
        let mut merge = |task: &mut Value, event: &Value| merge(task, event, &mut state);
        for event in [status(1), chunk("x", false), chunk("y", true), status(2), chunk("z", true)] {
            merge(&mut task, &event);
        }
        assert_eq!(task["artifacts"][0]["parts"], json!([{"text": "x"}, {"text": "y"}, {"text": "z"}]));
        assert_eq!(task["history"], json!([{"messageId": "u"}, {"messageId": 1}]));
        assert_eq!(task["status"]["message"]["messageId"], 2);
        // A replacement without lists keeps the existing ones.
        merge(&mut task, &json!({"task": {"id": "t", "status": {"state": "TASK_STATE_COMPLETED"}}}));
        assert_eq!(task["artifacts"][0]["parts"].as_array().unwrap().len(), 3);
        assert_eq!(task["status"]["state"], "TASK_STATE_COMPLETED");
        merge(&mut task, &chunk("new", false));
        assert_eq!(task["artifacts"][0]["parts"], json!([{"text": "new"}]));
    }

    #[test]
    fn appended_metadata_is_merged_and_stored() {
        let mut task = json!({});
        let mut state = MergeState::default();
        let mut stored = Vec::new();
        for metadata in [json!({"x": 1, "z": 1}), json!({"y": 2, "z": 2}), Value::Null] {
            let artifact = json!({"artifactId": "a", "parts": [{"text": "t"}], "metadata": metadata});
            merge(&mut task, &json!({"artifactUpdate": {"append": true, "artifact": artifact}}), &mut state);
            let [_, delta] = state.take_deltas(&task).unwrap();
            super::super::changes::apply_segment(&mut stored, &delta.segment.unwrap()).unwrap();
        }
        assert_eq!(task["artifacts"][0]["metadata"], json!({"x": 1, "y": 2, "z": 2}));
        assert_eq!(task["artifacts"], Value::Array(stored));
    }

    #[test]
    fn consecutive_text_is_merged() {
        let mut task = json!({});
        let text = |text: &str| json!({"text": text, "mediaType": "text/plain"});
        for part in [text("a"), text("b"), json!({"raw": "QQ=="}), text("c"), text("d")] {
            append_part(&mut task, "x", part, &mut MergeState::default());
        }
        assert_eq!(
            task["artifacts"],
            json!([{"artifactId": "x", "parts": [text("ab"), {"raw": "QQ=="}, text("cd")]}])
        );
    }

    #[test]
    fn task_converts_to_artifact_and_status_updates() {
        let task = json!({
            "id": "t",
            "contextId": "c",
            "status": {"state": "TASK_STATE_WORKING"},
            "artifacts": [{"artifactId": "a"}],
        });
        let events = updates(&task);
        assert_eq!(
            events[0],
            json!({"artifactUpdate": {"taskId": "t", "contextId": "c", "artifact": {"artifactId": "a"}}})
        );
        assert_eq!(events[1]["statusUpdate"]["status"], task["status"]);
        assert_eq!(events.len(), 2);
    }
}
