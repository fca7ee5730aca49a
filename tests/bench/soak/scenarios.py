"""The soak test's load. A scenario connects, and then yields after each round. Every round uses new names."""

import contextlib
import json
import random
from collections.abc import Callable, Iterator
from typing import Any

import pika
from clients import ADMIN_TOKEN, TIMEOUT_S, Visit, call, fresh_name, read_response, send

Scenario = Callable[[Visit], Iterator[None]]
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def rooms(visit: Visit) -> Iterator[None]:
    """HTTP publishes to a new topic, read over SSE by a pattern, and over SSE and a WebSocket with presence."""
    publisher, socket = visit.http(), visit.websocket()
    by_pattern = visit.event_stream(f"topic=rooms.{visit.user}.*", visit.token(f"read:topic:rooms.{visit.user}.#"))

    def run() -> None:
        topic = f"rooms.{visit.user}.{fresh_name()}"
        socket.call("subscribe", sub=topic, topic=topic, presence=True)
        with Visit(visit.setup, is_lasting=False) as guest:
            token = guest.token(f"read:topic:{topic} write:topic:{topic}")
            by_name = guest.event_stream(f"topic={topic}&presence=true", token)
            for _ in range(4):
                visit.deliver(
                    lambda body: call(publisher, "POST", f"/v1/topics/{topic}/events", body, token),
                    by_name,
                    by_pattern,
                    lambda: socket.next_event()["event"]["data"],
                )
        if visit.is_lasting:
            socket.call("unsubscribe", sub=topic)
            socket.call("refresh", token=visit.token(is_renewed=True))

    while True:
        yield run()


def groups(visit: Visit) -> Iterator[None]:
    """Deduplicated WebSocket publishes to a new topic with a consumer group, which an operator then deletes."""
    admin, socket = visit.http(), visit.websocket()

    def run() -> None:
        topic = f"orders.{fresh_name()}"
        socket.call("subscribe", sub=topic, topic=topic, group="billing", ack="explicit")

        def publish(body: str) -> None:
            event = {"specversion": "1.0", "id": body[:16], "source": "/soak", "type": "order", "data": body}
            socket.call("publish", topic=topic, event=event)

        def receive() -> Any:
            message = socket.next_event()
            socket.call("ack", sub=topic, ackIds=[message["ackId"]])
            return message["event"]["data"]

        for _ in range(3):
            visit.deliver(publish, receive)
        socket.call("unsubscribe", sub=topic)
        call(admin, "DELETE", f"/admin/v1/topics/{topic}")

    while True:
        yield run()


def mqtt(visit: Visit) -> Iterator[None]:
    """A device with a stored session, a retained message and a will, and a backend with a shared subscription."""
    backend = visit.mqtt()

    def run() -> None:
        name, will = fresh_name(), fresh_name()
        filters = [f"devices/{name}/+", f"$share/{name}/tasks/{name}"]
        device = visit.mqtt(name, expiry_s=TIMEOUT_S, will=(f"devices/{name}/will", will))
        device.subscribe(f"commands/{name}")

        def retain_and_subscribe(body: str) -> None:
            device.publish(f"devices/{name}/state", body, retain=True)
            for topic_filter in filters:
                backend.subscribe(topic_filter)

        visit.deliver(retain_and_subscribe, backend.receive)
        visit.deliver(lambda body: device.publish(f"tasks/{name}", body, qos=2), backend.receive)
        # The other retained messages expire.
        if random.random() < 0.5:
            device.publish(f"devices/{name}/state", "", retain=True)
            assert backend.receive() == b""
        device.reset()
        assert backend.receive() == will.encode()

        def resume() -> bytes:
            resumed = visit.mqtt(name, expiry_s=TIMEOUT_S)
            with contextlib.closing(resumed.socket):
                payload = resumed.receive()
                resumed.client.disconnect()
                return payload

        # The other sessions expire with their message.
        resumes = random.random() < 0.5
        visit.deliver(lambda body: backend.publish(f"commands/{name}", body), *([resume] if resumes else []))
        if visit.is_lasting:
            for topic_filter in filters:
                backend.unsubscribe(topic_filter)

    while True:
        yield run()


def amqp(visit: Visit) -> Iterator[None]:
    """A new channel, exchange and temporary queue, which also answers an HTTP request."""
    connection, caller = visit.amqp(), visit.http()

    def run() -> None:
        name, channel = fresh_name(), connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(name, "topic", auto_delete=True)
        is_durable = random.random() < 0.5
        arguments = {"x-expires": TIMEOUT_S * 1000}
        channel.queue_declare(name, durable=is_durable, exclusive=not is_durable, arguments=arguments)
        channel.queue_bind(name, name, f"{name}.#")
        deliveries = channel.consume(name, inactivity_timeout=TIMEOUT_S)

        def receive() -> Any:
            method, properties, body = next(deliveries)
            assert method, "no delivery"
            channel.basic_ack(method.delivery_tag)
            if not properties.reply_to:
                return body
            reply = pika.BasicProperties("application/json", correlation_id=properties.correlation_id)
            channel.basic_publish("", properties.reply_to, body, reply)
            reply_body = json.loads(read_response(caller))
            return reply_body["data"] if isinstance(reply_body, dict) else reply_body

        for _ in range(3):
            visit.deliver(lambda body: channel.basic_publish(name, f"{name}.{body[:16]}", body, PERSISTENT), receive)
        visit.deliver(lambda body: send(caller, "POST", f"/v1/queues/{name}/request", body, ADMIN_TOKEN), receive)
        if visit.is_lasting:
            channel.close()

    while True:
        yield run()


def stomp(visit: Visit) -> Iterator[None]:
    """A subscription with acknowledgements to a new topic."""
    connection, inbox = visit.stomp()

    def confirmed(command: Callable[..., None], *arguments: str, **headers: str) -> None:
        command(*arguments, receipt=fresh_name(), **headers)
        inbox.receipts.get(timeout=TIMEOUT_S)

    def receive() -> Any:
        message = inbox.messages.get(timeout=TIMEOUT_S)
        confirmed(connection.ack, message.headers["ack"])
        return message.body

    def run() -> None:
        topic = f"/topic/news.{fresh_name()}"
        confirmed(connection.subscribe, topic, id=topic, ack="client-individual")
        for _ in range(2):
            visit.deliver(lambda body: confirmed(connection.send, topic, body, persistent="true"), receive)
        if visit.is_lasting:
            confirmed(connection.unsubscribe, topic)

    while True:
        yield run()


def jobs(visit: Visit) -> Iterator[None]:
    """Jobs in a new queue, each with its own id, that fail once and then complete."""
    command, admin = visit.bunqueue(), visit.http()

    def run() -> None:
        queue = fresh_name()
        options = {"queue": queue, "backoff": 1, "removeOnComplete": True}

        def work() -> Any:
            first = command("PULL", queue=queue, owner=visit.user, timeout=10000)
            command("FAIL", id=first["job"]["id"], token=first["token"], error="try again")
            second = command("PULL", queue=queue, owner=visit.user, timeout=10000)
            command("ACK", id=second["job"]["id"], token=second["token"], result="done")
            return second["job"]["data"]

        for _ in range(2):
            visit.deliver(lambda body: command("PUSH", data=body, jobId=body[:16], **options), work)
        call(admin, "DELETE", f"/admin/v1/queues/{queue}")

    while True:
        yield run()


def tenants(visit: Visit) -> Iterator[None]:
    """A new vhost, user and token, which are used and then deleted with their data. An operator watches."""
    admin = visit.http()

    def run() -> None:
        name = fresh_name()
        permissions = [{"vhost": name, "configure": ".*", "write": ".*", "read": ".*"}]
        call(admin, "PUT", f"/admin/v1/vhosts/{name}", {})
        call(admin, "PUT", f"/admin/v1/users/{name}", {"password": name, "permissions": permissions})
        created = call(admin, "POST", "/admin/v1/tokens", {"name": f"{name}-app", "permissions": permissions})
        token = json.loads(created)["token"]
        with Visit(visit.setup, is_lasting=False) as tenant:
            channel = tenant.amqp(name, name, vhost=name).channel()
            channel.queue_declare("inbox", durable=True)
            channel.queue_bind("inbox", "amq.topic", "news")
            stream = tenant.event_stream(f"topic=news&presence=true&vhost={name}", token)
            visit.deliver(lambda body: call(admin, "POST", f"/v1/topics/news/events?vhost={name}", body, token), stream)
        for path in (f"tokens/{name}-app", f"users/{name}", f"vhosts/{name}"):
            call(admin, "DELETE", f"/admin/v1/{path}")
        call(admin, "GET", random.choice(["/metrics", "/admin/v1/flow", "/admin/v1/connections"]))

    while True:
        yield run()


# The seconds between the rounds of each scenario.
SCENARIOS: dict[Scenario, float] = {rooms: 1, groups: 2, mqtt: 1, amqp: 2, stomp: 2, jobs: 2, tenants: 8}
