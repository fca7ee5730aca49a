//! Publishes messages, batches, and the last messages of a connection.

use std::collections::VecDeque;

use framegate_broker::{Publish, Request, RequestId};
use framegate_frame::Limits;
use framegate_frame::names::REPLYTO;

use super::{NO_COMMAND, SimpleSession};
use crate::simple::action::{Action, Outgoing};
use crate::simple::codec::Callback;
use crate::simple::event::Failure;
use crate::{AdaptError, LoginError, Outbound};

/// The limits on what `on_close` publishes, which outlives the connection while publishers are blocked.
const LAST_MESSAGES_MAX: usize = 16;
const LAST_BYTES_MAX: usize = 64 * 1024;

impl SimpleSession {
    pub(super) fn publish(
        &self,
        id: RequestId,
        message: Outgoing,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        out.request(id, Request::Publish(self.prepare(message)?));
        Ok(())
    }

    pub(super) fn publish_batch(
        &self,
        id: RequestId,
        messages: Vec<Outgoing>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let parts = messages.into_iter().map(|message| self.prepare(message).map(Request::Publish));
        out.request(id, Request::Atomic(parts.collect::<Result<_, _>>()?));
        Ok(())
    }

    fn prepare(&self, mut message: Outgoing) -> Result<Publish, Failure> {
        let welcome = self.welcome.as_ref().ok_or(LoginError::Required)?;
        if message.lacks_reply_address {
            set_attributes(&mut message, &[(REPLYTO, self.codec.reply_address.as_deref())])?;
        }
        // A publish that waits would hold up the acknowledgements that could unblock it.
        message.publish.refuse_held =
            !self.codec.is_closed && (!self.queues.is_empty() || !self.unacked.is_empty());
        let device = self.device.as_deref().unwrap_or_default();
        Ok(message.into_publish(welcome.into(), self.codec.name(), device)?)
    }

    /// Runs a callback of a closed connection, and publishes its messages.
    pub(super) fn publish_last(&mut self, callback: Callback<'_>, out: &mut Outbound) {
        let mut actions = VecDeque::new();
        let mut failure = self.codec.call(callback, &mut actions).err();
        if self.welcome.is_none() {
            return;
        }
        let mut count = 0;
        let mut bytes = 0;
        for action in actions {
            count += action.messages().len();
            bytes +=
                action.messages().iter().map(|message| message.publish.frame.as_bytes().len()).sum::<usize>();
            let result = match action {
                _ if count > LAST_MESSAGES_MAX || bytes > LAST_BYTES_MAX => Err(Failure::new(
                    "limit",
                    format_args!("the limits are {LAST_MESSAGES_MAX} messages and {LAST_BYTES_MAX} bytes"),
                )),
                Action::Publish(message) => self.publish(NO_COMMAND, message, out),
                Action::Atomic(messages) => self.publish_batch(NO_COMMAND, messages, out),
                Action::Answer(result) => result,
                _ => Err(Failure::new("invalid", "a closed connection can only publish")),
            };
            failure = failure.or(result.err());
        }
        if let Some(Failure { reason, .. }) = failure {
            tracing::warn!(protocol = self.codec.name(), ?reason, "dropped a command of a closed connection");
        }
    }
}

pub(super) fn set_attributes(
    message: &mut Outgoing,
    changes: &[(&str, Option<&str>)],
) -> Result<(), Failure> {
    let frame = &mut message.publish.frame;
    *frame = frame.with_attributes(changes, &Limits::GATEWAY).map_err(AdaptError::from)?;
    Ok(())
}
