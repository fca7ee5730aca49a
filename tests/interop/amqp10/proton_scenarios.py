"""Scenarios for Qpid Proton, including the conversion to and from AMQP 0-9-1."""

import contextlib
import hashlib
import uuid
from urllib.parse import quote

import pika
import proton
from harness import ADDRESS, ROUTING, TOPICS, URL, WAIT_S, main, scenario
from proton import Data, Delivery, Described, Endpoint, Link, Message, Terminus, symbol, ulong
from proton_client import Client, queue_address, settle, settled, unsettled

ID = uuid.UUID("00112233-4455-6677-8899-aabbccddeeff")


def typed(value):
    """Describes a value together with its AMQP type."""
    if isinstance(value, dict):
        return {str(key): typed(item) for key, item in value.items()}
    if isinstance(value, list):
        return [typed(item) for item in value]
    if isinstance(value, bytes | memoryview):
        return f"binary {bytes(value).hex()}"
    return f"{type(value).__name__} {value}"


def fields(value, names):
    return {name: getattr(value, name) for name in names}


def dynamic(terminus, capability):
    terminus.dynamic = True
    terminus.expiry_policy = Terminus.EXPIRE_WITH_LINK
    terminus.capabilities.put_object(proton.Array(proton.UNDESCRIBED, Data.SYMBOL, symbol(capability)))


def pika_channel(test):
    connection = pika.BlockingConnection(pika.URLParameters(URL))
    test.defer(connection.close)
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


def pika_get(test, suffix):
    _, properties, body = next(pika_channel(test).consume(test.name(suffix), auto_ack=True, inactivity_timeout=WAIT_S))
    return properties, body


def with_dead_letters(test, client, bodies):
    """Returns the addresses of a filled queue and of the queue for its dead letters."""
    dead = client.queue("dead")
    return client.queue(
        "q", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": test.name("dead")}, bodies
    ), dead


def route(test, kind, keys, subscriptions):
    client = Client(test)
    exchange = client.exchange("logs", kind)
    receivers = {}
    for index, bindings in enumerate(subscriptions):
        receivers[bindings] = client.receiver(client.queue(f"q{index}"))
        for binding in bindings:
            client.bind("logs", f"q{index}", binding)
    for key in keys:
        client.sender(f"{exchange}/{key}").send(key)
    for bindings, expected in subscriptions.items():
        test.expect(" ".join(bindings), receivers[bindings].drain(), expected)


def call_and_reply(test, client, replies, reply_address):
    server = Client(test)
    requests = server.queue("rpc")
    client.sender(requests).send(Message(body=20, id=ID, reply_to=reply_address))
    request = server.receiver(requests).accept()
    reply = Message(body=request.body + 1, correlation_id=request.id, address=request.reply_to)
    test.expect("outcome", server.sender(None).send(reply), "accepted")
    response = replies.accept()
    test.expect("reply", [response.body, response.correlation_id], [21, ID])


@scenario
def hello_world(test):
    client = Client(test)
    queue = client.queue("hello")
    test.expect("outcome", client.sender(queue).send("Hello World!"), "accepted")
    message = client.receiver(queue).accept()
    test.expect("body", message.body, "Hello World!")
    test.expect("first acquirer", message.first_acquirer, True)


@scenario
def work_queues(test):
    client = Client(test)
    queue = client.queue("tasks", bodies=[Message(body=f"task {n}", durable=True) for n in range(4)])
    slow, fast = client.receiver(queue), Client(test).receiver(queue)
    test.expect("slow worker", slow.take()[0].body, "task 0")
    test.expect("fast worker", [fast.accept().body for _ in range(3)], ["task 1", "task 2", "task 3"])
    client.close()
    message = fast.accept()
    test.expect("after the slow worker left", [message.body, message.first_acquirer], ["task 0", False])


@scenario
def publish_subscribe(test):
    route(test, "fanout", ["a", "b"], {("one",): ["a", "b"], ("two",): ["a", "b"]})


@scenario
def routing(test):
    route(test, *ROUTING)


@scenario
def topics(test):
    route(test, *TOPICS)


@scenario
def rpc(test):
    client = Client(test)
    replies = client.queue("replies")
    call_and_reply(test, client, client.receiver(replies), replies)


@scenario
def direct_reply_to(test):
    client = Client(test)
    replies = client.receiver(None, settled, lambda link: dynamic(link.source, "rabbitmq:volatile-queue"))
    replies.link.flow(1)
    address = replies.link.remote_source.address
    test.expect("address", address.startswith("/queues/amq.rabbitmq.reply-to."), True)
    call_and_reply(test, client, replies, address)


@scenario
def temporary_source(test):
    client = Client(test)
    replies = client.receiver(None, lambda link: dynamic(link.source, "temporary-queue"))
    address = replies.link.remote_source.address
    call_and_reply(test, client, replies, address)
    replies.close()
    test.eventually("after the detach", lambda: client.request("GET", address).subject, "404")


@scenario
def temporary_target(test):
    client = Client(test)
    sender = client.sender(None, lambda link: dynamic(link.target, "temporary-queue"))
    address = sender.link.remote_target.address
    test.expect("outcome", sender.send("a"), "accepted")
    test.expect("received", client.receiver(address).drain(), ["a"])
    sender.close()
    test.eventually("after the detach", lambda: client.request("GET", address).subject, "404")


@scenario
def publisher_outcomes(test):
    client = Client(test)
    sender = client.sender(client.queue("q", {"x-max-length": 1, "x-overflow": "reject-publish"}))
    test.expect("full queue", [sender.send("a"), sender.send("b")], ["accepted", "rejected"])
    test.expect("unroutable", client.sender(client.exchange("x", "direct") + "/key").send("a"), "released")


@scenario
def anonymous_relay(test):
    client = Client(test)
    queue, exchange = client.queue("a b/ü"), client.exchange("x", "direct")
    client.bind("x", "a b/ü", "k/1")
    sender = client.sender(None)
    test.expect("queue", sender.send(Message(address=queue, body="a")), "accepted")
    test.expect("exchange", sender.send(Message(address=f"{exchange}/k%2F1", body="b")), "accepted")
    test.expect("unroutable", sender.send(Message(address=f"{exchange}/other", body="c")), "released")
    test.expect("no exchange", sender.send(Message(address=f"{exchange}-missing", body="d")), "rejected")
    test.expect("no address", sender.send("e"), "rejected")
    receiver = client.receiver(queue)
    for expected in (["a", queue, "", "a b/ü"], ["b", f"{exchange}/k%2F1", "x", "k/1"]):
        message = receiver.accept()
        route_taken = [message.annotations["x-exchange"], message.annotations["x-routing-key"]]
        test.expect(f"message {expected[0]}", [message.body, message.address, *route_taken], expected)


@scenario
def accept_and_release(test):
    client = Client(test)
    queue = client.queue("q", bodies=["a"])
    receiver = client.receiver(queue)
    settle(receiver.take()[1], Delivery.RELEASED)
    message = receiver.accept()
    test.expect("released", [message.body, message.first_acquirer, message.delivery_count], ["a", False, 0])
    test.expect("accepted", receiver.drain(), [])
    receiver.close()
    test.expect("after the detach", client.receiver(queue).drain(), [])


@scenario
def reject_dead_letters(test):
    client = Client(test)
    queue, dead = with_dead_letters(test, client, ["a"])
    settle(client.receiver(queue).take()[1], Delivery.REJECTED)
    message = client.receiver(dead).accept()
    test.expect("body", message.body, "a")
    for which in ("first", "last"):
        death = [message.annotations.get(f"x-{which}-death-{part}") for part in ("queue", "reason", "exchange")]
        test.expect(f"{which} death", death, ["q", "rejected", ""])
    (death,) = message.annotations["x-opt-deaths"].elements
    test.expect("key types", sorted({type(key).__name__ for key in death}), ["symbol"])
    times = [type(death.pop(key)).__name__ for key in ("first-time", "last-time")]
    test.expect("times", times, ["timestamp", "timestamp"])
    test.expect("routing keys", list(death.pop("routing-keys").elements), ["q"])
    test.expect(
        "death", typed(death), typed({"queue": "q", "reason": symbol("rejected"), "count": ulong(1), "exchange": ""})
    )


@scenario
def modified(test):
    client = Client(test)
    queue, dead = with_dead_letters(test, client, ["a"])
    receiver = client.receiver(queue)
    settle(receiver.take()[1], Delivery.MODIFIED)
    message, delivery = receiver.take()
    test.expect("requeued", [message.body, message.first_acquirer], ["a", False])
    delivery.local.undeliverable = True
    settle(delivery, Delivery.MODIFIED)
    test.expect("undeliverable here", client.receiver(dead).accept().body, "a")


@scenario
def detach_requeues(test):
    client = Client(test)
    queue = client.queue("q", bodies=["a", "b"])
    receiver = client.receiver(queue, unsettled)
    test.expect("held", [receiver.take()[0].body for _ in range(2)], ["a", "b"])
    receiver.close()
    receiver = client.receiver(queue)
    test.expect("requeued", [receiver.accept().body for _ in range(2)], ["a", "b"])


@scenario
def pre_settled(test):
    client = Client(test)
    queue = client.queue("q")
    sender, receiver = client.sender(queue, settled), client.receiver(queue, settled)
    for body in "ab":
        sender.send(body)
    received = [receiver.take() for _ in range(2)]
    test.expect(
        "received", [[message.body, delivery.settled] for message, delivery in received], [["a", True], ["b", True]]
    )
    receiver.close()
    test.expect("after the detach", client.receiver(queue).drain(), [])


@scenario
def settling_does_not_restore_credit(test):
    client = Client(test)
    queue = client.queue("q", bodies="abcde")
    receiver = client.receiver(queue)
    receiver.link.flow(2)
    test.expect("two credits", [receiver.accept().body for _ in range(2)], ["a", "b"])
    # The absence of a delivery has no event to wait for.
    with contextlib.suppress(proton.Timeout):
        client.blocking.wait(lambda: receiver.inbox, timeout=0.3)
    test.expect("delivered and ready", [len(receiver.inbox), client.ready(queue)], [0, 3])
    test.expect("more credit, without settling", [receiver.take()[0].body for _ in range(3)], ["c", "d", "e"])


@scenario
def drain(test):
    client = Client(test)
    queue = client.queue("q", bodies="abc")
    receiver = client.receiver(queue)
    test.expect("less credit than messages", receiver.drain(2), ["a", "b"])
    test.expect("more credit than messages", receiver.drain(5), ["c"])
    test.expect("empty queue", receiver.drain(5), [])
    test.expect("credit", receiver.link.credit, 0)
    client.sender(queue).send("d")
    test.expect("ready without credit", client.ready(queue), 1)
    test.expect("new credit", receiver.accept().body, "d")


@scenario
def large_message_in_a_small_window(test):
    client = Client(test, max_frame_size=4096)
    queue = client.queue("q")
    body = hashlib.shake_128(b"body").digest(1 << 20)
    sender = client.sender(queue)
    test.expect("outcomes", [sender.send(Message(body=body, inferred=True)), sender.send("next")], ["accepted"] * 2)
    receiver = client.receiver(queue, session=client.begin(capacity=4 * 4096))
    receiver.link.flow(2)
    # A binary body is a view of the message's memory, so the message must outlive it.
    message = receiver.accept()
    test.expect("intact", bytes(message.body) == body, True)
    test.expect("following message", receiver.accept().body, "next")


@scenario
def heartbeats(test):
    # Proton announces half of this time-out, and closes the connection when all of it passes in silence.
    client = Client(test, heartbeat=2)
    queue = client.queue("q")
    transport = client.blocking.conn.transport
    before = transport.frames_input
    client.wait(lambda: transport.frames_input >= before + 3, "three empty frames")
    test.expect("outcome", client.sender(queue).send("a"), "accepted")


@scenario
def plain_queue_names(test):
    def durable(link):
        link.target.durability = Terminus.DELIVERIES

    client = Client(test)
    test.expect("outcome", client.sender(test.name("transient")).send("a"), "accepted")
    test.expect("received", client.receiver(test.name("transient")).drain(), ["a"])
    client.sender(test.name("durable"), durable)
    for suffix, expected in (("transient", False), ("durable", True)):
        test.expect(f"{suffix} queue", client.call("GET", queue_address(test.name(suffix)))["durable"], expected)


@scenario
def stream_offsets(test):
    def start_at(offset):
        key = symbol("rabbitmq:stream-offset-spec")
        return lambda link: link.source.filter.put_dict({key: Described(key, offset)})

    client = Client(test)
    stream = client.queue("s", {"x-queue-type": "stream"}, "abc")
    starts = {"first": ("first", 0), "offset": (ulong(2), 2), "next": ("next", 3)}
    receivers = {label: client.receiver(stream, unsettled, start_at(start)) for label, (start, _) in starts.items()}
    client.sender(stream).send("d")
    for label, (_, first) in starts.items():
        messages = [receivers[label].accept() for _ in range(first, 4)]
        observed = [[message.annotations["x-stream-offset"], message.body] for message in messages]
        test.expect(label, observed, list(enumerate("abcd"))[first:])
    applied = receivers["first"].link.remote_source.filter
    applied.rewind()
    applied.next()
    test.expect("filters in the reply", list(applied.get_object()), ["rabbitmq:stream-offset-spec"])


@scenario
def typed_bodies(test):
    client = Client(test)
    messages = {
        "string": Message(body="grüße"),
        "map": Message(body={"n": proton.int32(-1), "list": [ulong(2), None], "id": ID}),
        "list": Message(body=[1, "two"]),
        "sequence": Message(body=[1, "two", 3.5], inferred=True),
        "binary value": Message(body=b"\x00\xff"),
        "data": Message(body=b"\x00\xff", inferred=True),
    }
    receiver = client.receiver(client.queue("q", bodies=messages.values()))
    for label, sent in messages.items():
        message = receiver.accept()
        test.expect(label, [typed(message.body), message.inferred], [typed(sent.body), sent.inferred])


@scenario
def typed_properties(test):
    client = Client(test)
    standard = {
        "id": ID,
        "correlation_id": 7,
        "user_id": b"guest",
        "subject": "subject",
        "reply_to": "anywhere",
        "content_type": "text/plain",
        "content_encoding": "identity",
        "creation_time": 1700000000.5,
        "group_id": "group",
        "group_sequence": 3,
        "reply_to_group_id": "replies",
        "durable": True,
        "priority": 7,
        "ttl": 600,
    }
    kinds = [proton.byte, proton.ubyte, proton.short, proton.ushort, proton.int32, proton.uint, int, ulong]
    kinds += [proton.float32, float, proton.timestamp, bool, str]
    properties = {kind.__name__: kind(1) for kind in kinds}
    properties |= {"symbol": symbol("s"), "uuid": ID, "binary": b"\xff", "null": None}
    sent = Message(body="a", properties=properties, annotations={symbol("x-own"): proton.short(5)}, **standard)
    message = client.receiver(client.queue("q", bodies=[sent])).accept()
    test.expect("properties", typed(fields(message, standard)), typed(fields(sent, standard)))
    test.expect("application properties", typed(message.properties), typed(properties))
    test.expect("annotation", typed(message.annotations["x-own"]), "short short(5)")


@scenario
def conversion_to_0_9_1(test):
    sent = Message(body=b"\x00\xff", inferred=True, durable=True, priority=3, ttl=600, id=ID, correlation_id="c")
    sent.reply_to = "/queues/r%20q"
    sent.content_type = "application/octet-stream"
    sent.creation_time = 1700000000
    sent.group_id = "shop"
    sent.properties = {"text": "a", "number": 5, "flag": True}
    sent.annotations = {symbol("x-own"): "b"}
    Client(test).queue("q", bodies=[sent])
    properties, body = pika_get(test, "q")
    expected = {
        "delivery_mode": 2,
        "priority": 3,
        "expiration": "600000",
        "message_id": ID.urn,
        "correlation_id": "c",
        "reply_to": "r q",
        "content_type": "application/octet-stream",
        "timestamp": 1700000000,
        "app_id": "shop",
    }
    test.expect("body", body, b"\x00\xff")
    test.expect("properties", fields(properties, expected), expected)
    headers = {**sent.properties, "x-own": "b"}
    test.expect("headers", {name: properties.headers.get(name) for name in headers}, headers)


@scenario
def values_to_0_9_1(test):
    client = Client(test)
    client.queue("list", bodies=[Message(body=[True])])
    properties, body = pika_get(test, "list")
    section = Data()
    section.decode(body)
    test.expect("list", [properties.type, section.get_object().value], ["amqp-1.0", [True]])
    # RabbitMQ delivers the encoded section of a string too, whereas framegate delivers its text.
    client.queue("string", bodies=["grüße"])
    encoded = b"\x00\x53\x77\xa1\x07" + "grüße".encode()
    is_rabbitmq = client.blocking.conn.remote_properties.get("platform", "").startswith("Erlang")
    test.expect("string", pika_get(test, "string")[1] == (encoded if is_rabbitmq else "grüße".encode()), True)


@scenario
def conversion_from_0_9_1(test):
    client = Client(test)
    queue = client.queue("q")
    sent = pika.BasicProperties(
        delivery_mode=2,
        priority=3,
        expiration="600000",
        message_id="m",
        correlation_id="c",
        reply_to="r q",
        content_type="text/plain",
        timestamp=1700000000,
        app_id="shop",
        type="order",
        headers={"text": "a", "number": 5, "flag": True, "x-own": "b", "list": [1], "table": {"a": 1}},
    )
    pika_channel(test).basic_publish("", test.name("q"), b"\x00\xff", sent)
    message = client.receiver(queue).accept()
    expected = {
        "durable": True,
        "priority": 3,
        "ttl": 600,
        "id": "m",
        "correlation_id": "c",
        "reply_to": "/queues/r%20q",
        "content_type": "text/plain",
        "creation_time": 1700000000,
        "group_id": "shop",
    }
    test.expect("body", [typed(message.body), message.inferred], ["binary 00ff", True])
    test.expect("properties", fields(message, expected), expected)
    test.expect("application properties", message.properties, {"text": "a", "number": 5, "flag": True})
    test.expect("annotations", [message.annotations.get(key) for key in ("x-own", "x-basic-type")], ["b", "order"])


@scenario
def management_of_queues(test):
    client = Client(test)
    name = test.name("q")
    queue = queue_address(name)
    definition = {"arguments": {"x-max-length": 5}}
    response = client.request("PUT", queue, definition)
    envelope = [response.subject, response.correlation_id, response.properties]
    test.expect("declare", envelope, ["201", "request", {"http:response": "1.1"}])
    test.expect("redeclare", client.request("PUT", queue, definition).subject, "200")
    test.expect("conflict", client.request("PUT", queue, {"arguments": {"x-max-length": 6}}).subject, "409")
    sender = client.sender(queue)
    for body in "ab":
        sender.send(body)
    found = client.call("GET", queue)
    expected = {"name": name, "vhost": "/", "durable": True, "exclusive": False, "auto_delete": False}
    expected |= {"type": "classic", "message_count": ulong(2), "consumer_count": proton.uint(0)}
    test.expect("members", sorted(found), sorted([*expected, "arguments", "leader", "replicas"]))
    test.expect("get", typed({key: found[key] for key in expected}), typed(expected))
    test.expect("argument", found["arguments"]["x-max-length"], 5)
    test.expect("purge", typed(client.call("DELETE", f"{queue}/messages")), typed({"message_count": ulong(2)}))
    sender.send("c")
    test.expect("delete", typed(client.call("DELETE", queue)), typed({"message_count": ulong(1)}))
    test.expect("get after delete", client.request("GET", queue).subject, "404")


@scenario
def management_errors(test):
    client = Client(test)
    exchange = client.exchange("x", "direct")
    binding = {"source": test.name("x"), "destination_queue": test.name("missing"), "binding_key": "", "arguments": {}}
    requests = {
        "invalid argument": ("PUT", queue_address(test.name("q")), {"arguments": {"x-max-length": -1}}, "409"),
        "reserved queue name": ("PUT", "/queues/amq.reserved", {}, "403"),
        "reserved exchange name": ("PUT", "/exchanges/amq.reserved", {"type": "direct"}, "403"),
        "unknown exchange type": ("PUT", f"{exchange}2", {"type": "unknown"}, "400"),
        "different exchange type": ("PUT", exchange, {"type": "fanout"}, "409"),
        "missing end of a binding": ("POST", "/bindings", binding, "400"),
        "delete an exchange": ("DELETE", exchange, None, "204"),
    }
    for label, (method, path, body, status) in requests.items():
        test.expect(label, client.request(method, path, body).subject, status)


@scenario
def unbind_with_arguments(test):
    client = Client(test)
    exchange, queue = client.exchange("x", "headers"), client.queue("q")
    for colour in ("red", "blue"):
        client.bind("x", "q", "", {"colour": colour})
    sender = client.sender(exchange)

    def outcomes():
        return [sender.send(Message(body=colour, properties={"colour": colour})) for colour in ("red", "blue")]

    test.expect("bound", outcomes(), ["accepted", "accepted"])
    bindings = client.call("GET", f"/bindings?src={quote(test.name('x'))}&dstq={quote(test.name('q'))}&key=")
    locations = {binding["arguments"]["colour"]: binding.pop("location") for binding in bindings}
    ends = {"source": "x", "destination_queue": "q", "binding_key": ""}
    expected = [{**ends, "arguments": {"colour": colour}} for colour in ("blue", "red")]
    test.expect("listed", sorted(bindings, key=lambda binding: binding["arguments"]["colour"]), expected)
    test.expect("unbind", client.request("DELETE", locations["red"]).subject, "204")
    test.expect("unbound", outcomes(), ["released", "accepted"])
    test.expect("received", client.receiver(queue).drain(), ["red", "blue", "blue"])


@scenario
def refused_links(test):
    client = Client(test)
    missing = test.name("missing")
    receiver = client.receiver(f"/queues/{missing}")
    test.expect("source", receiver.error(), "amqp:not-found")
    test.expect("null terminus", receiver.link.remote_source.type == Terminus.UNSPECIFIED, True)
    test.expect("queue target", client.sender(f"/queues/{missing}").error(), "amqp:not-found")
    test.expect("exchange target", client.sender(f"/exchanges/{missing}/key").error(), "amqp:not-found")
    test.expect("the session stays", client.sender(client.queue("q")).send("a"), "accepted")


@scenario
def settle_mode_second(test):
    def second(link):
        link.rcv_settle_mode = Link.RCV_SECOND

    client = Client(test)
    test.expect("condition", client.sender(client.queue("q"), second).error(), "amqp:not-implemented")


@scenario
def deleted_queue(test):
    client = Client(test)
    queue = client.queue("q")
    receiver = client.receiver(queue)
    Client(test).call("DELETE", queue)
    test.expect("condition", receiver.error(), "amqp:resource-deleted")
    test.expect("the session stays", bool(client.session.state & Endpoint.REMOTE_ACTIVE), True)


@scenario
def false_user_id(test):
    client = Client(test)
    sender = client.sender(client.queue("q"))
    sender.start(Message(body="a", user_id=b"another"))
    test.expect("condition", sender.error(), "amqp:unauthorized-access")


@scenario
def wrong_password(test):
    try:
        Client(test, f"amqp://guest:wrong@{ADDRESS}")
        refusal = "accepted"
    except proton.ConnectionException as error:
        refusal = str(error)
    test.expect("unauthorized", "amqp:unauthorized-access" in refusal, True)


if __name__ == "__main__":
    main()
