//! Sends recorded requests the way `tests/compat/record/server.py` sent them.

use harness::bunqueue::{Bunqueue, Value as MsgPack};
use harness::messagex::MessageX;
use harness::{Gateway, http};
use serde_json::{Value, json};

pub(crate) struct Client<'a> {
    gateway: &'a Gateway,
    messagex: MessageX,
    bunqueue: Bunqueue,
}

impl<'a> Client<'a> {
    pub(crate) fn connect(gateway: &'a Gateway) -> Self {
        let messagex = MessageX::connect(&gateway.address("messagex"));
        Self { gateway, messagex, bunqueue: Bunqueue::connect(&gateway.address("bunqueue")) }
    }

    /// Returns a client of an HTTP listener that is logged in as the administrator.
    pub(crate) fn http(&self, listener: &str) -> http::Client {
        self.gateway.http_on(listener).token("compat").labelling_events()
    }

    /// Sends a MessageX command, bunqueue command or HTTP request, and returns the reply as JSON.
    pub(crate) fn call(&mut self, listener: &str, request: &str, body: &Value) -> Value {
        let fields = if body.is_null() { json!({}) } else { body.clone() };
        match listener {
            "messagex" => self.messagex.call(request, fields).unwrap_or_else(|error| json!(error.message)),
            "bunqueue" => to_json(&self.bunqueue.try_call(request, to_msgpack(&fields)).expect(request)),
            _ => self.http(listener).send(request, body).json(),
        }
    }

    /// Sends a recorded request. A login may be refused, so its reply is only the outcome.
    pub(crate) fn replay(&mut self, check: &Value) -> Value {
        let [listener, request] = ["listener", "request"].map(|key| check[key].as_str().expect(key));
        let body = &check["body"];
        if request == "AUTH" {
            let reply = MessageX::connect(&self.gateway.address(listener)).call(request, body.clone());
            return json!({"success": reply.is_ok()});
        }
        match check["authorization"].as_str() {
            Some(login) => {
                json!({"status": self.http(listener).authorization(login).open(request, body).status})
            }
            None => self.call(listener, request, body),
        }
    }
}

fn to_msgpack(value: &Value) -> MsgPack {
    match value {
        Value::Null => MsgPack::Nil,
        Value::Bool(flag) => MsgPack::Bool(*flag),
        Value::Number(number) => MsgPack::Number(number.as_f64().expect("a finite number")),
        Value::String(text) => MsgPack::Text(text.clone()),
        Value::Array(items) => MsgPack::List(items.iter().map(to_msgpack).collect()),
        Value::Object(map) => MsgPack::Map(map.iter().map(|(k, v)| (k.clone(), to_msgpack(v))).collect()),
    }
}

fn to_json(value: &MsgPack) -> Value {
    match value {
        MsgPack::Absent | MsgPack::Nil => Value::Null,
        MsgPack::Bool(flag) => json!(flag),
        MsgPack::Number(number) => json!(number),
        MsgPack::Text(text) => json!(text),
        MsgPack::List(items) => items.iter().map(to_json).collect(),
        MsgPack::Map(map) => map.iter().map(|(k, v)| (k.clone(), to_json(v))).collect(),
        other => panic!("{other:?} has no JSON form"),
    }
}
