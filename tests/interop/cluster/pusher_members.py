"""Pusher clients that stay in a presence channel on every gateway, and reconnect as the client libraries do."""

import contextlib
import hashlib
import hmac
import json
import time
from typing import Any
from urllib.parse import urlencode

from clients import unique_name
from gateway_node import HTTP, Gateway
from wait import TIMEOUT_S, until
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

KEY = "app-key"
SECRET = "app-secret"
CHANNEL = "presence-gateways"
ENVIRONMENT = {
    "FRAMEGATE_LISTENERS__PUSHER__ADDR": "127.0.0.1:0",
    "FRAMEGATE_PROTOCOLS__PUSHER__APPS": f'[{{ id = "1", key = "{KEY}", secret = "{SECRET}" }}]',
}


def sign(text: str) -> str:
    return hmac.new(SECRET.encode(), text.encode(), "sha256").hexdigest()


def call(gateway: Gateway, method: str, path: str, body: str = "") -> Any:
    query = {"auth_key": KEY, "auth_timestamp": str(int(time.time())), "auth_version": "1.0"}
    if body:
        query["body_md5"] = hashlib.md5(body.encode()).hexdigest()
    query["auth_signature"] = sign(f"{method}\n/apps/1{path}\n{urlencode(query)}")
    url = f"http://127.0.0.1:{gateway.port('pusher')}/apps/1{path}?{urlencode(query)}"
    response = HTTP.request(method, url, body=body, timeout=TIMEOUT_S)
    assert response.status == 200, f"{gateway.name} answered {response.status}: {response.data!r}"
    return response.json()


def receive(socket: ClientConnection, event: str) -> Any:
    """Returns the data of the next such event."""
    while (message := json.loads(socket.recv(TIMEOUT_S)))["event"] != event:
        assert message["event"] != "pusher:error", message
    return json.loads(message["data"])


class Members:
    """One member on each gateway, which has the gateway's name."""

    def __init__(self, gateways: list[Gateway]) -> None:
        self._gateways = gateways
        self._sockets: dict[str, ClientConnection] = {}

    def check(self) -> None:
        """Checks that the owner lists every member, and that a trigger on any gateway reaches them all."""
        until("the Pusher clients to be members", self._are_listed)
        for gateway in self._gateways:
            event = unique_name(gateway)
            call(gateway, "POST", "/events", json.dumps({"name": event, "channel": CHANNEL, "data": "1"}))
            for socket in self._sockets.values():
                receive(socket, event)

    def close(self) -> None:
        for socket in self._sockets.values():
            socket.close()

    def _are_listed(self) -> bool:
        for gateway in self._gateways:
            if not self._is_open(gateway):
                self._sockets[gateway.name] = self._join(gateway)
        users = call(self._gateways[0], "GET", f"/channels/{CHANNEL}/users")["users"]
        return {user["id"] for user in users} == set(self._sockets)

    def _is_open(self, gateway: Gateway) -> bool:
        if socket := self._sockets.get(gateway.name):
            with contextlib.suppress(ConnectionClosed):
                socket.send(json.dumps({"event": "pusher:ping", "data": {}}))
                receive(socket, "pusher:pong")
                return True
        return False

    def _join(self, gateway: Gateway) -> ClientConnection:
        socket = connect(f"ws://127.0.0.1:{gateway.port('pusher')}/app/{KEY}", max_queue=None)
        socket_id = receive(socket, "pusher:connection_established")["socket_id"]
        member = json.dumps({"user_id": gateway.name})
        auth = f"{KEY}:{sign(f'{socket_id}:{CHANNEL}:{member}')}"
        request = {"channel": CHANNEL, "auth": auth, "channel_data": member}
        socket.send(json.dumps({"event": "pusher:subscribe", "data": request}))
        receive(socket, "pusher_internal:subscription_succeeded")
        return socket
