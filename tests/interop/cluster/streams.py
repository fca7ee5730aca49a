"""Sessions that publish to a topic, and that subscribe to it with sseclient-py and websockets."""

import contextlib
import json
import time
from collections.abc import Callable, Generator
from urllib.parse import urlencode

import sseclient
import urllib3
from clients import FLOOD_MESSAGE_BYTES, VHOSTS, Session, amqp_channel, bearer, request, unique_name
from gateway_node import ADMIN_TOKEN, Gateway
from history import History, RevokedStream
from wait import TIMEOUT_S
from websockets.sync.client import connect

# Each vhost has a topic of this name.
TOPIC = "events"
LAST_EVENT = "last"

# The name and cursor of each event. The generator ends only with an error.
Events = Generator[tuple[str, str], None, None]
# Takes a vhost, a token and a cursor. Without a cursor, it starts with the next event.
Reader = Callable[[Gateway, History, str, str, str | None], Events]


def post_event(gateway: Gateway, vhost: str, name: str) -> None:
    """Idempotent, because the topic deduplicates events by id."""
    headers = {"ce-specversion": "1.0", "ce-id": name, "ce-source": "/faults", "ce-type": "test"}
    request(gateway, "POST", f"/v1/topics/{TOPIC}/events?{urlencode({'vhost': vhost})}", {}, headers)


def publish_events(gateway: Gateway, history: History, vhost: str) -> Session:
    while True:
        name = unique_name(gateway)
        history.event_starts[name] = time.monotonic()
        post_event(gateway, vhost, name)
        history.confirmed_events.append(name)
        yield True


def read_sse(
    gateway: Gateway, history: History, vhost: str, token: str, cursor: str | None, topic: str = TOPIC
) -> Events:
    url = gateway.url(f"/v1/sse?{urlencode({'topic': topic, 'vhost': vhost})}")
    headers = bearer(token) | ({"Last-Event-ID": cursor} if cursor else {})
    response = urllib3.request("GET", url, headers=headers, preload_content=False, retries=False, timeout=TIMEOUT_S)
    notice = None

    def chunks() -> Generator[bytes, None, None]:
        yield from iter(response.read1, b"")
        # At the end of its input, sseclient would dispatch an incomplete event.
        raise ConnectionError(f"the event stream ended (status {response.status}, last notice {notice})")

    with contextlib.closing(response):
        for event in sseclient.SSEClient(chunks()).events():
            data = json.loads(event.data)
            if event.event != "framegate":
                yield data["id"], event.id
            elif (notice := data).get("lost"):
                history.loss_notices.append(data)


def read_websocket(gateway: Gateway, history: History, vhost: str, token: str, cursor: str | None) -> Events:
    url = gateway.url(f"/v1/ws?{urlencode({'vhost': vhost})}").replace("http", "ws", 1)
    # The client sends no pings, so that only the gateway can end the connection.
    options = {"proxy": None, "open_timeout": TIMEOUT_S, "ping_interval": None}
    with connect(url, additional_headers=bearer(token), **options) as socket:
        start = {"from": cursor} if cursor else {}
        socket.send(json.dumps({"op": "subscribe", "id": 1, "sub": "s", "topic": TOPIC, **start}))
        while True:
            message = json.loads(socket.recv(TIMEOUT_S))
            if message["op"] == "event":
                yield message["event"]["id"], message["cursor"]
            elif message.get("lost") or message.get("code") == "lost":
                history.loss_notices.append(message)
            elif message["op"] == "error" or message.get("closing"):
                raise ConnectionError(f"the subscription ended with {message}")


READERS: dict[str, Reader] = {"SSE": read_sse, "WebSocket": read_websocket}


def read_topic(gateway: Gateway, history: History, vhost: str) -> list[str]:
    names = []
    for name, _ in read_sse(gateway, history, vhost, ADMIN_TOKEN, "earliest"):
        names.append(name)
        if name == LAST_EVENT:
            break
    return names


def read_claim(gateway: Gateway, vhost: str) -> tuple[str | None, int]:
    """Returns the owner and the epoch of a vhost's shard, as the gateway knows them."""
    shards = request(gateway, "GET", "/clusterz").json()["shards"]
    shard = shards[VHOSTS.index(vhost) % len(shards)]
    return shard["owner"], shard["epoch"]


class Subscriber:
    """Resumes at its last cursor on every new connection."""

    def __init__(self, name: str, read: Reader) -> None:
        self._name, self._read = name, read
        self._cursor = "earliest"
        # Whether its gateway owned the shard when the connection began. None until that has delivered an event.
        self.began_on_owner: bool | None = None
        self.must_stay_open = False

    def subscribe(self, gateway: Gateway, history: History, vhost: str) -> Session:
        stream, claim = history.streams[vhost, self._name], read_claim(gateway, vhost)
        try:
            for name, cursor in self._read(gateway, history, vhost, ADMIN_TOKEN, self._cursor):
                stream.append(name)
                self._cursor = cursor
                if self.began_on_owner is None:
                    if read_claim(gateway, vhost) != claim:
                        raise ConnectionError("the shard moved, so the connection may or may not be on its owner")
                    self.began_on_owner = claim[0] == gateway.name
                yield True
        except Exception as error:
            if self.must_stay_open and self.began_on_owner is False:
                history.closed_streams.append(f"{self._name} in {vhost} at {time.strftime('%H:%M:%S')}: {error!r}")
            raise
        finally:
            self.began_on_owner = None


def subscribe_until_revoked(
    gateway: Gateway, history: History, vhost: str, read: Reader, token: str, stream: RevokedStream
) -> Session:
    """Connects again only until the first event has arrived."""
    if stream.events:
        return
    try:
        for name, _ in read(gateway, history, vhost, token, None):
            stream.events.append(name)
            yield True
    finally:
        stream.has_ended = bool(stream.events)


def flood_subscribers(gateway: Gateway, vhost: str) -> Session:
    """Publishes large events that no topic retains, so that they need no storage."""
    with amqp_channel(gateway, vhost) as channel:
        channel.confirm_delivery()
        while True:
            # Zero bytes would grow sixfold as JSON, which costs a debug build too much CPU on a busy machine.
            channel.basic_publish("amq.topic", "flood.unretained", b"x" * FLOOD_MESSAGE_BYTES)
            yield True


def receive_flood(gateway: Gateway, vhost: str, names: list[str]) -> Session:
    # These events may be lost, so their notices stay out of the history.
    for name, _ in read_sse(gateway, History(), vhost, ADMIN_TOKEN, None, "flood.*"):
        names.append(name)
        yield True
