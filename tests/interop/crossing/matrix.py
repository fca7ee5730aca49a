"""Sends messages and requests between every pair of clients, and checks what the receiving application sees."""

import math
import os
import random
import struct
import threading
import traceback

from clients import CLIENTS, Bunqueue, BunqueueHttp, job_queue_for
from common import BINARY, TEXT, TIMEOUT, Message
from mqtt_client import Mqtt

SEED = int(os.environ.get("CROSSING_SEED", "1"))
TOPIC = "orders.eu"
ORDER = {
    "id": 17,
    "customer": {"name": 'Zoë "Z" 王 🫖', "vip": True, "note": None},
    "lines": [{"sku": "a/b\n", "price": 19.99}, {}],
    "score": 0.9452706955539223,
    "createdAt": 1772000000000,
}
results = []


def check(name, function, *arguments):
    try:
        function(*arguments)
        results.append(True)
    except Exception as error:
        results.append(False)
        print(f"FAILED {name} (seed {SEED}): {error!r}"[:600], flush=True)


def random_text(rng):
    return "".join(rng.choices('az09 "\\/\n\t\0\x7fé€\u2028\ufeff王🫖', k=rng.choice([0, 1, 5, 33])))


def random_double(rng):
    [value] = struct.unpack("d", rng.randbytes(8))
    return value if math.isfinite(value) else 0.1


def random_value(rng, depth):
    choices = [
        lambda: rng.choice([None, True, False]),
        lambda: rng.choice([-1, 1]) * (2 ** rng.randrange(53) + rng.choice([-1, 0, 1])),
        rng.random,
        lambda: random_double(rng),
        lambda: random_text(rng),
        lambda: [random_value(rng, depth - 1) for _ in range(rng.choice([0, 2, 17]))],
        lambda: {random_text(rng): random_value(rng, depth - 1) for _ in range(rng.choice([0, 2, 5]))},
    ]
    return rng.choice(choices if depth else choices[:-2])()


def assert_equal(actual, expected, uses_doubles, path="data"):
    """Compares values and types, because in Python True == 1 == 1.0."""
    if isinstance(expected, dict) and isinstance(actual, dict) and actual.keys() == expected.keys():
        for key in expected:
            assert_equal(actual[key], expected[key], uses_doubles, f"{path}[{key!r}]")
    elif isinstance(expected, list) and isinstance(actual, list) and len(actual) == len(expected):
        for index, item in enumerate(expected):
            assert_equal(actual[index], item, uses_doubles, f"{path}[{index}]")
    elif uses_doubles and {type(actual), type(expected)} <= {int, float}:
        assert float(actual) == float(expected), f"{path} is {actual!r}, expected {expected!r}"
    else:
        assert type(actual) is type(expected) and actual == expected, f"{path} is {actual!r}, expected {expected!r}"


def receives_data(consumer, data, uses_doubles):
    received = consumer.inbox.get(timeout=TIMEOUT)
    assert_equal(received.data, data, uses_doubles or consumer.uses_doubles)
    return received


def receives_data_and_metadata(consumer, publisher, message):
    received = receives_data(consumer, message.data, publisher.uses_doubles)
    # Headers pass unchanged between AMQP clients.
    prefix = "ce-" if (publisher.name, consumer.name) == ("AmqpBinaryEvent", "Amqp") else ""
    for name in publisher.sends & consumer.receives:
        assert received.metadata.get(prefix + name) == message.metadata[name], f"wrong {name} in {received.metadata}"
    assert received.topic == TOPIC, f"the topic is {received.topic!r}"


def message_matrix(publishers, consumers):
    rng = random.Random(SEED)
    for publisher in publishers:
        order = Message.new(ORDER)
        publisher.publish(TOPIC, order)
        for consumer in consumers:
            check(f"order: {publisher.name} to {consumer.name}", receives_data_and_metadata, consumer, publisher, order)
        messages = {
            "text": Message.new('Grüße, "world"\nsecond line', TEXT),
            "binary": Message.new(bytes(range(255, -1, -1)), BINARY),
            "64-bit integers": Message.new({"values": [2**53 + 1, 2**63 - 1, -(2**63)]}),
            "random array": Message.new([random_value(rng, 2) for _ in range(25)]),
            "random object": Message.new({f"k{index}": random_value(rng, 2) for index in range(25)}),
        }
        for label, message in messages.items():
            if message.content_type in publisher.content_types:
                publisher.publish(TOPIC, message)
                for consumer in consumers:
                    name = f"{label}: {publisher.name} to {consumer.name}"
                    check(name, receives_data, consumer, message.data, publisher.uses_doubles)


def javascript_values(producer, consumers):
    producer.call("publishJavaScriptValues", queue=job_queue_for(TOPIC))
    expected = {"ms": 1772000000000, "date": "1970-01-01T00:00:00.000Z", "list": [None]}
    for consumer in consumers:
        check(f"JavaScript values to {consumer.name}", receives_data, consumer, expected, False)


def gets_reply(request, address, uses_doubles):
    assert_equal(request(address, Message.new(ORDER)), {"echo": ORDER}, uses_doubles)


def reply_matrix(callers, producer, responders):
    for responder in responders:
        topic = f"rpc-{responder.name.lower()}"
        responder.serve(topic)
        for caller in callers:
            check(f"request: {caller.name} to {responder.name}", gets_reply, caller.request, topic, caller.uses_doubles)
        check(f"routed job result from {responder.name}", gets_reply, BunqueueHttp().stored_result, topic, True)
        # A producer can wait only for a consumer of the job's own queue, and EventMesh and MQTT have no queues.
        if not responder.name.startswith(("EventMesh", "Mqtt")):
            check(f"job result from {responder.name}", gets_reply, producer.request_queue, responder.queue, True)


def abort(failure):
    """Stops the run when a consumer dies, because each of its remaining checks would wait for the timeout."""
    traceback.print_exception(failure.exc_type, failure.exc_value, failure.exc_traceback)
    os._exit(1)


def main():
    threading.excepthook = abort
    clients = [client() for client in [*CLIENTS, Mqtt]]
    publishers, consumers, callers, responders = (
        [client for client in clients if getattr(client, method, None)]
        for method in ("publish", "subscribe", "request", "serve")
    )
    producer = clients[CLIENTS.index(Bunqueue)]
    for consumer in consumers:
        consumer.subscribe(TOPIC)
    message_matrix(publishers, consumers)
    javascript_values(producer, consumers)
    reply_matrix(callers, producer, responders)
    duplicates = [consumer.name for consumer in consumers if not consumer.inbox.empty()]
    check("no message arrives twice", assert_equal, duplicates, [], False)
    print(f"{results.count(True)} passed, {results.count(False)} failed", flush=True)
    # The consumer threads are blocked on their sockets.
    os._exit(0 if all(results) else 1)


main()
