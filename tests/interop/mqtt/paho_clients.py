"""Checks paho-mqtt. A check runs with both protocol versions, unless its name ends in `_v5`."""

import json
import queue
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import paho.mqtt.client as mqtt
from brokers import WAIT_SECONDS, Ports
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions


def properties(packet: int, **values: Any) -> Properties:
    result = Properties(packet)
    for name, value in values.items():
        setattr(result, name, value)
    return result


class Client:
    """Queues the arguments of each callback, so that a check can wait for them."""

    def __init__(self, paho: mqtt.Client) -> None:
        self.paho = paho
        self.events: dict[str, queue.Queue[Any]] = {}
        for name in ("connect", "disconnect", "subscribe", "unsubscribe", "publish", "message"):
            events = self.events[name] = queue.Queue()
            setattr(paho, f"on_{name}", lambda _client, _data, *arguments, events=events: events.put(arguments))

    def wait(self, name: str) -> Any:
        return self.events[name].get(timeout=WAIT_SECONDS)

    def subscribe(self, topic: str, qos: int = 1, **options: Any) -> int:
        self.paho.subscribe(topic, qos, **options)
        return int(self.wait("subscribe")[1][0].value)

    def publish(self, topic: str, payload: bytes, qos: int = 1, retain: bool = False, **values: Any) -> int:
        self.paho.publish(topic, payload, qos, retain, properties(PacketTypes.PUBLISH, **values) if values else None)
        return int(self.wait("publish")[1].value)

    def next(self, payload: bytes | None = None) -> Any:
        (message,) = self.wait("message")
        assert payload in (None, message.payload), message.payload[:100]
        return message

    def close(self) -> None:
        self.paho.disconnect()
        self.paho.loop_stop()

    def drop(self) -> None:
        """Ends the connection without DISCONNECT."""
        self.paho.socket().shutdown(socket.SHUT_RDWR)
        self.paho.loop_stop()


class Clients(ExitStack):
    """The connections of one check. `name` is its own topic and client id."""

    def __init__(self, ports: Ports, tls: Path, version: str) -> None:
        super().__init__()
        self.ports, self.tls, self.is_v5, self.name = ports, tls, version == "5.0", uuid.uuid4().hex

    def connect(
        self,
        client_id: str = "",
        *,
        listener: str = "mqtt",
        password: str = "secret",
        is_persistent: bool = False,
        will: str = "",
        manual_ack: bool = False,
    ) -> Client:
        paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if self.is_v5 else not is_persistent,
            protocol=mqtt.MQTTv5 if self.is_v5 else mqtt.MQTTv311,
            transport="websockets" if listener == "http" else "tcp",
            reconnect_on_failure=False,
            manual_ack=manual_ack,
        )
        if listener == "mqtts":
            paho.tls_set(f"{self.tls}/ca.pem", f"{self.tls}/device.pem", f"{self.tls}/device.key")
        else:
            paho.username_pw_set("ann", password)
        if will:
            paho.will_set(self.name, will, qos=1)
        options: dict[str, Any] = {}
        if self.is_v5 and is_persistent:
            options = {"clean_start": False, "properties": properties(PacketTypes.CONNECT, SessionExpiryInterval=600)}
        client = Client(paho)
        paho.connect("localhost" if listener == "mqtts" else "127.0.0.1", self.ports[listener], **options)
        paho.loop_start()
        self.callback(client.close)
        client.flags, client.reason, _ = client.wait("connect")
        assert password != "secret" or client.reason == "Success", client.reason
        return client

    def http(self, method: str, path: str, body: bytes | None = None, **headers: str) -> HTTPResponse:
        connection = HTTPConnection("127.0.0.1", self.ports["http"], timeout=WAIT_SECONDS)
        self.callback(connection.close)
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, body, {"authorization": "Bearer the-token-of-the-web-pages", **headers})
        response = connection.getresponse()
        assert response.status in (200, 202), (response.status, response.read())
        return response


def check_delivery_has_the_lower_qos(clients: Clients) -> None:
    publisher = clients.connect()
    for granted in range(3):
        subscriber, topic = clients.connect(), f"{clients.name}/v1.{granted}/é"
        assert subscriber.subscribe(f"{clients.name}/v1.{granted}/+", granted) == granted
        for qos in range(3):
            publisher.publish(topic, b"%d" % qos, qos)
            message = subscriber.next(b"%d" % qos)
            assert (message.topic, message.qos, message.retain) == (topic, min(qos, granted), False)


def check_a_burst_beyond_the_window_keeps_its_order(clients: Clients) -> None:
    publisher, subscriber = clients.connect(), clients.connect()
    subscriber.subscribe(clients.name, 2)
    for qos in (1, 2):
        for number in range(100):
            publisher.paho.publish(clients.name, b"%d" % number, qos)
        for number in range(100):
            subscriber.next(b"%d" % number)


def check_a_large_binary_payload_over_websocket(clients: Clients) -> None:
    client, payload = clients.connect(listener="http"), bytes(range(256)) * 1024
    client.subscribe(clients.name, 2)
    client.publish(clients.name, payload, 2)
    client.next(payload)


def check_a_wrong_password_is_refused(clients: Clients) -> None:
    assert clients.connect(password="wrong").reason == "Bad user name or password"


def check_a_certificate_logs_in_with_its_permissions(clients: Clients) -> None:
    device = clients.connect(listener="mqtts")
    assert device.subscribe(clients.name) == (0x87 if clients.is_v5 else 0x80)
    assert device.subscribe(f"devices/{clients.name}") == 1
    device.publish(f"devices/{clients.name}", b"allowed")
    device.next(b"allowed")
    if clients.is_v5:
        assert device.publish(clients.name, b"refused") == 0x87
    else:
        device.paho.publish(clients.name, b"refused", 1)
        device.wait("disconnect")
        assert device.events["publish"].empty()


def check_retained_messages_are_replaced_and_cleared(clients: Clients) -> None:
    publisher, subscriber = clients.connect(), clients.connect()
    for level, payload in (("a", b"old"), ("a", b"new"), ("b", b"cleared"), ("b", b"")):
        publisher.publish(f"{clients.name}/{level}", payload, retain=True)
    subscriber.subscribe(f"{clients.name}/#")
    assert subscriber.next(b"new").retain
    publisher.publish(f"{clients.name}/a", b"live", retain=True)
    assert not subscriber.next(b"live").retain


def check_only_a_lost_connection_publishes_its_will(clients: Clients) -> None:
    watcher = clients.connect()
    watcher.subscribe(clients.name)
    clients.connect(will="closed").close()
    clients.connect(will="lost").drop()
    watcher.next(b"lost")
    watcher.publish(clients.name, b"end")
    watcher.next(b"end")


def check_a_persistent_session_repeats_and_catches_up(clients: Clients) -> None:
    publisher, first = clients.connect(), clients.connect(clients.name, is_persistent=True, manual_ack=True)
    assert not first.flags.session_present
    first.subscribe(clients.name, 2)
    publisher.publish(clients.name, b"unacknowledged")
    packet_id = first.next(b"unacknowledged").mid
    first.drop()
    publisher.publish(clients.name, b"missed", 2)
    second = clients.connect(clients.name, is_persistent=True)
    repeated = second.next(b"unacknowledged")
    assert second.flags.session_present and repeated.dup and repeated.mid == packet_id
    assert second.next(b"missed").qos == 2
    assert not clients.connect(clients.name).flags.session_present
    reason = second.wait("disconnect")[1]
    assert reason == "Session taken over" or not clients.is_v5, reason


def check_a_shared_subscription_divides_the_messages(clients: Clients) -> None:
    publisher, members = clients.connect(), [clients.connect(), clients.connect()]
    received: queue.Queue[tuple[mqtt.Client, int]] = queue.Queue()
    for member in members:
        member.paho.message_callback_add(clients.name, lambda paho, _, got: received.put((paho, int(got.payload))))
        member.subscribe(f"$share/workers/{clients.name}")
        member.subscribe(f"{clients.name}/end")
    for number in range(10):
        publisher.publish(clients.name, b"%d" % number)
    receivers, numbers = zip(*(received.get(timeout=WAIT_SECONDS) for _ in range(10)), strict=True)
    assert sorted(numbers) == list(range(10)) and len(set(receivers)) == 2, numbers
    publisher.publish(f"{clients.name}/end", b"end")
    for member in members:
        member.next(b"end")
    assert received.empty()


def check_unsubscribing_ends_delivery(clients: Clients) -> None:
    client = clients.connect()
    for level in "ab":
        client.subscribe(f"{clients.name}/{level}")
    client.paho.unsubscribe(f"{clients.name}/a")
    client.wait("unsubscribe")
    for level in "ab":
        client.publish(f"{clients.name}/{level}", level.encode())
    client.next(b"b")


def check_request_and_response_v5(clients: Clients) -> None:
    requester, responder, pairs = clients.connect(), clients.connect(), [("b", "1"), ("a", "2"), ("b", "3")]
    requester.subscribe(f"{clients.name}/reply")
    responder.subscribe(clients.name, properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=7))
    sent = {"ResponseTopic": f"{clients.name}/reply", "CorrelationData": b"\xff\0", "UserProperty": pairs}
    requester.publish(clients.name, b"ping", ContentType="text/plain", MessageExpiryInterval=600, **sent)
    request = responder.next(b"ping").properties
    assert {name: getattr(request, name) for name in sent} == sent, request
    assert (request.ContentType, request.SubscriptionIdentifier) == ("text/plain", [7]), request
    assert 600 - WAIT_SECONDS <= request.MessageExpiryInterval <= 600, request
    responder.publish(request.ResponseTopic, b"pong", CorrelationData=request.CorrelationData)
    assert requester.next(b"pong").properties.CorrelationData == b"\xff\0"


def check_no_local_v5(clients: Clients) -> None:
    client = clients.connect()
    client.subscribe(clients.name, 0, options=SubscribeOptions(1, noLocal=True))
    client.publish(clients.name, b"own")
    clients.connect().publish(clients.name, b"other")
    client.next(b"other")


def check_a_publish_reaches_sse(clients: Clients) -> None:
    stream = clients.http("GET", f"/v1/sse?topic={clients.name}.*")
    values = {"ContentType": "application/json"} if clients.is_v5 else {}
    clients.connect().publish(f"{clients.name}/kitchen", b'{"celsius":21.5}', **values)
    line = next(line for line in stream if line.startswith(b"data:") and b"specversion" in line)
    assert json.loads(line.removeprefix(b"data:"))["data"] == {"celsius": 21.5}, line


def check_an_http_event_reaches_a_subscriber(clients: Clients) -> None:
    subscriber = clients.connect()
    subscriber.subscribe(f"{clients.name}/+")
    event = {"ce_specversion": "1.0", "ce_id": clients.name, "ce_source": "/shop", "ce_type": "order"}
    clients.http("POST", f"/v1/topics/{clients.name}.new/events", b"two cups", content_type="text/plain", **event)
    message = subscriber.next(b"two cups")
    assert (message.topic, message.qos) == (f"{clients.name}/new", 1)
    if clients.is_v5:
        assert message.properties.ContentType == "text/plain"
        assert {(name[3:], value) for name, value in event.items()} <= set(message.properties.UserProperty)


def check_an_http_request_gets_a_response_v5(clients: Clients) -> None:
    responder = clients.connect()
    responder.subscribe(clients.name)
    with ThreadPoolExecutor() as pool:
        path = f"/v1/topics/{clients.name}/request"
        response = pool.submit(clients.http, "POST", path, b"ping", content_type="text/plain")
        request = responder.next(b"ping").properties
        values = {"CorrelationData": request.CorrelationData, "ContentType": "text/plain"}
        responder.publish(request.ResponseTopic, b"pong", **values)
        reply = json.load(response.result())
        assert (reply["data"], reply["emcorrelationid"]) == ("pong", request.CorrelationData.decode()), reply


def check_a_request_gets_an_http_response_v5(clients: Clients) -> None:
    stream, requester = clients.http("GET", f"/v1/sse?topic={clients.name}.ask"), clients.connect()
    requester.subscribe(f"{clients.name}/reply")
    requester.publish(f"{clients.name}/ask", b"ping", ResponseTopic=f"{clients.name}/reply", CorrelationData=b"7")
    line = next(line for line in stream if line.startswith(b"data:") and b"specversion" in line)
    request = json.loads(line.removeprefix(b"data:"))
    event = {"ce_specversion": "1.0", "ce_id": clients.name, "ce_source": "/shop", "ce_type": "answer"}
    path = f"/v1/topics/{request['replyto']}/events"
    clients.http("POST", path, b"pong", ce_emcorrelationid=request["emcorrelationid"], **event)
    assert requester.next(b"pong").properties.CorrelationData == b"7"
