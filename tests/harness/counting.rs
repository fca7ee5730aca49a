//! An adaptor layer that counts successful conversions, enabled by `COUNT_CONVERSIONS=1`.
//!
//! The counts appear in `/metrics` as `framegate_conversions_<adaptor>_{inbound,outbound}_total`.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{
    AdaptError, AdaptorLayer, Egress, FrameAdaptor, Inbound, PartialInbound, Protocol, ServerState,
    WireMessage, WireRef, inventory,
};
use framegate_frame::Frame;

inventory::submit! { AdaptorLayer::new("counting", wrap) }
inventory::submit! { Protocol::new("conversions", &[]).counters(snapshot, &[]) }

#[derive(Default)]
struct Counts(Mutex<BTreeMap<&'static str, u64>>);

fn snapshot(state: &ServerState) -> Vec<(&'static str, u64)> {
    state.get::<Counts>().0.lock().expect("lock poisoned").clone().into_iter().collect()
}

fn wrap(inner: Arc<dyn FrameAdaptor>, state: &ServerState) -> Arc<dyn FrameAdaptor> {
    // Counting is opt-in, because benchmarks use this binary too.
    if std::env::var_os("COUNT_CONVERSIONS").is_none() {
        return inner;
    }
    let inbound = format!("{}_inbound", inner.name()).leak();
    let outbound = format!("{}_outbound", inner.name()).leak();
    Arc::new(Counting { inner, counts: state.get(), inbound, outbound })
}

struct Counting {
    inner: Arc<dyn FrameAdaptor>,
    counts: Arc<Counts>,
    inbound: &'static str,
    outbound: &'static str,
}

impl Counting {
    fn count<T>(&self, counter: &'static str, result: Result<T, AdaptError>) -> Result<T, AdaptError> {
        *self.counts.0.lock().expect("lock poisoned").entry(counter).or_default() +=
            u64::from(result.is_ok());
        result
    }
}

impl FrameAdaptor for Counting {
    fn name(&self) -> &'static str {
        self.inner.name()
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.count(self.inbound, self.inner.to_frame(message))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        self.count(self.outbound, self.inner.to_wire(message))
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        self.count(self.inbound, self.inner.decode(message))
    }

    fn begin_decode(&self, head: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        self.inner.begin_decode(head, body_len)
    }

    fn finish_decode(&self, partial: PartialInbound) -> Result<Inbound, AdaptError> {
        self.count(self.inbound, self.inner.finish_decode(partial))
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        self.count(self.outbound, self.inner.encode(message, format, out))
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        self.count(self.outbound, self.inner.encode_data(frame, format))
    }
}
