//! The errors that invalid frames and unsupported links get.

use harness::peers::amqp::v1::{Amqp10, Message, Value, code, composite, source, string, target};
use harness::{Gateway, Options};

const FRAMING_ERROR: &str = "close amqp:connection:framing-error";
const DECODE_ERROR: &str = "close amqp:decode-error";
const NOT_IMPLEMENTED: &str = "detach amqp:not-implemented";
const QUEUE: &str = "/queues/q";

/// A description, the expected error, and the input.
type Case = (&'static str, &'static str, fn(&mut Amqp10));

const CASES: &[Case] = &[
    ("a frame smaller than its header", FRAMING_ERROR, |client| client.bytes(&[0, 0, 0, 7, 2, 0, 0, 0])),
    ("a frame above the maximum", FRAMING_ERROR, |client| client.bytes(&[0, 2, 0, 1, 2, 0, 0, 0])),
    ("an offset inside the header", FRAMING_ERROR, |client| client.bytes(&[0, 0, 0, 8, 1, 0, 0, 0])),
    ("an offset beyond the frame", FRAMING_ERROR, |client| client.bytes(&[0, 0, 0, 8, 3, 0, 0, 0])),
    ("an unknown frame type", FRAMING_ERROR, |client| client.frame(2, 0, &[])),
    ("a truncated value", DECODE_ERROR, |client| {
        let end = composite(code::END, vec![Value::Null]).encode();
        client.frame(0, 0, &end[..end.len() - 1]);
    }),
    ("a value that is nested too deep", DECODE_ERROR, |client| {
        let nested = (0..100).fold(Value::Null, |inner, _| Value::List(vec![inner]));
        // The last field of `flow` is a map of any values.
        let mut fields = Vec::from([0, 100, 0, 100].map(Value::Uint));
        fields.resize(10, Value::Null);
        fields.push(Value::Map(vec![(Value::Symbol("deep".to_owned()), nested)]));
        client.perform(code::FLOW, fields);
    }),
    ("an unknown handle", "end amqp:session:unattached-handle", |client| {
        client.transfer(7, &Message::new("lost"), false);
    }),
    ("a handle in use", "end amqp:session:handle-in-use", |client| {
        let handle = client.attach(target(Some(QUEUE))).expect("a sender");
        client.send_attach("second", handle, target(Some(QUEUE)), false);
    }),
    ("a channel without a session", "close amqp:illegal-state", |client| {
        client.frame(0, 5, &composite(code::DETACH, vec![Value::Uint(0)]).encode());
    }),
    ("an oversized message", "end amqp:link:message-size-exceeded", |client| {
        let handle = client.attach(target(Some(QUEUE))).expect("a sender");
        client.transfer(handle, &Message::new(vec![0; 300_000]), false);
    }),
    ("a transaction coordinator", NOT_IMPLEMENTED, |client| {
        client.send_attach("transactions", 0, composite(code::COORDINATOR, Vec::new()), false);
    }),
    ("an unknown filter", NOT_IMPLEMENTED, |client| {
        let filter = ("apache.org:selector-filter:string", string("colour = 'red'"));
        client.send_attach("filtered", 0, source(QUEUE, Some(filter)), false);
    }),
];

#[test]
fn bad_input_gets_its_error_condition_while_another_client_keeps_working() {
    let gateway = Gateway::start_with(Options::default().config("limits.message_bytes_max = 200000"));
    let mut bystander = Amqp10::connect(&gateway);
    bystander.declare("q", &[]);
    let sender = bystander.attach(target(Some(QUEUE))).unwrap();
    bystander.consume(source(QUEUE, None), 100).unwrap();
    for (description, expected, send) in CASES {
        let mut client = Amqp10::connect(&gateway);
        send(&mut client);
        let error = client.error();
        assert!(error.starts_with(&format!("{expected}: ")), "{description}: {error}");

        bystander.send(sender, &Message::new(*description)).unwrap();
        let delivery = bystander.receive().unwrap();
        assert_eq!(delivery.message.text(), *description);
        bystander.settle(delivery.id, code::ACCEPTED);
    }
}
