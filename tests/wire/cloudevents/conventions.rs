//! An event keeps its identity when it is published again, and media types are case-insensitive.

use harness::amqp_spec::property;
use harness::peers::a2a::{Client, text_message};
use harness::peers::amqp::{Amqp, Field, args};
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, http};
use serde_json::json;

#[test]
fn delivery_that_is_published_again_keeps_its_attributes() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("q");
    let event = json!({"specversion": "1.0", "id": "e1", "source": "/shop", "subject": "s", "type": "paid"});
    let structured = [("Content-Type", "Application/CloudEvents+JSON")];
    let path = "/v1/queues/q/events";
    assert_eq!(
        http::Client::new(&address)
            .headers(&structured)
            .send_text(&format!("POST {path}"), &event.to_string())
            .status,
        202
    );
    let (_, delivery) = client.get("q").expect("the event");
    let mut subscriber = Sse::open(&address, "topic=retry", &[]);
    client.publish(1, "amq.topic", "retry", 0, &delivery.properties, &delivery.body);
    let received = subscriber.next_event().json();
    for name in ["id", "source", "subject", "type"] {
        assert_eq!(received[name], event[name], "{received}");
    }
}

#[test]
fn message_that_contradicts_copied_headers_is_a_new_event() {
    let gateway = Gateway::start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let mut subscriber = Sse::open(&gateway.address("http"), "topic=t", &[]);
    for (second_id, other, message_id) in
        [("e1", "ce-other", Some("own")), ("e2", "ce-other", None), ("e1", "ce-replyto", None)]
    {
        let headers = [("ce-id", "e1"), ("cloudEvents:id", second_id), ("ce-source", "/shop"), (other, "x")];
        let flags = property::HEADERS | message_id.map_or(0, |_| property::MESSAGE_ID);
        let properties = args().short(flags).table(&headers.map(|(name, text)| (name, Field::Text(text))));
        let properties = message_id.into_iter().fold(properties, |properties, id| properties.text(id));
        client.publish(1, "amq.topic", "t", 0, &properties.0, b"x");
        let received = subscriber.next_event().json();
        assert_eq!(received["source"], "///amq.topic", "{received}");
        assert_ne!(received["id"], "e1", "{received}");
    }
}

#[test]
fn agent_media_types_are_case_insensitive() {
    let config = "[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.1/32\"]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut responses = vec![("Text/Event-Stream", "data: streamed\n\n"), ("TEXT/Plain", "plain")];
    let hook = Receiver::with(move |_| {
        let (media_type, body) = responses.pop().expect("two requests");
        Reaction::Respond(200, format!("Content-Type: {media_type}\r\n"), body.into())
    });
    let url = hook.url().replace('?', "%3F").replace('=', "%3D");
    let path = format!("/a2a/agents/a/card?hook={url}");
    assert!(gateway.http().send_bytes(&format!("PUT {path}"), br#"{"name":"a"}"#).status < 300);
    let client = Client::new(&gateway, "/a2a/agents/a");
    let response = client.call("SendMessage", &text_message("1", "hi"));
    assert_eq!(response["message"]["parts"][0]["text"], "plain", "{response}");
    let response = client.call("SendMessage", &text_message("2", "hi"));
    assert_eq!(response["message"]["parts"][0]["text"], "streamed", "{response}");
}
