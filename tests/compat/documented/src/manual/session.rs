//! The fragments of docs/guides/plugins.md for a `Session`, with the types that they leave out.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker;
use framegate_adaptor_api::http::origin::BrowserApi;
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::serde::Deserialize;
use framegate_adaptor_api::simple::read_settings;

const MOUNTS: &[Mount] = &[Mount::stream("chat", DefaultListener::Off(7100), |_| Box::<Chat>::default())];

inventory::submit! {
    Protocol::new("chat", MOUNTS)
        .check(|section| read_settings::<Settings>(section).map(drop))
        .adaptor(|| Arc::new(ChatAdaptor))
}

const PUBLIC: Protocol =
    Protocol::new("chat", MOUNTS).browser_api(BrowserApi::new("chat", "/chat/", "").with_own_credentials());

fn publish_once(
    out: &mut Outbound,
    id: RequestId,
    client_id: &str,
    packet_id: u16,
    publish: broker::Publish,
) {
    out.claim(id, client_id); // Wait for the reply before using the session's keys.

    let mut batch = StoreBatch::default();
    batch.put(&format!("{client_id}/received/{packet_id}"), b"");
    batch.push(Request::Publish(publish));
    out.commit(id, batch); // The key and the message survive a crash together, or neither does.
}

#[derive(Default, Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde")]
struct Settings {}

#[derive(Default)]
struct Chat;

impl Session for Chat {
    fn open(&mut self, _: &mut Outbound) {}

    fn read(&mut self, _: &[u8], _: &mut Outbound) -> Result<Progress, SessionError> {
        Ok(Progress::default())
    }

    fn logged_in(&mut self, _: Result<Welcome, LoginError>, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn effect(&mut self, _: Effect, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn drain(&mut self, _: &mut Outbound) {}

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        Some((0, 0))
    }
}

struct ChatAdaptor;

impl FrameAdaptor for ChatAdaptor {
    fn name(&self) -> &'static str {
        "chat"
    }

    fn to_frame(&self, _: WireMessage) -> Result<Inbound, AdaptError> {
        Err(AdaptError::invalid("message", "clients only read"))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Ok(WireMessage { body: message.frame.data_bytes(), ..WireMessage::default() })
    }
}
