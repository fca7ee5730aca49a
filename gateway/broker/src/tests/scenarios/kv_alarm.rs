//! The read alarm, which counts unreadable stored data, as it applies to values of the key-value store.

use framegate_storage::BodyRef;
use tokio::sync::oneshot;

use super::rig::{Rig, frame, name};
use crate::record::{Body, Record};
use crate::shard::command::{Command, KvRead, Task};
use crate::shard::ids::{AnswerTo, DETACHED};
use crate::types::kv::{KeyRange, KvWrite, ScopedKey};

fn key() -> ScopedKey {
    ScopedKey { vhost: name("/"), namespace: name("plugin"), key: "key".into() }
}

fn write(rig: &mut Rig, value: Option<&str>) {
    let task = Task::KvWrite(KvWrite { key: key(), value: value.map(frame) }, None);
    rig.shard.task(AnswerTo::Discard, DETACHED, &name("/"), task);
    rig.run_until_idle();
}

/// Points the key at `location`, and returns whether it can be read there.
fn read_at(rig: &mut Rig, location: BodyRef) -> bool {
    rig.shard.log_mut().append(Record::Put { key: key(), body: Body::At(location) });
    let (reply, response) = oneshot::channel();
    rig.shard.handle(Command::KvRead(Box::new(KvRead { range: KeyRange::Exact(key()), reply })), rig.now);
    response.blocking_recv().expect("no reply").is_ok()
}

#[test]
fn unreadable_value_raises_the_alarm_until_it_is_read_overwritten_or_deleted() {
    let mut rig = Rig::new();
    write(&mut rig, Some("value"));
    let intact = rig.shard.logged().kv.range(&KeyRange::Exact(key())).next().unwrap().body;
    let remedies: [&dyn Fn(&mut Rig); 3] =
        [&|rig| assert!(read_at(rig, intact)), &|rig| write(rig, Some("new")), &|rig| write(rig, None)];
    for remedy in remedies {
        assert!(!read_at(&mut rig, BodyRef { len: 3, ..intact }));
        assert_eq!(rig.shared().read_alarm.count(), 1);
        remedy(&mut rig);
        assert_eq!(rig.shared().read_alarm.count(), 0);
    }
}
