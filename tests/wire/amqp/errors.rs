//! Compares each error's scope, code, text and method with RabbitMQ 3.10. Comments mark intended differences.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Args, Field, args};

type Trigger = fn(&mut Amqp);

fn declare_args(queue: &str, flags: u8, arguments: &[(&str, Field)]) -> Args {
    args().short(0).text(queue).octet(flags).table(arguments)
}

/// Sends a declaration that is expected to fail.
fn declare_invalid(client: &mut Amqp, flags: u8, arguments: &[(&str, Field)]) {
    client.send_declare(1, "qa", flags, arguments);
}

/// Declares `queue` twice, with different flags or arguments.
fn redeclare(client: &mut Amqp, queue: &str, first: (u8, &[(&str, Field)]), second: (u8, &[(&str, Field)])) {
    client.send_declare(1, queue, first.0, first.1);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_declare(1, queue, second.0, second.1);
}

fn bind(client: &mut Amqp, queue: &str, exchange: &str, arguments: &[(&str, Field)]) {
    client.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text(queue).text(exchange).text("k").octet(0).table(arguments),
    );
}

fn declare_exchange(client: &mut Amqp, name: &str, kind: &str, flags: u8, arguments: &[(&str, Field)]) {
    client.send_method(
        1,
        EXCHANGE_DECLARE,
        args().short(0).text(name).text(kind).octet(flags).table(arguments),
    );
}

fn consume(client: &mut Amqp, queue: &str, tag: &str, flags: u8, arguments: &[(&str, Field)]) {
    client.send_method(1, BASIC_CONSUME, args().short(0).text(queue).text(tag).octet(flags).table(arguments));
}

/// Each case has a name, the action that triggers the error, and the expected summary of the close method:
/// its scope, code and text, and the `class.method` that caused it.
#[rustfmt::skip]
const CASES: &[(&str, Trigger, &str)] = &[
    // Connection and framing.
    ("open twice", |client| client.send_method(1, CHANNEL_OPEN, args().text("")), "connection 504 CHANNEL_ERROR - second 'channel.open' seen 20.10"),
    ("unopened channel", |client| client.send_declare(5, "x", 0, &[]), "connection 504 CHANNEL_ERROR - expected 'channel.open' 50.10"),
    ("queue.declare on channel 0", |client| client.send_declare(0, "x", 0, &[]), "connection 504 CHANNEL_ERROR - unexpected method in connection state running 50.10"),
    ("connection method on channel 1", |client| client.send_method(1, CONNECTION_OPEN, args().text("/").text("").octet(0)), "connection 503 COMMAND_INVALID - unimplemented method 10.40"),
    ("connection.open again", |client| client.send_method(0, CONNECTION_OPEN, args().text("/").text("").octet(0)), "connection 504 CHANNEL_ERROR - unexpected method in connection state running 10.40"),
    ("tune-ok again", |client| client.send_method(0, CONNECTION_TUNE_OK, args().short(1).long(4096).short(0)), "connection 504 CHANNEL_ERROR - unexpected method in connection state running 10.31"),
    ("bad frame end", |client| client.bytes(&[8, 0, 0, 0, 0, 0, 0, 0]), "connection 501 FRAME_ERROR - type 8, all octets = <<>>: {invalid_frame_end_marker,0} 0.0"),
    ("bad frame type", |client| client.bytes(&[9, 0, 0, 0, 0, 0, 0, FRAME_END]), "connection 501 FRAME_ERROR - type 9, all octets = <<>>: unknown_frame 0.0"),
    ("too large frame", |client| client.bytes(&[3, 0, 1, 0, 3, 0x0d, 0x40]), "connection 501 FRAME_ERROR - type 3, all octets = <<>>: {frame_too_large,200000,131064} 0.0"),
    ("heartbeat on channel 1", |client| client.frame(FRAME_HEARTBEAT, 1, &[]), "connection 505 UNEXPECTED_FRAME - type 8, all octets = <<>> 0.0"),
    // RabbitMQ closes the socket without an error.
    ("unknown class", |client| client.send_method(1, (99, 10), args()), "connection 503 COMMAND_INVALID - unknown method 99.10"),
    ("unknown method", |client| client.send_method(1, (50, 99), args()), "connection 503 COMMAND_INVALID - unknown method 50.99"),
    ("bad field table", |client| client.send_method(1, QUEUE_DECLARE, args().short(0).text("x").octet(0).long_text(&[1, b'k', b'?'])), "connection 502 SYNTAX_ERROR - malformed field table 50.10"),
    ("truncated arguments", |client| client.send_method(1, QUEUE_DECLARE, args().short(0)), "connection 501 FRAME_ERROR - cannot decode <<>> 50.10"),
    ("header without publish", |client| client.frame(FRAME_HEADER, 1, &args().short(BASIC_CLASS).short(0).longlong(0).short(0).0), "connection 505 UNEXPECTED_FRAME - expected method frame, got non method frame instead 0.0"),
    ("body without header", |client| client.frame(FRAME_BODY, 1, b"x"), "connection 505 UNEXPECTED_FRAME - expected method frame, got non method frame instead 0.0"),
    ("method instead of header", |client| { let publish = args().short(0).text("").text("x").octet(0); client.send_method(1, BASIC_PUBLISH, publish.clone()); client.send_method(1, BASIC_PUBLISH, publish); }, "connection 505 UNEXPECTED_FRAME - expected content header for class 60, got non content header frame instead 60.40"),
    ("header of another class", |client| { client.send_method(1, BASIC_PUBLISH, args().short(0).text("").text("x").octet(0)); client.frame(FRAME_HEADER, 1, &args().short(61).short(0).longlong(0).short(0).0); }, "connection 505 UNEXPECTED_FRAME - expected content header for class 60, got one for class 61 instead 60.40"),
    ("nonzero header weight", |client| { client.send_method(1, BASIC_PUBLISH, args().short(0).text("").text("x").octet(0)); client.frame(FRAME_HEADER, 1, &args().short(BASIC_CLASS).short(1).longlong(0).short(0).0); }, "connection 505 UNEXPECTED_FRAME - expected content header for class 60, got non content header frame instead 60.40"),
    ("immediate", |client| client.publish(1, "", "x", IMMEDIATE, NO_PROPERTIES, b""), "connection 540 NOT_IMPLEMENTED - immediate=true 60.40"),
    // Publishing.
    ("unknown exchange", |client| client.publish(1, "nosuchx", "x", 0, NO_PROPERTIES, b"x"), "channel 404 NOT_FOUND - no exchange 'nosuchx' in vhost '/' 60.40"),
    ("internal exchange", |client| { declare_exchange(client, "intx", "direct", INTERNAL, &[]); client.expect_method(EXCHANGE_DECLARE_OK); client.publish(1, "intx", "x", 0, NO_PROPERTIES, b"x"); }, "channel 403 ACCESS_REFUSED - cannot publish to internal exchange 'intx' in vhost '/' 60.40"),
    ("bad expiration", |client| client.publish(1, "", "x", 0, &args().short(property::EXPIRATION).text("abc").0, b"x"), "channel 406 PRECONDITION_FAILED - invalid expiration 'abc': no_integer 60.40"),
    ("negative expiration", |client| client.publish(1, "", "x", 0, &args().short(property::EXPIRATION).text("-1").0, b"x"), "channel 406 PRECONDITION_FAILED - invalid expiration '-1': {value_negative,-1} 60.40"),
    ("bad user-id", |client| client.publish(1, "", "x", 0, &args().short(property::USER_ID).text("bob").0, b"x"), "channel 406 PRECONDITION_FAILED - user_id property set to 'bob' but authenticated user was 'guest' 60.40"),
    ("CC that is not an array", |client| client.publish(1, "", "x", 0, &args().short(property::HEADERS).table(&[("CC", Field::Text("a"))]).0, b"x"), "channel 406 PRECONDITION_FAILED - invalid message: {unacceptable_type_in_header,\"CC\",longstr} 60.40"),
    // Queues.
    ("passive queue", |client| client.send_declare(1, "nosuch", PASSIVE, &[]), "channel 404 NOT_FOUND - no queue 'nosuch' in vhost '/' 50.10"),
    ("reserved queue name", |client| client.send_declare(1, "amq.foo", 0, &[]), "channel 403 ACCESS_REFUSED - queue name 'amq.foo' contains reserved prefix 'amq.*' 50.10"),
    ("bad x-message-ttl", |client| declare_invalid(client, 0, &[("x-message-ttl", Field::Text("x"))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-message-ttl' for queue 'qa' in vhost '/': \"expected integer, got longstr\" 50.10"),
    ("negative x-message-ttl", |client| declare_invalid(client, 0, &[("x-message-ttl", Field::Int(-1))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-message-ttl' for queue 'qa' in vhost '/': {value_negative,-1} 50.10"),
    ("x-expires 0", |client| declare_invalid(client, 0, &[("x-expires", Field::Int(0))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-expires' for queue 'qa' in vhost '/': {value_zero,0} 50.10"),
    ("bad overflow", |client| declare_invalid(client, 0, &[("x-overflow", Field::Text("x"))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-overflow' for queue 'qa' in vhost '/': invalid_overflow 50.10"),
    ("bad queue type", |client| declare_invalid(client, 0, &[("x-queue-type", Field::Text("foo"))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-queue-type' for queue 'qa' in vhost '/': \"unsupported queue type 'foo'\" 50.10"),
    ("priority 300", |client| declare_invalid(client, 0, &[("x-max-priority", Field::Int(300))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-max-priority' for queue 'qa' in vhost '/': {max_value_exceeded,300} 50.10"),
    ("dead-letter key alone", |client| declare_invalid(client, 0, &[("x-dead-letter-routing-key", Field::Text("x"))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-dead-letter-routing-key' for queue 'qa' in vhost '/': routing_key_but_no_dlx_defined 50.10"),
    ("quorum non-durable", |client| declare_invalid(client, 0, &[("x-queue-type", Field::Text("quorum"))]), "channel 406 PRECONDITION_FAILED - invalid property 'non-durable' for queue 'qa' in vhost '/' 50.10"),
    ("quorum exclusive", |client| declare_invalid(client, DURABLE | EXCLUSIVE, &[("x-queue-type", Field::Text("quorum"))]), "channel 406 PRECONDITION_FAILED - invalid property 'exclusive-owner' for queue 'qa' in vhost '/' 50.10"),
    ("quorum auto-delete", |client| declare_invalid(client, DURABLE | AUTO_DELETE, &[("x-queue-type", Field::Text("quorum"))]), "channel 406 PRECONDITION_FAILED - invalid property 'auto-delete' for queue 'qa' in vhost '/' 50.10"),
    ("quorum priority", |client| declare_invalid(client, DURABLE, &[("x-queue-type", Field::Text("quorum")), ("x-max-priority", Field::Int(3))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-max-priority' for queue 'qa' in vhost '/' of queue type rabbit_quorum_queue 50.10"),
    ("quorum server-named", |client| client.send_declare(1, "", DURABLE, &[("x-queue-type", Field::Text("quorum"))]), "channel 406 PRECONDITION_FAILED - Cannot declare a server-named queue for type rabbit_quorum_queue 50.10"),
    ("stream exclusive", |client| declare_invalid(client, DURABLE | EXCLUSIVE, &[("x-queue-type", Field::Text("stream"))]), "channel 406 PRECONDITION_FAILED - invalid property 'exclusive-owner' for queue 'qa' in vhost '/' 50.10"),
    ("stream ttl", |client| declare_invalid(client, DURABLE, &[("x-queue-type", Field::Text("stream")), ("x-message-ttl", Field::Int(1))]), "channel 406 PRECONDITION_FAILED - invalid arg 'x-message-ttl' for queue 'qa' in vhost '/' of queue type rabbit_stream_queue 50.10"),
    ("redeclare with different durable", |client| redeclare(client, "q1", (0, &[]), (DURABLE, &[])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'durable' for queue 'q1' in vhost '/': received 'true' but current is 'false' 50.10"),
    ("redeclare with different exclusive", |client| redeclare(client, "q2", (0, &[]), (EXCLUSIVE, &[])), "channel 405 RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'q2' in vhost '/'. It could be originally declared on another connection or the exclusive property value does not match that of the original declaration. 50.10"),
    ("redeclare with different auto-delete", |client| redeclare(client, "q3", (0, &[]), (AUTO_DELETE, &[])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'auto_delete' for queue 'q3' in vhost '/': received 'true' but current is 'false' 50.10"),
    ("redeclare with different ttl", |client| redeclare(client, "q4", (0, &[("x-message-ttl", Field::Int(1000))]), (0, &[("x-message-ttl", Field::Int(2000))])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'q4' in vhost '/': received '2000' but current is '1000' 50.10"),
    ("ttl missing", |client| redeclare(client, "q5", (0, &[("x-message-ttl", Field::Int(1000))]), (0, &[])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'q5' in vhost '/': received none but current is the value '1000' of type 'signedint' 50.10"),
    ("ttl added", |client| redeclare(client, "q6", (0, &[]), (0, &[("x-message-ttl", Field::Int(2000))])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'q6' in vhost '/': received the value '2000' of type 'signedint' but current is none 50.10"),
    ("type added", |client| redeclare(client, "q7", (DURABLE, &[]), (DURABLE, &[("x-queue-type", Field::Text("quorum"))])), "channel 406 PRECONDITION_FAILED - inequivalent arg 'x-queue-type' for queue 'q7' in vhost '/': received the value 'quorum' of type 'longstr' but current is none 50.10"),
    ("purge of a missing resource", |client| client.send_method(1, QUEUE_PURGE, args().short(0).text("nosuch").octet(0)), "channel 404 NOT_FOUND - no queue 'nosuch' in vhost '/' 50.30"),
    ("empty queue name before any declare", |client| client.send_method(1, QUEUE_PURGE, args().short(0).text("").octet(0)), "channel 404 NOT_FOUND - no previously declared queue 50.30"),
    ("delete of a full queue if empty", |client| { client.declare("full"); client.publish(1, "", "full", 0, NO_PROPERTIES, b"x"); client.send_method(1, QUEUE_DELETE, args().short(0).text("full").octet(IF_EMPTY)); }, "channel 406 PRECONDITION_FAILED - queue 'full' in vhost '/' not empty 50.40"),
    ("delete of a used queue if unused", |client| { client.declare("used"); client.consume("used", "t", 0); client.send_method(1, QUEUE_DELETE, args().short(0).text("used").octet(IF_UNUSED)); }, "channel 406 PRECONDITION_FAILED - queue 'used' in vhost '/' in use 50.40"),
    // Bindings.
    ("bind no queue", |client| bind(client, "nosuch", "amq.direct", &[]), "channel 404 NOT_FOUND - no queue 'nosuch' in vhost '/' 50.20"),
    ("bind no exchange", |client| { client.declare("bq"); bind(client, "bq", "nosuchx", &[]); }, "channel 404 NOT_FOUND - no exchange 'nosuchx' in vhost '/' 50.20"),
    // Unlike RabbitMQ without its event plugin, the text names the replacement.
    ("bind RabbitMQ's event exchange", |client| { client.declare("bq"); bind(client, "bq", "amq.rabbitmq.event", &[]); }, "channel 404 NOT_FOUND - no exchange 'amq.rabbitmq.event' in vhost '/'; use 'amq.framegate.event' for the server's events 50.20"),
    ("bind the default exchange", |client| { client.declare("bq"); bind(client, "bq", "", &[]); }, "channel 403 ACCESS_REFUSED - operation not permitted on the default exchange 50.20"),
    ("bad x-match", |client| { client.declare("bq"); bind(client, "bq", "amq.headers", &[("x-match", Field::Text("zzz"))]); }, "channel 406 PRECONDITION_FAILED - Invalid x-match field value <<\"zzz\">>; expected all, any, all-with-x, or any-with-x 50.20"),
    // Exchanges.
    ("passive exchange", |client| declare_exchange(client, "nosuch", "direct", PASSIVE, &[]), "channel 404 NOT_FOUND - no exchange 'nosuch' in vhost '/' 40.10"),
    ("reserved exchange name", |client| declare_exchange(client, "amq.foo", "direct", 0, &[]), "channel 403 ACCESS_REFUSED - exchange name 'amq.foo' contains reserved prefix 'amq.*' 40.10"),
    ("exchange without a name", |client| declare_exchange(client, "", "direct", 0, &[]), "channel 403 ACCESS_REFUSED - operation not permitted on the default exchange 40.10"),
    ("passive exchange without a name", |client| declare_exchange(client, "", "direct", PASSIVE, &[]), "channel 403 ACCESS_REFUSED - operation not permitted on the default exchange 40.10"),
    // RabbitMQ 3.10 closes the connection with 503, but current clients expect 406.
    ("unknown exchange type", |client| declare_exchange(client, "xx", "foo", 0, &[]), "channel 406 PRECONDITION_FAILED - unknown exchange type 'foo' 40.10"),
    ("redeclare with different exchange type", |client| declare_exchange(client, "amq.direct", "fanout", DURABLE, &[]), "channel 406 PRECONDITION_FAILED - inequivalent arg 'type' for exchange 'amq.direct' in vhost '/': received 'fanout' but current is 'direct' 40.10"),
    ("redeclare with different exchange durable", |client| declare_exchange(client, "amq.direct", "direct", 0, &[]), "channel 406 PRECONDITION_FAILED - inequivalent arg 'durable' for exchange 'amq.direct' in vhost '/': received 'false' but current is 'true' 40.10"),
    ("redeclare with different alternate exchange", |client| { declare_exchange(client, "aex", "direct", 0, &[("alternate-exchange", Field::Text("a"))]); client.expect_method(EXCHANGE_DECLARE_OK); declare_exchange(client, "aex", "direct", 0, &[]); }, "channel 406 PRECONDITION_FAILED - inequivalent arg 'alternate-exchange' for exchange 'aex' in vhost '/': received none but current is the value 'a' of type 'longstr' 40.10"),
    ("delete the default exchange", |client| client.send_method(1, EXCHANGE_DELETE, args().short(0).text("").octet(0)), "channel 403 ACCESS_REFUSED - operation not permitted on the default exchange 40.20"),
    ("delete amq.direct", |client| client.send_method(1, EXCHANGE_DELETE, args().short(0).text("amq.direct").octet(0)), "channel 403 ACCESS_REFUSED - deletion of system exchange 'amq.direct' in vhost '/' not allowed 40.20"),
    ("delete a used exchange if unused", |client| { declare_exchange(client, "usedx", "direct", 0, &[]); client.expect_method(EXCHANGE_DECLARE_OK); client.declare("uq"); bind(client, "uq", "usedx", &[]); client.expect_method(QUEUE_BIND_OK); client.send_method(1, EXCHANGE_DELETE, args().short(0).text("usedx").octet(IF_UNUSED)); }, "channel 406 PRECONDITION_FAILED - exchange 'usedx' in vhost '/' in use 40.20"),
    ("exchange.bind of a missing resource", |client| client.send_method(1, EXCHANGE_BIND, args().short(0).text("nosuch").text("amq.direct").text("").octet(0).table(&[])), "channel 404 NOT_FOUND - no exchange 'nosuch' in vhost '/' 40.30"),
    ("exchange.bind of the default", |client| client.send_method(1, EXCHANGE_BIND, args().short(0).text("amq.direct").text("").text("").octet(0).table(&[])), "channel 403 ACCESS_REFUSED - operation not permitted on the default exchange 40.30"),
    // Consumers.
    ("consume a missing queue", |client| consume(client, "nosuch", "t", 0, &[]), "channel 404 NOT_FOUND - no queue 'nosuch' in vhost '/' 60.20"),
    ("duplicate consumer tag", |client| { client.declare("ct1"); client.consume("ct1", "t", 0); consume(client, "ct1", "t", 0, &[]); }, "connection 530 NOT_ALLOWED - attempt to reuse consumer tag 't' 60.20"),
    ("beside an exclusive consumer", |client| { client.declare("ct2"); client.consume("ct2", "t", EXCLUSIVE); consume(client, "ct2", "u", 0, &[]); }, "channel 403 ACCESS_REFUSED - queue 'ct2' in vhost '/' in exclusive use 60.20"),
    ("exclusive beside a consumer", |client| { client.declare("ct3"); client.consume("ct3", "t", 0); consume(client, "ct3", "u", EXCLUSIVE, &[]); }, "channel 403 ACCESS_REFUSED - queue 'ct3' in vhost '/' in exclusive use 60.20"),
    ("bad x-priority", |client| { client.declare("ct4"); consume(client, "ct4", "t", 0, &[("x-priority", Field::Text("x"))]); }, "channel 406 PRECONDITION_FAILED - invalid arg 'x-priority' for queue 'ct4' in vhost '/': \"expected integer, got longstr\" 60.20"),
    ("get of a missing resource", |client| client.send_method(1, BASIC_GET, args().short(0).text("nosuch").octet(0)), "channel 404 NOT_FOUND - no queue 'nosuch' in vhost '/' 60.70"),
    ("unknown tag", |client| client.ack(99, false), "channel 406 PRECONDITION_FAILED - unknown delivery tag 99 60.80"),
    ("tag 0", |client| client.ack(0, false), "channel 406 PRECONDITION_FAILED - unknown delivery tag 0 60.80"),
    ("multiple ack without deliveries", |client| client.ack(5, true), "channel 406 PRECONDITION_FAILED - unknown delivery tag 5 60.80"),
    ("reject of an unknown tag", |client| client.send_method(1, BASIC_REJECT, args().longlong(9).octet(0)), "channel 406 PRECONDITION_FAILED - unknown delivery tag 9 60.90"),
    ("qos by size", |client| client.send_method(1, BASIC_QOS, args().long(10).short(0).octet(0)), "connection 540 NOT_IMPLEMENTED - prefetch_size!=0 (10) 60.10"),
    ("recover without requeue", |client| client.send_method(1, BASIC_RECOVER, args().octet(0)), "connection 540 NOT_IMPLEMENTED - requeue=false 60.110"),
    ("flow off", |client| client.send_method(1, CHANNEL_FLOW, args().octet(0)), "connection 540 NOT_IMPLEMENTED - active=false 20.20"),
    ("quorum with global qos", |client| { client.send_declare(1, "pqq", DURABLE, &[("x-queue-type", Field::Text("quorum"))]); client.expect_method(QUEUE_DECLARE_OK); client.send_method(1, BASIC_QOS, args().long(0).short(1).octet(1)); client.expect_method(BASIC_QOS_OK); consume(client, "pqq", "t", 0, &[]); }, "connection 540 NOT_IMPLEMENTED - queue 'pqq' in vhost '/' does not support global qos 60.20"),
    // Transactions, confirms and direct reply-to.
    ("tx, then confirm", |client| { client.send_method(1, TX_SELECT, args()); client.expect_method(TX_SELECT_OK); client.send_method(1, CONFIRM_SELECT, args().octet(0)); }, "channel 406 PRECONDITION_FAILED - cannot switch from tx to confirm mode 85.10"),
    ("confirm, then tx", |client| { client.send_method(1, CONFIRM_SELECT, args().octet(0)); client.expect_method(CONFIRM_SELECT_OK); client.send_method(1, TX_SELECT, args()); }, "channel 406 PRECONDITION_FAILED - cannot switch from confirm to tx mode 90.10"),
    ("commit without tx", |client| client.send_method(1, TX_COMMIT, args()), "channel 406 PRECONDITION_FAILED - channel is not transactional 90.20"),
    ("rollback without tx", |client| client.send_method(1, TX_ROLLBACK, args()), "channel 406 PRECONDITION_FAILED - channel is not transactional 90.30"),
    ("replies with ack", |client| consume(client, "amq.rabbitmq.reply-to", "t", 0, &[]), "channel 406 PRECONDITION_FAILED - reply consumer cannot acknowledge 60.20"),
    ("replies without consumer", |client| client.publish(1, "", "x", 0, &args().short(property::REPLY_TO).text("amq.rabbitmq.reply-to").0, b""), "channel 406 PRECONDITION_FAILED - fast reply consumer does not exist 60.40"),
    ("unknown reply queue", |client| client.send_declare(1, "amq.rabbitmq.reply-to.foo", PASSIVE, &[]), "channel 404 NOT_FOUND - no queue 'amq.rabbitmq.reply-to.foo' in vhost '/' 50.10"),
];

/// Reads until the channel or connection is closed, and returns the error.
fn read_close(client: &mut Amqp) -> String {
    while let Some((kind, _, payload)) = client.next_frame() {
        let number = |index: usize| u16::from_be_bytes([payload[index], payload[index + 1]]);
        if kind == FRAME_METHOD && matches!((number(0), number(2)), CONNECTION_CLOSE | CHANNEL_CLOSE) {
            let id = (number(0), number(2));
            return harness::peers::amqp::ReceivedMethod { channel: 0, id, args: payload[4..].to_vec() }
                .summary();
        }
    }
    "the connection was dropped".to_owned()
}

#[test]
fn errors_match_rabbitmq() {
    let gateway = Gateway::start();
    let address = gateway.address("amqp");
    let mut mismatches = Vec::new();
    for (name, trigger, expected) in CASES {
        let mut client = Amqp::connect(&address);
        trigger(&mut client);
        let error = read_close(&mut client);
        if error != *expected {
            mismatches.push(format!("{name}:\n  expected {expected}\n  received {error}"));
        }
    }
    assert!(mismatches.is_empty(), "{} of {}:\n{}", mismatches.len(), CASES.len(), mismatches.join("\n"));
}

#[test]
fn exclusive_queue_is_locked_for_other_connections() {
    let gateway = Gateway::start();
    let address = gateway.address("amqp");
    let mut owner = Amqp::connect(&address);
    owner.send_declare(1, "exq", EXCLUSIVE, &[]);
    owner.expect_method(QUEUE_DECLARE_OK);
    let requests: &[(Args, MethodId)] = &[
        (declare_args("exq", EXCLUSIVE, &[]), QUEUE_DECLARE),
        (declare_args("exq", PASSIVE, &[]), QUEUE_DECLARE),
        (args().short(0).text("exq").text("t").octet(0).table(&[]), BASIC_CONSUME),
        (args().short(0).text("exq").octet(0), BASIC_GET),
        (args().short(0).text("exq").octet(0), QUEUE_PURGE),
        (args().short(0).text("exq").octet(0), QUEUE_DELETE),
        (args().short(0).text("exq").text("amq.direct").text("").octet(0).table(&[]), QUEUE_BIND),
    ];
    let mut other = Amqp::connect(&address);
    for (number, (arguments, (class, method))) in requests.iter().enumerate() {
        let channel = u16::try_from(number + 2).expect("channel fits in u16");
        other.open(channel);
        other.send(channel, *class, *method, arguments.clone());
        let error = read_close(&mut other);
        assert!(error.starts_with("channel 405 RESOURCE_LOCKED - cannot obtain exclusive access"), "{error}");
        assert!(error.ends_with(&format!("{class}.{method}")), "{error}");
        other.send_method(channel, CHANNEL_CLOSE_OK, args());
    }
    // Any connection may publish to an exclusive queue.
    other.publish(1, "", "exq", 0, NO_PROPERTIES, b"x");
    let received = harness::wait_until("the message", || owner.get("exq"));
    assert_eq!(received.1.body, b"x");
}

#[test]
fn idempotent_and_no_op_methods_succeed() {
    let gateway = Gateway::start();
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, QUEUE_DELETE, args().short(0).text("nosuch").octet(0));
    assert_eq!(client.expect_method(QUEUE_DELETE_OK).long_at(0), 0);
    client.send_method(1, EXCHANGE_DELETE, args().short(0).text("nosuch").octet(0));
    client.expect_method(EXCHANGE_DELETE_OK);
    client.declare("q");
    for exchange in ["amq.direct", "nosuchx"] {
        client.send_method(1, QUEUE_UNBIND, args().short(0).text("q").text(exchange).text("").table(&[]));
        client.expect_method(QUEUE_UNBIND_OK);
    }
    client.send_method(1, BASIC_CANCEL, args().text("nobody").octet(0));
    assert_eq!(client.expect_method(BASIC_CANCEL_OK).text_at(0), "nobody");
    client.ack(0, true);
    client.send_method(1, BASIC_NACK, args().longlong(0).octet(1));
    client.send_declare(
        1,
        "q",
        DURABLE,
        &[("x-unknown", Field::Int(1)), ("x-queue-type", Field::Text("classic"))],
    );
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_declare(1, "t", 0, &[("x-message-ttl", Field::Int(1000))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_declare(1, "t", 0, &[("x-message-ttl", Field::Long(1000))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_method(1, CHANNEL_FLOW, args().octet(1));
    client.expect_method(CHANNEL_FLOW_OK);
    client.send_method(1, ACCESS_REQUEST, args().text("/data").octet(0));
    assert_eq!(client.expect_method(ACCESS_REQUEST_OK).args, [0, 1]);
    client.send_method(0, CONNECTION_UPDATE_SECRET, args().long_text(b"secret").text("because"));
    client.expect_method(CONNECTION_UPDATE_SECRET_OK);
    client.send_declare(1, "amq.rabbitmq.reply-to", PASSIVE, &[]);
    let ok = client.expect_method(QUEUE_DECLARE_OK);
    assert_eq!((ok.text_at(0).as_str(), ok.long_at(ok.args.len() - 4)), ("amq.rabbitmq.reply-to", 1));
    // `channel_max` limits the number of channels, not their ids.
    client.open(3000);
}

#[test]
fn handshake_errors_match_rabbitmq() {
    let gateway = Gateway::start();
    let address = gateway.address("amqp");
    let mut unknown_vhost = Amqp::login(&address, "zzz");
    assert_eq!(unknown_vhost.method().summary(), "connection 530 NOT_ALLOWED - vhost zzz not found 10.40");

    let start_ok = |capabilities: bool, mechanism: &str, response: &[u8]| {
        let supported = Field::Table(vec![("authentication_failure_close", Field::Bool(true))]);
        let properties = if capabilities { vec![("capabilities", supported)] } else { Vec::new() };
        args().table(&properties).text(mechanism).long_text(response).text("en_US")
    };
    let reply_to = |arguments: Args| {
        let mut client = Amqp::raw(&address);
        client.expect_method(CONNECTION_START);
        client.send_method(0, CONNECTION_START_OK, arguments);
        client.next_frame().map(|(_, _, payload)| {
            let id =
                (u16::from_be_bytes([payload[0], payload[1]]), u16::from_be_bytes([payload[2], payload[3]]));
            harness::peers::amqp::ReceivedMethod { channel: 0, id, args: payload[4..].to_vec() }.summary()
        })
    };
    let refused = "connection 403 ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. \
                   For details see the broker logfile. 0.0";
    assert_eq!(reply_to(start_ok(true, "PLAIN", b"\0guest\0wrong")).as_deref(), Some(refused));
    assert_eq!(reply_to(start_ok(false, "PLAIN", b"\0guest\0wrong")), None);
    // RabbitMQ only logs these errors and closes the socket.
    let error =
        |mechanism, response: &[u8]| reply_to(start_ok(true, mechanism, response)).unwrap_or_default();
    let external = "connection 503 COMMAND_INVALID - invalid authentication mechanism 'EXTERNAL' 10.11";
    assert_eq!(error("EXTERNAL", b""), external);
    assert_eq!(
        error("FOO", b""),
        "connection 503 COMMAND_INVALID - unknown authentication mechanism 'FOO' 10.11"
    );
    assert_eq!(error("PLAIN", b"nonsense"), "connection 502 SYNTAX_ERROR - response invalid 10.11");
    assert_eq!(reply_to(start_ok(false, "EXTERNAL", b"")), None);
    let table = args().table(&[("LOGIN", Field::Text("guest")), ("PASSWORD", Field::Text("guest"))]).0;
    assert_eq!(reply_to(start_ok(true, "AMQPLAIN", &table[4..])).as_deref(), Some("10.30"));

    for (channel_max, frame_max, text) in [
        (2048, 131_072, "negotiated channel_max = 2048 is higher than the maximum allowed value (2047)"),
        (2047, 1_048_576, "negotiated frame_max = 1048576 is higher than the maximum allowed value (131072)"),
        (2047, 100, "negotiated frame_max = 100 is lower than the minimum allowed value (4096)"),
        (0, 131_072, "negotiated channel_max = 0 is higher than the maximum allowed value (2047)"),
    ] {
        let mut client = Amqp::raw(&address);
        client.expect_method(CONNECTION_START);
        client.send_method(0, CONNECTION_START_OK, start_ok(true, "PLAIN", b"\0guest\0guest"));
        client.expect_method(CONNECTION_TUNE);
        client.send_method(0, CONNECTION_TUNE_OK, args().short(channel_max).long(frame_max).short(0));
        assert_eq!(client.method().summary(), format!("connection 530 NOT_ALLOWED - {text} 10.31"));
    }
}
