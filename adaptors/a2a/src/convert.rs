//! Typed calls to the registry's `a2a` adaptor. Every message to or from the broker passes through here.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::WireField::{self, Absent, Flag, Text};
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::payload::{self, Accept};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, WireRef};
use framegate_broker::{Delivery, FeedEvent, HeaderTable};
use framegate_frame::{Frame, names};
use serde_json::Value;
use uuid::Uuid;

use crate::adaptor::{A2aAdaptor, Artifact, MessageKind, NAME};
use crate::jsonrpc::{Fault, FaultKind, Method};
use crate::model::{Part, Version};
use crate::tasks::{AgentReply, TaskRecord};

/// The metadata of a request to an agent, which becomes attributes for routing and filtering.
pub(crate) struct RequestMetadata<'a> {
    pub(crate) record: &'a TaskRecord,
    /// The correlation ID.
    pub(crate) call: &'a str,
    pub(crate) method: Method,
    /// The protocol version of the body.
    pub(crate) version: Version,
    pub(crate) message_id: Option<&'a str>,
    pub(crate) extensions: Option<&'a str>,
    pub(crate) trace: Option<&'a TraceContext<'a>>,
}

#[derive(Clone)]
pub(crate) struct Converter {
    adaptor: Arc<dyn FrameAdaptor>,
    headers: HeaderTable,
    payloads: payload::Converter,
}

impl Converter {
    pub(crate) fn new(adaptors: &Adaptors) -> Self {
        Self {
            adaptor: adaptors.resolve(NAME),
            headers: adaptors.headers().clone(),
            payloads: adaptors.converter().clone(),
        }
    }

    /// Returns a converter for the gateway's own errors, which no layer may withhold.
    pub(crate) fn without_layers(&self) -> Self {
        Self { adaptor: Arc::new(A2aAdaptor), ..self.clone() }
    }

    pub(crate) fn request_to_frame(
        &self,
        metadata: &RequestMetadata<'_>,
        body: &[u8],
    ) -> Result<Frame, Fault> {
        let RequestMetadata { record, call, method, version, message_id, extensions, trace } = *metadata;
        let id = Uuid::now_v7().to_string();
        let fields = [
            ("id", Text(&id)),
            ("agent", Text(&record.agent)),
            ("user", Text(&record.owner)),
            ("call", Text(call)),
            ("method", Text(method.name(version))),
            ("version", Text(version.as_str())),
            ("taskId", Text(record.id())),
            ("contextId", Text(record.context())),
            ("messageId", message_id.map_or(Absent, Text)),
            ("extensions", extensions.map_or(Absent, Text)),
            (names::TRACEPARENT, trace.map_or(Absent, |trace| Text(&trace.parent))),
            (names::TRACESTATE, trace.and_then(|trace| trace.state.as_deref()).map_or(Absent, Text)),
            (names::BAGGAGE, trace.and_then(|trace| trace.baggage.as_deref()).map_or(Absent, Text)),
        ];
        self.decode(&MessageKind::Request, &fields, body)
            .map_err(|error| Fault::new(FaultKind::Params, error.to_string()))
    }

    pub(crate) fn reply_to_frame(
        &self,
        call: &str,
        media_type: &str,
        done: bool,
        body: &[u8],
    ) -> Result<Frame, AdaptError> {
        let fields = [("mediaType", Text(media_type)), ("call", Text(call)), ("done", Flag(done))];
        self.decode(&MessageKind::Reply, &fields, body)
    }

    /// Converts a part to a topic event. `attributes` are those of the part's message.
    pub(crate) fn part_to_frame(
        &self,
        id: &str,
        attributes: &BTreeMap<String, String>,
        part: &Part,
    ) -> Result<Frame, AdaptError> {
        let mut fields = vec![("id", Text(id)), ("mediaType", Text(&part.media_type))];
        fields.extend(attributes.iter().map(|(name, value)| (name.as_str(), Text(value))));
        self.decode(&MessageKind::Part, &fields, &part.content)
    }

    /// Converts a whole JSON-RPC request to a topic event.
    pub(crate) fn verbatim_to_frame(&self, body: &[u8]) -> Result<Frame, AdaptError> {
        self.decode(&MessageKind::Verbatim, &[], body)
    }

    /// Parses a message from the reply queue. Returns `None` if it is not a reply.
    pub(crate) fn to_reply(&self, delivery: &Delivery) -> Option<AgentReply> {
        let mut reply = None;
        // A streamed text chunk without a content type, such as `42`, is text even though it parses as JSON.
        let is_untyped_text =
            delivery.frame.attr(names::DATACONTENTTYPE).is_none() && !delivery.frame.data().starts_with(b"{");
        let frame = &self
            .payloads
            .convert(&delivery.frame, if is_untyped_text { Accept::Original } else { Accept::Default });
        let message = Egress { frame, ..Egress::from_delivery(delivery, &self.headers) };
        match self.adaptor.encode(message, &mut reply, &mut BytesMut::new()) {
            Ok(_) => reply,
            // A layer has refused the reply. Dropping it would leave the task waiting.
            Err(error) => AgentReply::parse(frame, &self.headers)
                .map(|refused| refused.into_failure(&format!("The agent's reply was refused: {error}"))),
        }
    }

    pub(crate) fn to_artifact(&self, event: &FeedEvent, accept: Accept) -> Result<Value, AdaptError> {
        let FeedEvent { envelope, frame, origin, .. } = event;
        self.artifact(Egress { envelope, frame, origin, headers: &self.headers }, accept)
    }

    /// Converts another protocol's request to a user's message with one part.
    pub(crate) fn to_message(&self, delivery: &Delivery) -> Result<Value, AdaptError> {
        let mut artifact = self.artifact(Egress::from_delivery(delivery, &self.headers), Accept::Json)?;
        let members = [("messageId", "artifactId"), ("parts", "parts"), ("metadata", "metadata")];
        let mut message = Value::from_iter(members.map(|(to, from)| (to, artifact[from].take())));
        message["role"] = "ROLE_USER".into();
        Ok(message)
    }

    fn artifact(&self, message: Egress<'_>, accept: Accept) -> Result<Value, AdaptError> {
        let frame = &self.payloads.convert(message.frame, accept);
        let message = Egress { frame, ..message };
        let mut artifact = Artifact(Value::Null);
        self.adaptor.encode(message, &mut artifact, &mut BytesMut::new())?;
        Ok(artifact.0)
    }

    /// Returns the body of a delivery. If `format` is a `HeaderMap`, it receives the attributes.
    pub(crate) fn encode(&self, delivery: &Delivery, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        self.adaptor.encode(Egress::from_delivery(delivery, &self.headers), format, &mut BytesMut::new())
    }

    fn decode(
        &self,
        kind: &MessageKind,
        fields: &[(&str, WireField<'_>)],
        body: &[u8],
    ) -> Result<Frame, AdaptError> {
        Ok(self.adaptor.decode(WireRef::new(b"", body).with_fields(fields).with_context(kind))?.frame)
    }
}
