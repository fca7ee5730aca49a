//! An adaptor layer that fails on marked messages, enabled by `REFUSE_MARKED=1`.
//!
//! It refuses to deliver data that contains `REFUSE`, and panics on `PANIC`. It delivers `SECRET` as `masked`.
//! It refuses to accept a body that contains `REJECT`, and its error repeats that body.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{
    AdaptError, AdaptorLayer, Egress, FrameAdaptor, Inbound, PartialInbound, ServerState, WireMessage,
    WireRef, inventory,
};
use framegate_frame::{Frame, Limits};

inventory::submit! { AdaptorLayer::new("refusing", wrap) }

fn wrap(inner: Arc<dyn FrameAdaptor>, _: &ServerState) -> Arc<dyn FrameAdaptor> {
    if std::env::var_os("REFUSE_MARKED").is_none() { inner } else { Arc::new(Refusing(inner)) }
}

struct Refusing(Arc<dyn FrameAdaptor>);

/// Takes the result of the inner adaptor, which has therefore already written its output.
fn check<T>(frame: &Frame, result: Result<T, AdaptError>) -> Result<T, AdaptError> {
    let data = String::from_utf8_lossy(frame.data());
    assert!(!data.contains("PANIC"), "requested by the test");
    if data.contains("REFUSE") {
        Err(AdaptError::Undeliverable { reason: "marked".to_owned() })
    } else {
        result
    }
}

fn mask(frame: &Frame) -> Cow<'_, Frame> {
    let data = String::from_utf8_lossy(frame.data());
    if !data.contains("SECRET") {
        return Cow::Borrowed(frame);
    }
    let attributes = frame.attrs().collect::<Vec<_>>();
    let data = data.replace("SECRET", "masked");
    Cow::Owned(Frame::build(frame.kind(), attributes, data.as_bytes(), &Limits::GATEWAY).expect("a frame"))
}

impl FrameAdaptor for Refusing {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.0.to_frame(message)
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        check(message.frame, self.0.to_wire(Egress { frame: &mask(message.frame), ..message }))
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let body = String::from_utf8_lossy(message.body);
        if body.contains("REJECT") {
            return Err(AdaptError::invalid("message", body.into_owned()));
        }
        self.0.decode(message)
    }

    fn begin_decode(&self, head: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        self.0.begin_decode(head, body_len)
    }

    fn finish_decode(&self, partial: PartialInbound) -> Result<Inbound, AdaptError> {
        self.0.finish_decode(partial)
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        check(message.frame, self.0.encode(Egress { frame: &mask(message.frame), ..message }, format, out))
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        check(frame, self.0.encode_data(&mask(frame), format))
    }
}
