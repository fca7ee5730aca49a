//! What an event changes in a task (both in the shape of 1.0). Never decides whether it may.

use std::collections::HashMap;

use serde_json::{Value, json};

/// Positions of a task's artifacts by id, so that streaming many artifacts takes linear time.
#[derive(Debug, Default)]
pub(crate) struct ArtifactIndex {
    positions: HashMap<String, usize>,
    /// Artifacts are only appended, so those from this position on are not indexed yet.
    indexed: usize,
}

impl ArtifactIndex {
    fn find<'a>(&mut self, artifacts: &'a mut [Value], id: &Value) -> Option<&'a mut Value> {
        while let Some(artifact) = artifacts.get(self.indexed) {
            self.positions.entry(artifact["artifactId"].to_string()).or_insert(self.indexed);
            self.indexed += 1;
        }
        artifacts.get_mut(*self.positions.get(&id.to_string())?)
    }
}

/// Takes an event into the task.
pub(crate) fn merge(task: &mut Value, event: &Value, index: &mut ArtifactIndex) {
    if let Some(whole) = event.get("task") {
        replace(task, whole);
        *index = ArtifactIndex::default();
    } else if let Some(update) = event.get("statusUpdate") {
        to_history(task);
        if let Some(status) = update.get("status") {
            task["status"] = status.clone();
        }
        if let Some(Value::Object(new)) = update.get("metadata") {
            let old = task.as_object_mut().map(|task| task.entry("metadata").or_insert_with(|| json!({})));
            if let Some(Value::Object(old)) = old {
                old.extend(new.clone());
            }
        }
    } else if let Some(update) = event.get("artifactUpdate") {
        artifact(task, update, index);
    } else if let Some(message) = event.get("message") {
        push_history(task, message.clone());
    }
}

/// A whole task takes the place of the old one; lists that it leaves out or shortens are kept.
fn replace(task: &mut Value, whole: &Value) {
    let mut old = std::mem::replace(task, whole.clone());
    let length = |task: &Value, list: &str| task.get(list).and_then(Value::as_array).map_or(0, Vec::len);
    for list in ["history", "artifacts"] {
        if length(&old, list) > length(task, list) {
            task[list] = old[list].take();
        }
    }
}

/// What the agent said with a status is part of the conversation once the next status comes.
fn to_history(task: &mut Value) {
    let said = task.get_mut("status").and_then(Value::as_object_mut).and_then(|s| s.shift_remove("message"));
    if let Some(said) = said {
        push_history(task, said);
    }
}

fn push_history(task: &mut Value, message: Value) {
    let history = task.as_object_mut().map(|task| task.entry("history").or_insert_with(|| json!([])));
    if let Some(Value::Array(history)) = history {
        history.push(message);
    }
}

fn artifact(task: &mut Value, update: &Value, index: &mut ArtifactIndex) {
    let Some(new) = update.get("artifact").filter(|artifact| artifact.is_object()) else { return };
    let Some(members) = task.as_object_mut() else { return };
    let Value::Array(all) = members.entry("artifacts").or_insert_with(|| json!([])) else { return };
    let known = index.find(all, &new["artifactId"]);
    match known {
        Some(known) if update["append"] == true => {
            if let (Some(Value::Array(old)), Some(Value::Array(parts))) =
                (known.get_mut("parts"), new.get("parts"))
            {
                old.extend(parts.iter().cloned());
            }
        }
        Some(known) => *known = new.clone(),
        None => all.push(new.clone()),
    }
}

/// Adds a part to an artifact, which is made when it is missing. Text behind text of the same kind becomes one part.
pub(crate) fn grow(task: &mut Value, artifact_id: &str, part: Value) {
    let Some(members) = task.as_object_mut() else { return };
    let Value::Array(all) = members.entry("artifacts").or_insert_with(|| json!([])) else { return };
    let Some(known) = all.iter_mut().find(|artifact| artifact["artifactId"] == artifact_id) else {
        all.push(json!({"artifactId": artifact_id, "parts": [part]}));
        return;
    };
    let Some(Value::Array(parts)) = known.get_mut("parts") else { return };
    if let (Some(last), Some(more)) = (parts.last_mut(), part["text"].as_str())
        && last["mediaType"] == part["mediaType"]
        && let Some(Value::String(text)) = last.get_mut("text")
    {
        text.push_str(more);
        return;
    }
    parts.push(part);
}

/// What a whole task says to those who have had it before: a stream has one task only, at its beginning.
pub(crate) fn updates(task: &Value) -> Vec<Value> {
    let of = |name: &str, content: &Value| json!({"taskId": task["id"], "contextId": task["contextId"], name: content});
    let artifacts = task["artifacts"].as_array().into_iter().flatten();
    let artifacts = artifacts.map(|artifact| json!({"artifactUpdate": of("artifact", artifact)}));
    artifacts.chain([json!({"statusUpdate": of("status", &task["status"])})]).collect()
}

/// Cuts the history down to the last `length` messages; None: all of them.
pub(crate) fn history_of(task: &mut Value, length: Option<usize>) {
    let (Some(length), Some(members)) = (length, task.as_object_mut()) else { return };
    if length == 0 {
        members.shift_remove("history");
    } else if let Some(Value::Array(history)) = members.get_mut("history") {
        history.drain(..history.len().saturating_sub(length));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_grows_by_its_events() {
        let mut task = json!({"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_SUBMITTED"},
            "history": [{"messageId": "u"}]});
        let say = |n: u32| json!({"statusUpdate": {"status": {"state": "TASK_STATE_WORKING", "message": {"messageId": n}}}});
        let chunk = |text: &str, append: bool| {
            json!({"artifactUpdate": {"append": append,
            "artifact": {"artifactId": "a", "parts": [{"text": text}]}}})
        };
        let mut index = ArtifactIndex::default();
        let mut merge = |task: &mut Value, event: &Value| merge(task, event, &mut index);
        for event in [say(1), chunk("x", false), chunk("y", true), say(2), chunk("z", true)] {
            merge(&mut task, &event);
        }
        assert_eq!(task["artifacts"][0]["parts"], json!([{"text": "x"}, {"text": "y"}, {"text": "z"}]));
        assert_eq!(task["history"], json!([{"messageId": "u"}, {"messageId": 1}]));
        assert_eq!(task["status"]["message"]["messageId"], 2);
        // a whole task without lists ends it and forgets nothing
        merge(&mut task, &json!({"task": {"id": "t", "status": {"state": "TASK_STATE_COMPLETED"}}}));
        assert_eq!(task["artifacts"][0]["parts"].as_array().unwrap().len(), 3);
        assert_eq!(task["status"]["state"], "TASK_STATE_COMPLETED");
        merge(&mut task, &chunk("new", false));
        assert_eq!(task["artifacts"][0]["parts"], json!([{"text": "new"}]));
    }

    #[test]
    fn pieces_of_text_become_one_part() {
        let mut task = json!({});
        let text = |text: &str| json!({"text": text, "mediaType": "text/plain"});
        for part in [text("a"), text("b"), json!({"raw": "QQ=="}), text("c"), text("d")] {
            grow(&mut task, "x", part);
        }
        assert_eq!(
            task["artifacts"],
            json!([{"artifactId": "x", "parts": [text("ab"), {"raw": "QQ=="}, text("cd")]}])
        );
    }

    #[test]
    fn a_task_that_comes_again_is_its_artifacts_and_its_status() {
        let task = json!({"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}, "artifacts": [{"artifactId": "a"}]});
        let all = updates(&task);
        assert_eq!(
            all[0],
            json!({"artifactUpdate": {"taskId": "t", "contextId": "c", "artifact": {"artifactId": "a"}}})
        );
        assert_eq!(all[1]["statusUpdate"]["status"], task["status"]);
        assert_eq!(all.len(), 2);
    }

    #[test]
    fn history_is_cut_from_the_front() {
        let task = json!({"history": [1, 2, 3]});
        for (length, left) in
            [(None, json!([1, 2, 3])), (Some(2), json!([2, 3])), (Some(9), json!([1, 2, 3]))]
        {
            let mut task = task.clone();
            history_of(&mut task, length);
            assert_eq!(task["history"], left);
        }
        let mut task = task;
        history_of(&mut task, Some(0));
        assert_eq!(task, json!({}));
    }
}
