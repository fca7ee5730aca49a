"""Creates the objects that 0.1.2 added: MQTT sessions, retained messages, relays and parked dead letters."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pika
from management import ManagementWriter
from objects import event
from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from server import TOKEN, wait_until

FOREVER_S = 2**32 - 1


def properties(packet: int, **values: Any) -> Properties:
    result = Properties(packet)
    for name, value in values.items():
        setattr(result, name, value)
    return result


class SessionWriter(ManagementWriter):
    """Writes the objects of `ManagementWriter` too. tests/wire/releases/data.rs reads the MQTT state back."""

    def write_all(self) -> list[dict[str, Any]]:
        super().write_all()
        for step in [self.sessions, self.relays, self.parked_dead_letters]:
            step(self.prefix)
        return self.checks

    @contextmanager
    def session(self, client_id: str, will_topic: str | None = None) -> Iterator[Client]:
        """Connects a client whose session never expires. Its will waits for the end of the session."""
        client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5)
        if will_topic:
            delay = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=FOREVER_S)
            client.will_set(will_topic, "gone", qos=1, properties=delay)
        expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=FOREVER_S)
        client.connect(*self.server.address("mqtt"), properties=expiry)
        self.run_until(client, "CONNACK", client.is_connected)
        yield client
        client.socket().close()

    @staticmethod
    def run_until(client: Client, what: str, probe: Any) -> None:
        wait_until(what, lambda: client.loop(0.01) == 0 and probe())

    def sessions(self, p: str) -> None:
        with self.session(f"{p}-device") as device:
            granted: list[Any] = []
            device.on_subscribe = lambda *reply: granted.append(reply)
            identifier = properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=7)
            device.subscribe(f"{p}-mqtt/in/+", 2, properties=identifier)
            self.run_until(device, "SUBACK", lambda: granted)
        listed = f"sessions?search={p}-"
        wait_until("the device to leave", lambda: not self.admin("GET", listed)["sessions"][0]["connection"])
        with self.session(f"{p}-sensor", will_topic=f"{p}-mqtt/in/will") as sensor:
            labels = properties(PacketTypes.PUBLISH, ContentType="text/plain", UserProperty=("unit", "K"))
            for topic, body, qos, retain in [
                ("in/1", "first", 1, False),
                ("in/2", "second", 2, False),
                ("state/on", "retained", 1, True),
                ("state/off", "cleared", 1, True),
                ("state/off", "", 1, True),
            ]:
                sent = sensor.publish(f"{p}-mqtt/{topic}", body, qos, retain, labels)
                self.run_until(sensor, "the acknowledgement", sent.is_published)
        self.check_admin(listed)

    def check_next_events(self, vhost: str, queue: str, count: int, wait_s: int = 20) -> None:
        for _ in range(count):
            self.check("http", f"GET /v1/queues/{queue}/events?vhost={vhost}&max=1&wait={wait_s}&ack=auto")

    def relays(self, p: str) -> None:
        vhost, target = f"{p}-relays", f"{p}.relayed"
        self.admin("PUT", f"vhosts/{vhost}", {})
        # The full target keeps an event in the source. The finished relay never connects to its URL again.
        self.fill("tenant", target, 0, length_max=1, overflow="reject-publish")
        self.fill(vhost, "drained", 0)
        host, port = self.server.address("amqp")
        for route in [
            {"name": "blocked", "from": "queue:outbox", "to": f"queue:{target}", "to_vhost": "tenant", "prefetch": 1},
            {"name": "keyed", "from": "exchange:amq.direct", "from_key": "eu", "to": "queue:keyed"},
            {"name": "finished", "from": "queue:drained", "to": "queue:remote", "until_empty": True,
             "to_url": f"amqp://guest:guest@{host}:{port}/{vhost}"},
        ]:
            self.admin("POST", f"routes?vhost={vhost}", route)
        for number in range(2):
            self.call("http", f"POST /v1/queues/outbox/events?vhost={vhost}", event(number))
        wait_until("the relays", lambda: {"blocked", "finished"} <= {
            route["state"] for route in self.admin("GET", f"routes?vhost={vhost}")["routes"]})
        self.check_admin(f"routes?vhost={vhost}")
        self.check_as(f"Bearer {TOKEN}", f"POST /v1/queues/outbox/events?vhost={vhost}", event(2))
        self.check_next_events("tenant", target, 3)
        message = {"properties": {"message_id": "m1"}, "routing_key": "eu", "payload": "x",
                   "payload_encoding": "string"}
        self.check("amqp-http", f"POST /api/exchanges/{vhost}/amq.direct/publish", message)
        self.check_next_events(vhost, "keyed", 1)

    def parked_dead_letters(self, p: str) -> None:
        vhost = f"{p}-parked"
        self.admin("PUT", f"vhosts/{vhost}", {})
        self.fill(vhost, "full", 0, length_max=1, overflow="reject-publish")
        self.call("amqp-http", f"PUT /api/queues/{vhost}/work", {"durable": True, "arguments": {
            "x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once",
            "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"}})
        for number, queue in enumerate(["full", "work"]):
            self.call("http", f"POST /v1/queues/{queue}/events?vhost={vhost}", event(number))
        with pika.BlockingConnection(pika.ConnectionParameters(*self.server.address("amqp"), vhost)) as connection:
            channel = connection.channel()
            channel.basic_reject(channel.basic_get("work")[0].delivery_tag, requeue=False)
        wait_until("the dead letter", lambda: self.admin("GET", f"queues/work?vhost={vhost}")["parked"])
        # Without its `Park` record, the message would be ready in its own queue again.
        self.check_next_events(vhost, "work", 1, wait_s=0)
        self.check_next_events(vhost, "full", 2)
