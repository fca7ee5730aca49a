//! The scripts that produce the golden journals. Together they write every kind of record.
//!
//! A golden journal is a checked-in log that `golden.rs` replays to test format compatibility. Changing a
//! script for a released format breaks that test.

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Pos};

use super::rig::{Rig, frame, name};
use crate::record::{Body, FeedRecord, PackedJob, Record, SeqSet, Settled};
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::shard::queue::JOB_ARCHIVE_QUEUE;
use crate::state::{Dependency, JobEntry, JobLinks, OPEN_BLOCK};
use crate::types::annotations::Annotations;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue, QueueProperties, QueueSpec, TopicSpec,
};
use crate::types::flow::{ChildFailurePolicy, ChildOutcome};
use crate::types::group::{Distribution, GroupSpec, KeySource};
use crate::types::ids::{Offset, QueueId, Seq, Token, TopicId};
use crate::types::job::{
    BackoffStrategy, Job, JobBackoff, JobFailure, JobLock, JobLogLine, JobMinute, JobOptions, JobPhase,
    JobQueuePolicy, JobRate, JobReason, JobRules, JobState, JobStep, JobUnique,
};
use crate::types::job_group::{JobGroup, JobGroupRules};
use crate::types::kv::ScopedKey;
use crate::types::message::{Death, DeathReason, Dedup, Envelope};
use crate::types::name::Name;

const NOW_MS: u64 = 1_780_000_000_000;

/// Writes records directly to a shard's log.
pub(super) struct Script {
    pub(super) rig: Rig,
}

/// Returns a reference to a body written earlier in the open block.
fn shared_body(written: Option<Body>) -> Body {
    let Some(Body::InBlock { offset, len }) = written else { panic!("expected a body in the open block") };
    Body::At(BodyRef { block: Pos(OPEN_BLOCK), offset, len })
}

/// Returns a placeholder for a body that has not been written to the log yet.
fn in_memory(frame: &Frame) -> Body {
    Body::Memory { len: frame.as_bytes().len() as u32 }
}

fn plain_envelope(key: &str) -> Envelope {
    Envelope {
        keys: smallvec::smallvec![name(key)],
        persistent: true,
        time_ms: NOW_MS,
        ..Envelope::default()
    }
}

impl Script {
    fn log(&mut self, record: Record) {
        self.rig.shard.log_mut().write(record, None, true);
    }

    /// Writes a record with a message body, and returns the body's location in the open block.
    fn log_with_frame(&mut self, record: Record, frame: &Frame) -> Option<Body> {
        self.rig.shard.log_mut().write(record, Some(frame), true).1
    }

    fn end_block(&mut self) {
        self.rig.shard.close_block();
    }

    fn snapshot(&mut self) {
        self.rig.shard.start_snapshot();
        self.rig.wait_for_snapshot();
    }

    fn queue(&mut self, label: &str, properties: QueueProperties) -> QueueId {
        let id = self.rig.shard.logged().next_queue().expect("ids exhausted");
        let spec = QueueSpec { name: name(label), durable: true, properties, ..QueueSpec::default() };
        self.log(Record::DefineQueue { id, vhost: name("/"), spec: Box::new(spec) });
        id
    }

    fn topic(&mut self, label: &str) -> TopicId {
        let id = self.rig.shard.logged().next_topic().expect("ids exhausted");
        let spec = TopicSpec { name: name(label), age_ms_max: Some(3_600_000), bytes_max: None };
        self.log(Record::DefineTopic { id, vhost: name("/"), spec });
        id
    }

    fn group(&mut self, topic: TopicId, spec: GroupSpec, floor: u64) -> QueueId {
        let id = self.rig.shard.logged().next_group().expect("ids exhausted");
        self.log(Record::DefineGroup { id, topic, vhost: name("/"), spec: Box::new(spec), floor });
        id
    }

    /// Enqueues a message with the body `text`. Returns its sequence number and the body's location.
    fn message(&mut self, queue: QueueId, envelope: Envelope, text: &str) -> (Seq, Option<Body>) {
        let frame = frame(text);
        self.enqueue(queue, envelope, in_memory(&frame), &frame)
    }

    fn enqueue(
        &mut self,
        queue: QueueId,
        envelope: Envelope,
        body: Body,
        frame: &Frame,
    ) -> (Seq, Option<Body>) {
        let seq = Seq(self.rig.shard.logged().queue(queue).expect("queue not found").slots.next());
        (seq, self.log_with_frame(Record::Enqueue { queue, seq, envelope, body }, frame))
    }

    /// Appends a topic event, which shares `body` if one is given. Returns the location of a newly written
    /// body.
    fn event(&mut self, topic: TopicId, envelope: Envelope, body: Option<Body>, text: &str) -> Option<Body> {
        let offset = Offset(self.rig.shard.logged().topic(topic).expect("topic not found").entries.next());
        let frame = frame(text);
        let body = body.unwrap_or_else(|| in_memory(&frame));
        self.log_with_frame(Record::Append { topic, offset, envelope, body }, &frame)
    }

    /// Writes a dependency of the first job on the second, a paused job group and per-minute statistics.
    fn flow(&mut self, jobs: QueueId, vhost: &Name) {
        let rules = JobGroupRules {
            is_paused: true,
            rate: Some((5, 1000)),
            concurrency: Some(2),
            until_ms: Some(NOW_MS + 9000),
        };
        self.log(Record::JobGroup { queue: jobs, group: JobGroup::named("red"), rules });
        let mut dependencies = JobLinks::default();
        dependencies.failure_policy = ChildFailurePolicy::FailsParent;
        dependencies.parent = Some(("job-1".into(), Some(name("jobs"))));
        self.log(Record::JobLinks { key: (vhost.clone(), "job-2".into()), links: Box::new(dependencies) });
        let outcome = Some((name("jobs"), ChildOutcome::Result(bytes::Bytes::from_static(b"\xc3"))));
        let dependency =
            Dependency { index: 0, is_child: true, is_awaited: true, is_resolved: true, outcome };
        self.log(Record::JobLinks { key: (vhost.clone(), "job-1".into()), links: Box::default() });
        let key = (vhost.clone(), "job-1".into());
        self.log(Record::JobDependency {
            key,
            target: "job-2".into(),
            dependency: Some(Box::new(dependency)),
        });
        let minutes = vec![JobMinute { minute: NOW_MS / 60_000, finished: [2, 1] }];
        self.log(Record::JobMinutes { queue: jobs, earlier: [40, 3], minutes });
    }

    /// Writes a job that belongs to the queue `home` and whose message is stored at `location`.
    fn job(&mut self, home: QueueId, location: (QueueId, Seq), job: Job) {
        self.log(Record::Job(PackedJob::from(&JobEntry {
            vhost: name("/"),
            home,
            location,
            job,
            reply_to: None,
            max_backoff: None,
        })));
    }
}

fn options(key: Option<&str>) -> JobOptions {
    let unique = key.map(|key| JobUnique {
        key: key.into(),
        until_ms: Some(NOW_MS + 60_000),
        ttl_ms: Some(60_000),
        extend: true,
        replace: false,
    });
    JobOptions {
        priority: -7,
        backoff: JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Exponential },
        ttl_ms: Some(86_400_000),
        stall_ms: Some(30_000),
        remove_on_fail: true,
        unique,
        ..JobOptions::default()
    }
}

fn queued_job(id: &str) -> Job {
    Job {
        id: id.into(),
        queue: name("jobs"),
        phase: JobPhase::Queued,
        is_named: true,
        is_plain_message: false,
        options: options(Some("key")),
        created_ms: NOW_MS,
        run_ms: NOW_MS + 5000,
        started_ms: None,
        finished_ms: None,
        attempts: 0,
        stalls: 0,
        auto_retries: 0,
        auto_retried_ms: None,
        heartbeat_ms: 0,
        progress: 0.0,
        progress_message: None,
        stack: None,
        result: None,
        steps: vec![JobStep { state: JobState::Delayed, at_ms: NOW_MS, error: None, attempt: None }],
        failures: Vec::new(),
        logs: Vec::new(),
    }
}

fn completed_job(id: &str) -> Job {
    let step = |state, error: Option<&str>, attempt| JobStep {
        state,
        at_ms: NOW_MS + 1,
        error: error.map(Into::into),
        attempt,
    };
    Job {
        phase: JobPhase::Completed,
        options: options(None),
        started_ms: Some(NOW_MS + 1),
        finished_ms: Some(NOW_MS + 2),
        attempts: 1,
        stalls: 1,
        heartbeat_ms: NOW_MS + 1,
        progress: 99.5,
        progress_message: Some("nearly".into()),
        stack: Some(vec!["at line 1".into()]),
        result: Some(bytes::Bytes::from_static(b"\x81\xa2ok\xc3")),
        steps: vec![step(JobState::Failed, Some("once"), Some(1)), step(JobState::Completed, None, None)],
        failures: vec![JobFailure {
            attempt: 1,
            started_ms: NOW_MS,
            failed_ms: NOW_MS + 1,
            reason: JobReason::Stalled,
            error: Some("once".into()),
        }],
        logs: vec![JobLogLine { at_ms: NOW_MS, level: 1, text: "begun".into() }],
        ..queued_job(id)
    }
}

fn schedule(label: &str, timing: Timing) -> Record {
    let what = NewSchedule {
        queue: name("jobs"),
        frame: frame("every day"),
        delay_ms: 5,
        options: options(None),
        timing,
        runs_max: Some(100),
        skips_missed: true,
        needs_worker: false,
    };
    let schedule = Schedule { name: label.into(), what, number: 1, next_ms: NOW_MS + 1000, runs: 2 };
    Record::Schedule { vhost: name("/"), schedule: Box::new(schedule) }
}

fn seqs(values: &[Seq]) -> SeqSet {
    SeqSet::from_unsorted(values.to_vec())
}

/// Writes every record kind of format 1.
pub(super) fn format_1(script: &mut Script) {
    let vhost = name("/");
    let dead_letters = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        max_priority: Some(9),
        length_max: Some(1000),
        arguments: vec![(name("x-max-length"), "1000".to_owned())],
        ..QueueProperties::default()
    };
    let work = script.queue("work", dead_letters);
    let [dead, jobs, archive, deleted_queue] = ["dead", "jobs", JOB_ARCHIVE_QUEUE, "gone"]
        .map(|label| script.queue(label, QueueProperties::default()));
    for label in ["events", "old"] {
        let kind = ExchangeKind::Headers;
        let durable = true;
        let auto_delete = false;
        let internal = false;
        let spec = ExchangeSpec {
            name: name(label),
            kind,
            durable,
            auto_delete,
            internal,
            alternate: Some(name("alt")),
        };
        script.log(Record::DefineExchange { vhost: vhost.clone(), spec });
    }
    script.log(Record::DeleteExchange { vhost: vhost.clone(), name: name("old") });
    for key in ["kept", "unbound"] {
        let exchange = name("events");
        let target = BindTarget::Queue(name("work"));
        let arguments =
            vec![(name("kind"), HeaderValue::Text("invoice".into())), (name("n"), HeaderValue::Int(-1))];
        let binding = BindingSpec { exchange, target, key: name(key), arguments };
        script.log(Record::Bind { vhost: vhost.clone(), binding: binding.clone() });
        if key == "unbound" {
            script.log(Record::Unbind { vhost: vhost.clone(), binding });
        }
    }
    script.message(deleted_queue, plain_envelope("gone"), "goes with its queue");
    script.log(Record::DeleteQueue { id: deleted_queue });
    script.end_block();

    // Write messages, including a dead letter that shares its body with another queue.
    let (first, _) = script.message(work, plain_envelope("work"), "first");
    let full_envelope = Envelope {
        exchange: name("events"),
        keys: smallvec::smallvec![name("kept"), name("copy")],
        priority: Some(4),
        deliver_at_ms: NOW_MS + 31_536_000_000,
        expires_at_ms: NOW_MS + 63_072_000_000,
        ttl_ms: Some(63_072_000_000),
        dedup: Some(Dedup { key: [7; 16], content: 8 }),
        publisher: Some(name("guest")),
        ..plain_envelope("kept")
    };
    let (second, body) = script.message(work, full_envelope, "second, in a year");
    let death = Death {
        queue: name("work"),
        reason: DeathReason::Rejected,
        exchange: name("events"),
        keys: smallvec::smallvec![name("kept")],
        count: 2,
        time_ms: NOW_MS,
        ttl_ms: Some(5),
    };
    let dead_letter = Envelope { attempts: 2, deaths: vec![death], ..plain_envelope("dead") };
    let (dead_letter, _) = script.enqueue(dead, dead_letter, shared_body(body), &frame("second, in a year"));
    let (third, _) = script.message(work, plain_envelope("work"), "third");
    script.message(work, plain_envelope("work"), "fourth");

    let news = script.topic("news");
    let old_news = script.topic("old-news");
    let in_topic = |key| Envelope { exchange: name(crate::AMQ_TOPIC), ..plain_envelope(key) };
    let body = script.event(news, in_topic("news"), None, "event 0");
    script.event(news, in_topic("news"), body.map(|body| shared_body(Some(body))), "event 0");
    for text in ["event 2", "event 3", "event 4"] {
        script.event(news, in_topic("news"), None, text);
    }
    script.event(old_news, in_topic("old-news"), None, "goes with its topic");
    script.log(Record::DeleteTopic { id: old_news });
    script.end_block();

    let sticky = GroupSpec {
        distribution: Distribution::Sticky(KeySource::Attribute(name("partitionkey"))),
        dead_letter_topic: Some(name("dead-news")),
        ..GroupSpec::new(name("news"), name("readers"))
    };
    let readers = script.group(news, sticky, 0);
    let deleted_group = script.group(news, GroupSpec::new(name("news"), name("left")), 5);
    script.log(Record::SeekGroup { id: deleted_group, floor: 1 });
    script.log(Record::SettleGroup {
        id: readers,
        outcome: Settled::Acked,
        offsets: seqs(&[Seq(0), Seq(3)]),
    });
    script.log(Record::FailGroup { id: readers, failed: vec![(1, 0), (2, NOW_MS + 1000)] });
    script.log(Record::Delivered { queue: readers, upto: Seq(3) });

    let (job, _) = script.message(jobs, plain_envelope("jobs"), "a job");
    script.job(jobs, (jobs, job), queued_job("job-1"));
    let (completed_seq, _) = script.message(archive, plain_envelope("jobs"), "a job that is done");
    script.job(jobs, (archive, completed_seq), completed_job("job-2"));
    let (failed_seq, _) = script.message(archive, plain_envelope("jobs"), "a job that is dead");
    script.job(jobs, (archive, failed_seq), Job { phase: JobPhase::Failed, ..completed_job("job-3") });
    let rate = JobRate { max: 10, per_ms: 1000, until_ms: None };
    script.log(Record::JobRules { queue: jobs, rules: JobRules { rate: Some(rate), concurrency: Some(4) } });
    script.log(Record::JobQueuePolicy {
        queue: jobs,
        policy: JobQueuePolicy { auto_retry: true, ..JobQueuePolicy::default() },
    });
    script.log(Record::PauseJobs { queue: jobs, paused: true });
    let lock = JobLock { token: Token(77), started_ms: NOW_MS, renewed_ms: NOW_MS + 1, lock_ms: 30_000 };
    script.log(Record::JobLock { queue: jobs, seq: job, lock: Some(lock) });
    script.log(schedule("daily", Timing::pattern("0 3 * * *", Some("Europe/Berlin"))));
    script.log(schedule("gone", Timing::Every(1000)));
    script.log(Record::DeleteSchedule { key: (vhost.clone(), "gone".into()) });
    script.flow(jobs, &vhost);
    script.end_block();
    script.snapshot();

    // The remaining records follow the snapshot.
    script.log(Record::Delivered { queue: work, upto: first });
    script.log(Record::Ack { queue: work, seqs: seqs(&[first]) });
    script.log(Record::Return { queue: work, seqs: seqs(&[third]) });
    script.log(Record::Retain { topic: news, first: Offset(1) });
    script.log(Record::DeleteGroup { id: deleted_group });
    script.log(Record::ScheduleRan { key: (vhost, "daily".into()), next_ms: NOW_MS + 2000, runs: 3 });
    let relocated = frame("second, in a year");
    let body = script
        .log_with_frame(Record::Move { queue: work, seq: second, body: in_memory(&relocated) }, &relocated);
    script.log(Record::Move { queue: dead, seq: dead_letter, body: shared_body(body) });
    let relocated = frame("event 2");
    let body = script.log_with_frame(
        Record::MoveEvent { topic: news, offset: Offset(2), body: in_memory(&relocated) },
        &relocated,
    );
    let body = shared_body(body);
    script.log(Record::MoveEvent { topic: news, offset: Offset(3), body });
    let spilled = frame("transient");
    script.log_with_frame(
        Record::Spill { queue: work, seq: Seq(1 << 40), body: in_memory(&spilled) },
        &spilled,
    );
    script.log(Record::JobLock { queue: jobs, seq: job, lock: None });
    script.end_block();
    script.log(Record::Start { clean: false });
    script.message(work, plain_envelope("work"), "behind a crash");
    script.log(Record::RepairGap);
    script.end_block();
}

/// Format 2: the records of format 1, followed by the kinds that were added.
pub(super) fn format_2(script: &mut Script) {
    format_1(script);
    script.log(Record::Feed(FeedRecord::Unretained(
        Some((name("/"), name("live"))),
        script.rig.shard.log().open_lsn(),
    )));
    let entry = script.rig.shard.logged().jobs.get(&name("/"), "job-2").expect("the job exists");
    let (queue, seq) = entry.location;
    let line = Some(JobLogLine { at_ms: NOW_MS, level: 2, text: "appended".into() });
    script.log(Record::JobLog { queue, seq, keep: 99, line });
    script.log(Record::Job(PackedJob::at(entry.location, &entry, &entry.job)));
    let mut dependencies = JobLinks::new(Some(("job-1".into(), None)), ChildFailurePolicy::FailsParent);
    dependencies.authorized_queue = Some(name("jobs"));
    script.log(Record::JobLinks { key: (name("/"), "job-3".into()), links: Box::new(dependencies) });
    let topic = script.rig.shard.logged().topics().next().expect("a topic exists");
    let id = topic.id;
    let spec = topic.spec.clone();
    script.log(Record::DeclareTopic { id, spec });
    let mut spec =
        Box::new(script.rig.shard.logged().queue(entry.home).expect("the queue exists").spec.clone());
    spec.properties.delivery_limit = Some(7);
    script.log(Record::UpdateQueue { id: entry.home, spec });
    let key = |key: &str| ScopedKey { vhost: name("/"), namespace: name("plugin"), key: key.into() };
    let value = frame("value");
    let body = script.log_with_frame(Record::Put { key: key("deleted"), body: in_memory(&value) }, &value);
    script.log(Record::Put { key: key("shared"), body: shared_body(body) });
    script.log(Record::Clock { shift_ms: 2000, lag_ms: 3000 });
    script.log(Record::Delete { key: key("deleted") });
    script.log_with_frame(Record::Put { key: key("inline"), body: in_memory(&value) }, &value);
    script.message(entry.home, plain_envelope("jobs"), "in a split block");
    script.rig.shard.close_block_within(128);
}

/// Adds the optional `Park` record, which release 0.1.1 skips.
pub(super) fn format_2_parked(script: &mut Script) {
    format_2(script);
    let work = script.rig.shard.logged().queues().find(|queue| *queue.spec.name == *"work");
    let work = work.expect("the queue exists");
    let (seq, _) = work.slots.iter().next().expect("the queue has a message");
    script.log(Record::Park { queue: work.id, seq: Seq(seq), reason: DeathReason::Rejected });
    script.end_block();
}

/// Adds the records of removed events, which release 0.1.3 cannot read.
pub(super) fn format_2_removed(script: &mut Script) {
    format_2_parked(script);
    let topic = script.topic("moderated");
    script.group(topic, GroupSpec::new(name("moderated"), name("readers")), 0);
    for text in ["kept", "removed", "also kept"] {
        script.event(topic, plain_envelope("moderated"), None, text);
    }
    script.log(Record::Remove { topic, offsets: SeqSet::one(Seq(1)) });
    script.log(Record::Erasure { blocks: SeqSet::one(Seq(1 << 32)) });
    script.end_block();
}

/// Adds the optional `Annotate` record, which release 0.1.4 skips.
pub(super) fn format_2_annotated(script: &mut Script) {
    format_2_removed(script);
    let work = script.rig.shard.logged().queues().find(|queue| *queue.spec.name == *"work");
    let work = work.expect("the queue exists");
    let (seq, _) = work.slots.iter().next().expect("the queue has a message");
    let mut annotations = Annotations::default();
    annotations.insert(&name("x-reason"), b"\xa1\x04busy");
    script.log(Record::Annotate { queue: work.id, seqs: SeqSet::one(Seq(seq)), annotations });
    script.end_block();
}

/// Adds an ordered group, which release 0.1.4 cannot read.
pub(super) fn format_2_ordered(script: &mut Script) {
    format_2_annotated(script);
    let topic = script.topic("accounts");
    let spec = GroupSpec::new(name("accounts"), name("ledger"));
    script.group(topic, GroupSpec { distribution: Distribution::Ordered, ..spec }, 0);
    script.end_block();
}

/// Adds the optional `DeletedEvents` record, which release 0.1.4 skips.
pub(super) fn format_2_deleted(script: &mut Script) {
    format_2_ordered(script);
    let topic = script.topic("cleared");
    script.log(Record::DeletedEvents { topic, count: 3 });
    script.end_block();
}
