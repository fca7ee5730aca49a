//! A connection's two outputs: packages to the client, and requests to the broker.

use std::collections::HashMap;

use bytes::BytesMut;
use framegate_adaptor_api::{Inbound, Outbound};
use framegate_broker::{ConsumerId, Name, Publish, Request, RequestId};

use crate::codec::command::Command;
use crate::codec::header::{FAIL, SUCCESS, put_push, put_response};
use crate::codec::package::{Generation, TooLarge, put_package};
use crate::format::Format;

/// What a broker request was sent for.
#[derive(Debug)]
pub(super) enum Pending {
    Publish { ack: Command, seq: String },
    Call { correlation: String },
    ReplyQueue,
    Subscribe(ConsumerId),
}

/// A message from the client.
pub(super) struct Message {
    pub(super) topic: Name,
    pub(super) inbound: Inbound,
    pub(super) format: Format,
}

impl Message {
    pub(super) fn into_publish(self) -> Request {
        // Under flow control, reject the publish. Waiting would also stall this connection's acks and
        // heartbeats.
        Request::Publish(Publish { refuse_held: true, ..self.inbound.into_topic_publish(self.topic) })
    }
}

pub(super) struct Link {
    generation: Generation,
    last_id: u64,
    pending: HashMap<RequestId, Pending>,
}

impl Link {
    pub(super) fn new(generation: Generation) -> Self {
        Self { generation, last_id: 0, pending: HashMap::new() }
    }

    /// Sends a broker request whose reply is ignored.
    pub(super) fn submit(&mut self, request: Request, out: &mut Outbound) {
        self.last_id += 1;
        out.request(RequestId(self.last_id), request);
    }

    pub(super) fn submit_tracked(&mut self, pending: Pending, request: Request, out: &mut Outbound) {
        self.submit(request, out);
        self.pending.insert(RequestId(self.last_id), pending);
    }

    pub(super) fn complete(&mut self, id: RequestId) -> Option<Pending> {
        self.pending.remove(&id)
    }

    pub(super) fn in_progress(&self) -> usize {
        self.pending.len()
    }

    /// Writes a response, which reports success unless there is an `error`.
    pub(super) fn respond(&self, command: Command, seq: &str, error: Option<&str>, out: &mut Outbound) {
        put_reply(out, self.generation, command, error.map_or(SUCCESS, |reason| (FAIL, reason)), seq);
    }

    pub(super) fn send_message(
        &self,
        command: Command,
        seq: &str,
        format: Format,
        body: &[u8],
        out: &mut Outbound,
    ) -> Result<(), TooLarge> {
        let header = |buffer: &mut BytesMut| put_push(buffer, command, seq, format.as_str());
        put_package(out.buffer(), self.generation, header, |buffer| {
            buffer.extend_from_slice(body);
            true
        })?;
        out.end_packet();
        Ok(())
    }
}

/// Writes a package that has a status and no body.
pub(super) fn put_reply(
    out: &mut Outbound,
    generation: Generation,
    command: Command,
    status: (i64, &str),
    seq: &str,
) {
    // This fails only if the echoed input fills a whole header.
    let _ =
        put_package(out.buffer(), generation, |buffer| put_response(buffer, command, status, seq), |_| false);
    out.end_packet();
}
