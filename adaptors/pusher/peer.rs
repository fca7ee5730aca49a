//! The matrix's Pusher publisher and consumer. The app has no topic prefix, so a channel has its topic's name.

use serde_json::Value;

use crate::Gateway;
use crate::peers::{Consumer, Peer, PreservedParts, Sample};
use crate::pusher::{Pusher, trigger};

/// Returns the matrix's Pusher publisher and consumer.
#[must_use]
pub fn peers() -> Vec<Peer> {
    vec![Peer {
        protocol: "pusher",
        transport: "http and websocket",
        publish: Some(publish),
        subscribe: Some(subscribe),
        preserves: PreservedParts::TypeAndText,
    }]
}

fn publish(gateway: &Gateway, topic: &str, sample: &Sample) {
    trigger(gateway, topic, &sample.kind, std::str::from_utf8(&sample.data).expect("text"));
}

impl Consumer for Pusher {
    fn next(&mut self) -> Sample {
        let message = self.ws.message();
        let [event, data] = ["event", "data"].map(|name| message[name].as_str().expect(name));
        let mut sample = Sample { kind: event.to_owned(), ..Sample::text(data) };
        // Like pusher-js, this client takes data for JSON if it parses.
        if serde_json::from_str::<Value>(data).is_ok() {
            "application/json".clone_into(&mut sample.content_type);
        }
        sample
    }
}

fn subscribe(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Pusher::connect(gateway);
    client.subscribe(topic);
    Box::new(client)
}
