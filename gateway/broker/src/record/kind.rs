//! Record type codes. They are part of the storage format and are never reused.

use super::Record;

/// The record flag that lets versions without support for the kind skip it.
pub(crate) const MAY_BE_SKIPPED: u8 = 0x80;

macro_rules! kinds {
    ($($name:ident = $code:literal $(skip $skip:literal)?),* $(,)?) => {
        /// The first byte of a record.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum RecordKind { $($name = $code),* }
        impl RecordKind {
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];
            pub(crate) fn from_code(code: u8) -> Option<Self> {
                match code { $($code => Some(Self::$name),)* _ => None }
            }
            /// Returns the flags set on every record of this kind.
            pub(crate) fn flags(self) -> u8 {
                match self { $($(Self::$name if $skip => MAY_BE_SKIPPED,)?)* _ => 0 }
            }
        }
    };
}

kinds! {
    Enqueue = 1,
    EnqueueRef = 2,
    Ack = 3,
    Return = 4,
    Delivered = 5 skip true,
    Append = 6,
    AppendRef = 7,
    Retain = 8,
    Park = 113 skip true,
    Annotate = 120 skip true,
    // A release that skipped it would serve the removed events again.
    Remove = 114,
    Erasure = 115 skip true,
    DefineQueue = 16,
    DeleteQueue = 17,
    DefineExchange = 18,
    DeleteExchange = 19,
    Bind = 20,
    Unbind = 21,
    DefineTopic = 22,
    DeleteTopic = 23,
    DeclareTopic = 100,
    UpdateQueue = 101,
    Put = 110,
    PutRef = 111,
    Delete = 112,
    DefineGroup = 64,
    DeleteGroup = 65,
    SeekGroup = 66,
    SettleGroup = 67,
    FailGroup = 68,
    GroupState = 69,
    Job = 87,
    PauseJobs = 73,
    JobRules = 74,
    JobQueuePolicy = 76,
    JobLock = 77,
    JobMinutes = 78,
    JobGroup = 84,
    JobLinks = 85,
    JobDependency = 86,
    JobLog = 90,
    Schedule = 88,
    ScheduleRan = 81,
    DeleteSchedule = 82,
    Part = 89,
    Start = 32,
    Tick = 33 skip true,
    Spill = 34 skip true,
    Clock = 35,
    Move = 48,
    MoveRef = 49,
    MoveEvent = 50,
    MoveEventRef = 51,
    SnapshotStart = 56,
    OriginalLsn = 57,
    QueueCounters = 58,
    TopicCounters = 59,
    DeletedEvents = 125 skip true,
    Dedup = 60,
    Feed = 62,
    RepairGap = 61 skip true,
}

impl RecordKind {
    pub(crate) fn for_record(record: &Record) -> Self {
        use super::Body;
        match record {
            Record::Enqueue { body: Body::At(_), .. } => Self::EnqueueRef,
            Record::Enqueue { .. } => Self::Enqueue,
            Record::Ack { .. } => Self::Ack,
            Record::Return { .. } => Self::Return,
            Record::Park { .. } => Self::Park,
            Record::Annotate { .. } => Self::Annotate,
            Record::Delivered { .. } => Self::Delivered,
            Record::Append { body: Body::At(_), .. } => Self::AppendRef,
            Record::Append { .. } => Self::Append,
            Record::Retain { .. } => Self::Retain,
            Record::Remove { .. } => Self::Remove,
            Record::Erasure { .. } => Self::Erasure,
            Record::DefineQueue { .. } => Self::DefineQueue,
            Record::DeleteQueue { .. } => Self::DeleteQueue,
            Record::DefineExchange { .. } => Self::DefineExchange,
            Record::DeleteExchange { .. } => Self::DeleteExchange,
            Record::Bind { .. } => Self::Bind,
            Record::Unbind { .. } => Self::Unbind,
            Record::DefineTopic { .. } => Self::DefineTopic,
            Record::DeclareTopic { .. } => Self::DeclareTopic,
            Record::UpdateQueue { .. } => Self::UpdateQueue,
            Record::DeleteTopic { .. } => Self::DeleteTopic,
            Record::DefineGroup { .. } => Self::DefineGroup,
            Record::DeleteGroup { .. } => Self::DeleteGroup,
            Record::SeekGroup { .. } => Self::SeekGroup,
            Record::SettleGroup { .. } => Self::SettleGroup,
            Record::FailGroup { .. } => Self::FailGroup,
            Record::GroupState { .. } => Self::GroupState,
            Record::Job(_) => Self::Job,
            Record::JobLog { .. } => Self::JobLog,
            Record::PauseJobs { .. } => Self::PauseJobs,
            Record::JobRules { .. } => Self::JobRules,
            Record::JobQueuePolicy { .. } => Self::JobQueuePolicy,
            Record::JobLock { .. } => Self::JobLock,
            Record::JobGroup { .. } => Self::JobGroup,
            Record::JobLinks { .. } => Self::JobLinks,
            Record::JobDependency { .. } => Self::JobDependency,
            Record::JobMinutes { .. } => Self::JobMinutes,
            Record::Schedule { .. } => Self::Schedule,
            Record::ScheduleRan { .. } => Self::ScheduleRan,
            Record::DeleteSchedule { .. } => Self::DeleteSchedule,
            Record::Start { .. } => Self::Start,
            Record::Clock { .. } => Self::Clock,
            Record::Tick => Self::Tick,
            Record::Spill { .. } => Self::Spill,
            Record::Move { body: Body::At(_), .. } => Self::MoveRef,
            Record::Move { .. } => Self::Move,
            Record::MoveEvent { body: Body::At(_), .. } => Self::MoveEventRef,
            Record::MoveEvent { .. } => Self::MoveEvent,
            Record::SnapshotStart { .. } => Self::SnapshotStart,
            Record::OriginalLsn { .. } => Self::OriginalLsn,
            Record::QueueCounters { .. } => Self::QueueCounters,
            Record::TopicCounters { .. } => Self::TopicCounters,
            Record::DeletedEvents { .. } => Self::DeletedEvents,
            Record::Put { body: Body::At(_), .. } => Self::PutRef,
            Record::Put { .. } => Self::Put,
            Record::Delete { .. } => Self::Delete,
            Record::Feed(_) => Self::Feed,
            Record::Dedup { .. } => Self::Dedup,
            Record::RepairGap => Self::RepairGap,
        }
    }
}
