//! Warnings about a topic or pattern that is valid, but probably not what its sender meant.

use framegate_adaptor_api::Warnings;

use crate::commands::Op;
use crate::schema::{Key, Payload};

pub(crate) fn find(op: Op, payload: &Payload<'_>) -> Warnings {
    let mut warnings = Warnings::default();
    if op == Op::TopicSubscribe {
        let topics = payload.texts(Key::Topics).unwrap_or_default().iter().map(|topic| &**topic);
        topics.chain(payload.text(Key::Topic)).for_each(|pattern| warnings.check_pattern(pattern));
    } else if op == Op::TopicPublish {
        warnings.check_topic(payload.text(Key::Topic).unwrap_or_default());
    }
    warnings
}
