//! Sends recorded requests the way `tests/compat/record/server.py` sent them.

use harness::bunqueue::{Bunqueue, Value as Packed};
use harness::messagex::MessageX;
use harness::{Gateway, http};
use serde_json::{Value, json};

pub(super) struct Client<'a> {
    gateway: &'a Gateway,
    messagex: MessageX,
    bunqueue: Bunqueue,
}

impl<'a> Client<'a> {
    pub(super) fn connect(gateway: &'a Gateway) -> Self {
        let messagex = MessageX::connect(&gateway.address("messagex"));
        Self { gateway, messagex, bunqueue: Bunqueue::connect(&gateway.address("bunqueue")) }
    }

    /// Sends `METHOD /path` as the administrator and returns the response with its body unread.
    pub(super) fn open(&self, listener: &str, request: &str, body: &Value) -> http::Stream {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let is_event = body.get("specversion").is_some();
        let content_type = if is_event { "application/cloudevents+json" } else { "application/json" };
        let headers = [("Authorization", "Bearer compat"), ("Content-Type", content_type)];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::open(&self.gateway.address(listener), method, path, &headers, body.as_bytes()).expect(request)
    }

    /// Sends a MessageX command, bunqueue command or HTTP request, and returns the reply as JSON.
    pub(super) fn call(&mut self, listener: &str, request: &str, body: &Value) -> Value {
        let fields = if body.is_null() { json!({}) } else { body.clone() };
        match listener {
            "messagex" => self.messagex.call(request, fields).unwrap_or_else(|error| json!(error.message)),
            "bunqueue" => to_json(&self.bunqueue.try_call(request, to_packed(&fields)).expect(request)),
            _ => self.open(listener, request, body).finish().expect(request).json(),
        }
    }
}

fn to_packed(value: &Value) -> Packed {
    match value {
        Value::Null => Packed::Nil,
        Value::Bool(flag) => Packed::Bool(*flag),
        Value::Number(number) => Packed::Number(number.as_f64().expect("a finite number")),
        Value::String(text) => Packed::Text(text.clone()),
        Value::Array(items) => Packed::List(items.iter().map(to_packed).collect()),
        Value::Object(map) => Packed::Map(map.iter().map(|(k, v)| (k.clone(), to_packed(v))).collect()),
    }
}

fn to_json(value: &Packed) -> Value {
    match value {
        Packed::Absent | Packed::Nil => Value::Null,
        Packed::Bool(flag) => json!(flag),
        Packed::Number(number) => json!(number),
        Packed::Text(text) => json!(text),
        Packed::List(items) => items.iter().map(to_json).collect(),
        Packed::Map(map) => map.iter().map(|(k, v)| (k.clone(), to_json(v))).collect(),
        other => panic!("{other:?} has no JSON form"),
    }
}
