"""The connections of the soak test's clients, and the figures that they collect."""

import base64
import collections
import contextlib
import hmac
import http.client
import json
import logging
import queue
import random
import socket
import struct
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgpack
import paho.mqtt.client as paho
import pika
import stomp
import websockets.sync.client
from process import Process

HOST = "127.0.0.1"
ADMIN_TOKEN = "the-token-of-the-soak-test"
JWT_SECRET = "the-secret-of-the-soak-test-0123456789"
TIMEOUT_S = 30

# websockets logs an error if a message arrives while its socket is being dropped.
logging.getLogger("websockets").setLevel(logging.CRITICAL)


def fresh_name() -> str:
    return uuid.uuid4().hex[:16]


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


@dataclass
class Gateway:
    process: Process
    ports: dict[str, int]

    def is_ready(self) -> bool:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.ports["http"], timeout=TIMEOUT_S)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200


@dataclass
class Setup:
    name: str
    publishing: list[Gateway]
    subscribing: list[Gateway]
    processes: list[Process]
    store: Path
    counts: collections.Counter[str] = field(default_factory=lambda: collections.Counter(failed_rounds=0))
    latencies_ms: list[float] = field(default_factory=list)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def count(self, name: str, latency_ms: float | None = None) -> None:
        with self.lock:
            self.counts[name] += 1
            if latency_ms is not None:
                self.latencies_ms.append(latency_ms)

    def take_figures(self) -> tuple[dict[str, int], list[float]]:
        """Returns the counts since the start, and the latencies since the last call."""
        with self.lock:
            latencies_ms, self.latencies_ms = self.latencies_ms, []
            return dict(self.counts), latencies_ms


class Visit(contextlib.ExitStack):
    """A new user and its connections, each of which ends either cleanly or abruptly."""

    def __init__(self, setup: Setup, is_lasting: bool) -> None:
        super().__init__()
        self.setup, self.is_lasting, self.user = setup, is_lasting, fresh_name()

    def token(self, scope: str = "read:vhost:/ write:vhost:/ configure:vhost:/", is_renewed: bool = False) -> str:
        """The server caches a token until it expires, so one that is renewed in each round has a short life."""
        expiry = int(time.time()) + (7 * 86400 if self.is_lasting and not is_renewed else 2 * TIMEOUT_S)
        claims = {"iss": "soak", "aud": "framegate", "sub": self.user, "exp": expiry, "scope": scope}
        text = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
        return f"{text}.{base64url(hmac.digest(JWT_SECRET.encode(), text.encode(), 'sha256'))}"

    def deliver(self, send: Callable[[str], object], *receivers: Callable[[], str | bytes]) -> None:
        """Sends a new body, which `send` must see confirmed, and expects it as the next message of each receiver."""
        body, started = fresh_name() * 32, time.monotonic()
        send(body)
        for _ in receivers:
            self.setup.count("expected")
        for receive in receivers:
            received = receive()
            assert received in (body, body.encode()), f"expected {body[:16]}, but got {received[:200]!r}"
            self.setup.count("received", (time.monotonic() - started) * 1000)

    def port(self, listener: str, subscribes: bool) -> int:
        self.setup.count("connections")
        return random.choice(self.setup.subscribing if subscribes else self.setup.publishing).ports[listener]

    def own(self, connection: socket.socket, close: Callable[[], object], release: Callable[[], object]) -> None:
        """At the end of the visit, says goodbye with `close` or drops the connection, and then calls `release`."""
        self.callback(release)
        self.callback(close if random.random() < 0.5 else lambda: reset_on_close(connection))

    def http(self, subscribes: bool = False) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(HOST, self.port("http", subscribes), timeout=TIMEOUT_S)
        connection.connect()
        self.own(connection.sock, connection.close, connection.close)
        return connection

    def event_stream(self, query: str, token: str) -> Callable[[], str]:
        """Subscribes over SSE. Returns a function that waits for the data of the next event."""
        connection = self.http(subscribes=True)
        connection.request("GET", f"/v1/sse?{query}", headers={"Authorization": f"Bearer {token}"})
        response = self.enter_context(connection.getresponse())
        assert response.status == 200, response.read()

        def messages() -> Iterator[Any]:
            waits_since = time.monotonic()
            for line in response:
                if line.startswith(b"data:"):
                    yield json.loads(line[5:])
                    waits_since = time.monotonic()
                assert time.monotonic() < waits_since + TIMEOUT_S, "the stream carries only heartbeats"

        stream = messages()
        assert next(stream)["subscribed"]
        return lambda: next(message["data"] for message in stream if "specversion" in message)

    def websocket(self) -> "WebSocket":
        client = WebSocket(self.port("http", subscribes=True), self.token())
        self.own(client.connection.socket, client.connection.close, client.connection.close_socket)
        return client

    def mqtt(self, client_id: str = "", expiry_s: int = 0, will: tuple[str, str] | None = None) -> "Mqtt":
        client = Mqtt(self.port("mqtt", subscribes=True), self.token(), client_id, expiry_s, will)
        if not expiry_s:
            self.own(client.socket, client.client.disconnect, client.socket.close)
        return client

    def amqp(self, user: str = "", password: str = "", vhost: str = "/") -> pika.BlockingConnection:
        credentials = pika.PlainCredentials(user or self.user, password or self.token())
        parameters = pika.ConnectionParameters(HOST, self.port("amqp", subscribes=True), vhost, credentials)
        connection = pika.BlockingConnection(parameters)
        # pika has no public way to drop a connection.
        transport = connection._impl._transport._sock
        self.own(transport, connection.close, transport.close)
        return connection

    def stomp(self) -> tuple[stomp.Connection12, "StompInbox"]:
        connection = stomp.Connection12([(HOST, self.port("stomp", subscribes=True))], vhost="/")
        connection.set_listener("inbox", inbox := StompInbox())
        connection.connect(self.user, self.token(), wait=True)
        self.own(connection.transport.socket, connection.disconnect, connection.transport.disconnect_socket)
        return connection, inbox

    def bunqueue(self) -> Callable[..., Any]:
        """Returns a function that sends a command and waits for its reply."""
        connection = socket.create_connection((HOST, self.port("bunqueue", subscribes=True)), TIMEOUT_S)
        self.own(connection, connection.close, connection.close)
        replies = self.enter_context(connection.makefile("rb"))

        def command(name: str, **fields: object) -> Any:
            packet = msgpack.packb({"cmd": name, **fields})
            connection.sendall(len(packet).to_bytes(4, "big") + packet)
            reply = msgpack.unpackb(replies.read(int.from_bytes(replies.read(4), "big")))
            assert reply["ok"], f"{name}: {reply}"
            return reply

        command("Auth", token=self.token())
        return command


def reset_on_close(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def send(connection: http.client.HTTPConnection, method: str, path: str, body: object, token: str) -> None:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)


def read_response(connection: http.client.HTTPConnection) -> bytes:
    response = connection.getresponse()
    body = response.read()
    assert response.status < 300, body
    return body


def call(
    connection: http.client.HTTPConnection, method: str, path: str, body: object = None, token: str = ADMIN_TOKEN
) -> bytes:
    send(connection, method, path, body, token)
    return read_response(connection)


class WebSocket:
    def __init__(self, port: int, token: str) -> None:
        url, headers = f"ws://{HOST}:{port}/v1/ws", {"Authorization": f"Bearer {token}"}
        self.connection = websockets.sync.client.connect(
            url, additional_headers=headers, proxy=None, ping_interval=None, open_timeout=TIMEOUT_S
        )
        self._events: collections.deque[Any] = collections.deque()

    def call(self, op: str, **members: object) -> None:
        self.connection.send(json.dumps({"op": op, "id": 1, **members}))
        while self._read()["op"] != "ok":
            pass

    def next_event(self) -> Any:
        while not self._events:
            self._read()
        return self._events.popleft()

    def _read(self) -> Any:
        message = json.loads(self.connection.recv(TIMEOUT_S))
        assert message["op"] != "error", message
        if message["op"] == "event":
            self._events.append(message)
        return message


class Mqtt:
    """An MQTT 5.0 client whose methods wait for the server's acknowledgement."""

    def __init__(self, port: int, token: str, client_id: str, expiry_s: int, will: tuple[str, str] | None) -> None:
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=paho.MQTTv5)
        self._payloads: collections.deque[bytes] = collections.deque()
        self._reasons: collections.deque[Any] = collections.deque()
        payloads, reasons = self._payloads, self._reasons
        self.client.on_message = lambda _client, _data, message: payloads.append(message.payload)
        self.client.on_connect = self.client.on_publish = lambda *arguments: reasons.append(arguments[3])
        self.client.on_subscribe = self.client.on_unsubscribe = lambda *arguments: reasons.append(arguments[3][0])
        self.client.username_pw_set("jwt", token)
        if will:
            self.client.will_set(*will, qos=1)
        properties = paho.Properties(paho.PacketTypes.CONNECT)
        properties.SessionExpiryInterval = expiry_s
        self.client.connect(HOST, port, clean_start=not expiry_s, properties=properties)
        self.socket = self.client.socket()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._expect_success()

    def subscribe(self, topic_filter: str) -> None:
        self.client.subscribe(topic_filter, qos=1)
        self._expect_success()

    def unsubscribe(self, topic_filter: str) -> None:
        self.client.unsubscribe(topic_filter)
        self._expect_success()

    def publish(self, topic: str, payload: str, qos: int = 1, retain: bool = False) -> None:
        properties = paho.Properties(paho.PacketTypes.PUBLISH)
        properties.MessageExpiryInterval = 2 * TIMEOUT_S
        self.client.publish(topic, payload, qos, retain, properties)
        self._expect_success()

    def receive(self) -> bytes:
        return bytes(self._take(self._payloads))

    def reset(self) -> None:
        reset_on_close(self.socket)
        self.socket.close()

    def _expect_success(self) -> None:
        reason = self._take(self._reasons)
        assert not reason.is_failure, str(reason)

    def _take(self, items: collections.deque[Any]) -> Any:
        deadline = time.monotonic() + TIMEOUT_S
        while not items:
            assert self.client.loop(1) == paho.MQTT_ERR_SUCCESS, "the connection was closed"
            assert time.monotonic() < deadline, "the server sent nothing"
        return items.popleft()


class StompInbox(stomp.ConnectionListener):
    def __init__(self) -> None:
        self.messages: queue.Queue[Any] = queue.Queue()
        self.receipts: queue.Queue[Any] = queue.Queue()

    def on_message(self, frame: Any) -> None:
        self.messages.put(frame)

    def on_receipt(self, frame: Any) -> None:
        self.receipts.put(frame)
