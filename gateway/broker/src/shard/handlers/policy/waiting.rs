//! Selects the policies of new objects before the request that creates them is handled.
//!
//! If that takes more than a slice, the request waits, and so do the later commands of its vhost, which keeps
//! their order. The commands of other vhosts go ahead.

use std::collections::VecDeque;

use super::{queue_class, topic_class};
use crate::limits::PASS_REQUESTS_MAX;
use crate::shard::command::{Command, Task};
use crate::shard::handlers::{Shard, request};
use crate::shard::policy::Object;
use crate::shared::ObjectKind;
use crate::types::internal::is_internal;
use crate::types::name::Name;
use crate::types::policy::ObjectClass;
use crate::types::request::{Define, JobRequest, Request};

/// Returns the command if it can be handled now. Otherwise it is kept for a later pass.
pub(crate) fn admit(shard: &mut Shard, command: Command) -> Option<Command> {
    if shard.policies.is_unused() {
        return Some(command);
    }
    let vhost = match &command {
        Command::Batch(batch) => shard.outboxes.peer(batch.connection).map(|peer| &peer.vhost),
        Command::Store(command) => shard.outboxes.peer(command.connection).map(|peer| &peer.vhost),
        Command::Disconnect(id) | Command::Connection(id, _) => {
            shard.outboxes.peer(*id).map(|peer| &peer.vhost)
        }
        Command::Call { vhost, .. }
        | Command::Subscribe { vhost, .. }
        | Command::Policy { vhost, .. }
        | Command::ChangeVhost { vhost, .. } => Some(vhost),
        _ => None,
    };
    let Some(vhost) = vhost.cloned() else { return Some(command) };
    if let Some(waiting) = shard.policies.waiting(&vhost) {
        waiting.push_back(command);
        return None;
    }
    prepare_or_defer(shard, &vhost, command)
}

/// Handles the waiting commands of the next vhost, for one slice.
pub(super) fn resume(shard: &mut Shard) {
    let Some(vhost) = shard.policies.next_turn() else { return };
    let mut requests = 0;
    while let Some(command) = shard.policies.waiting(&vhost).and_then(VecDeque::pop_front) {
        requests += if let Command::Batch(batch) = &command { batch.tasks.len() } else { 1 };
        // The shard has already seen the notice that this caller is gone.
        if matches!(&command, Command::Call { reply, .. } if reply.is_closed()) {
            shard.outboxes.note_cancelled_call();
        }
        if let Some(command) = prepare_or_defer(shard, &vhost, command) {
            request::run_command(shard, command);
        }
        let is_spent = shard.policies.matcher(&vhost).is_some_and(|matcher| matcher.is_spent());
        if is_spent || requests >= PASS_REQUESTS_MAX || shard.log.is_pass_full() {
            break;
        }
    }
    shard.policies.end_turn();
}

/// A batch is not prepared here, but task by task.
fn prepare_or_defer(shard: &mut Shard, vhost: &Name, command: Command) -> Option<Command> {
    let is_ready = match &command {
        Command::Call { task, .. } => prepare_task(shard, vhost, task),
        Command::Subscribe { request, .. } => {
            let topics = request.topics();
            let objects = topics.filter_map(|name| missing(shard, vhost, name, ObjectClass::Topic)).collect();
            prepare(shard, vhost, objects)
        }
        _ => true,
    };
    if is_ready {
        return Some(command);
    }
    shard.policies.defer(vhost, command);
    None
}

/// Returns whether a task can be handled in this slice.
pub(crate) fn prepare_task(shard: &mut Shard, vhost: &Name, task: &Task) -> bool {
    if shard.policies.is_unused() {
        return true;
    }
    let mut objects = Vec::new();
    for_each_named(task, &mut |name, class| objects.extend(missing(shard, vhost, name, class)));
    // Any other task may create one object that it does not name, such as a server-named queue.
    (objects.is_empty() && matches!(task, Task::Publish(_))) || prepare(shard, vhost, objects)
}

fn prepare(shard: &mut Shard, vhost: &Name, objects: Vec<(Object, ObjectClass)>) -> bool {
    let Some(matcher) = shard.policies.matcher(vhost) else { return true };
    let set = || shard.ctx.shared.policies.set(vhost).unwrap_or_default();
    !matcher.is_spent() && (objects.is_empty() || matcher.prepare(&set(), objects).is_ok())
}

/// Visits the objects that a task creates if they are missing.
fn for_each_named(task: &Task, visit: &mut dyn FnMut(&Name, ObjectClass)) {
    match task {
        Task::Publish(routed) => match routed.publish.keys.first() {
            Some(key) if routed.creation.is_topic() => visit(key, ObjectClass::Topic),
            Some(key) if routed.creation.is_queue() && routed.targets.is_empty() => {
                visit(key, ObjectClass::ClassicQueue);
            }
            _ => {}
        },
        Task::Atomic(tasks) => tasks.iter().for_each(|task| for_each_named(task, visit)),
        Task::Job(request, ..) => match &**request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                jobs.iter().for_each(|job| visit(&job.queue, ObjectClass::ClassicQueue));
            }
            JobRequest::Restore(jobs) => {
                jobs.iter().for_each(|restored| visit(&restored.job.queue, ObjectClass::ClassicQueue));
            }
            JobRequest::Pull(pull) => visit(&pull.queue, ObjectClass::ClassicQueue),
            _ => {}
        },
        Task::Request(request) => {
            let (Request::Define(define) | Request::DefineAnyDurability(define)) = &**request else { return };
            match define {
                Define::Queue(spec) => match spec.stream() {
                    Some(stream) => visit(&stream.name, topic_class(&stream)),
                    None => visit(&spec.name, queue_class(&spec.properties)),
                },
                Define::Exchange(spec) => visit(&spec.name, ObjectClass::Exchange),
                Define::Topic(spec) => visit(&spec.name, topic_class(spec)),
                Define::Group(spec) => visit(&spec.topic, ObjectClass::Topic),
                _ => {}
            }
        }
        _ => {}
    }
}

/// Returns the object if it does not exist and policies would apply to it.
fn missing(shard: &Shard, vhost: &Name, name: &Name, class: ObjectClass) -> Option<(Object, ObjectClass)> {
    let topology = shard.topology.current();
    let (kind, is_new) = match class {
        ObjectClass::ClassicQueue | ObjectClass::QuorumQueue => {
            (ObjectKind::Queue, topology.queue(vhost, name).is_none() && !is_internal(name))
        }
        ObjectClass::Stream | ObjectClass::Topic => {
            (ObjectKind::Topic, topology.topic(vhost, name).is_none())
        }
        ObjectClass::Exchange => (ObjectKind::Exchange, topology.exchange(vhost, name).is_none()),
    };
    (is_new && !name.is_empty()).then(|| ((kind, name.clone()), class))
}
