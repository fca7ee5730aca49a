//! What time does to tasks: those without an agent or a client end, and those that have ended are forgotten.

use super::table::Desk;
use crate::clock::ms_of;
use crate::limits::ANSWER_TIME;
use crate::shape::State;

impl Desk {
    /// Ends tasks that have no agent any more and forgets those that are old. Gives the keys of both.
    pub(crate) fn sweep(&self, now_ms: u64) -> Vec<String> {
        let answers = self.settings.dedup.max(ANSWER_TIME);
        let table = &mut *self.table();
        let (mut changed, mut old) = (Vec::new(), Vec::new());
        for (key, task) in &mut table.tasks {
            let (record, silent_ms) = (&task.record, now_ms.saturating_sub(task.word_ms));
            let kept_ms = now_ms.saturating_sub(record.changed_ms);
            if record.is_over() {
                if kept_ms > ms_of(if record.answer.is_some() { answers } else { self.settings.keep }) {
                    old.push(key.clone());
                }
            } else if record.state().rests() {
                if silent_ms > ms_of(self.settings.pending) {
                    task.close(State::Canceled, Some("The client has not answered"), now_ms);
                    changed.push(key.clone());
                }
            } else if record.begun && silent_ms > ms_of(self.settings.silence) {
                task.close(State::Failed, Some("The agent has stopped answering"), now_ms);
                changed.push(key.clone());
            } else if !record.begun && silent_ms > ms_of(self.settings.pending) {
                task.close(State::Failed, Some("No agent has taken the request"), now_ms);
                changed.push(key.clone());
            }
        }
        for key in &changed {
            if let Some(task) = table.tasks.get_mut(key) {
                table.usage.update(task);
            }
        }
        let room = self.settings.tasks_max / 10;
        if table.tasks.len() > self.settings.tasks_max - room {
            old.extend(table.usage.ended().take(room).cloned());
        }
        for key in &old {
            table.forget(key);
        }
        changed.extend(old);
        changed.append(&mut table.evicted);
        changed
    }
}
