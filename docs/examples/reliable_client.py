"""Publishes numbered events and prints them, each once, even if the server restarts. Arguments: [PORT [COUNT]]"""

import json
import os
import socket
import sys
import time
from collections.abc import Callable
from typing import Any

WINDOW = 100  # Publishes that may await their responses.
SILENCE_SECONDS = 10
OUTAGE_SECONDS = 300  # The server remembers a key for ten minutes, so a later retry is not safe.


def encode(request_id: str, command: str, payload: dict[str, Any]) -> bytes:
    return json.dumps({"requestId": request_id, "command": command, "payload": payload}).encode() + b"\n"


class Client:
    def __init__(self, port: int, pattern: str, on_event: Callable[[dict[str, Any]], None]) -> None:
        self.port, self.pattern, self.on_event = port, pattern, on_event
        self.cursor = "earliest"  # To resume after your own restart, store it with the results of `on_event`.
        self.unconfirmed: dict[str, bytes] = {}
        self.last_heard = time.monotonic()
        self.connect()

    def connect(self) -> None:
        token = os.environ.get("FRAMEGATE_TOKEN")
        login = encode("login", "AUTH", {"token": token}) if token else b""
        subscribe = encode("subscribe", "TOPIC_SUBSCRIBE", {"topic": self.pattern, "from": self.cursor})
        self.input = b""
        while time.monotonic() < self.last_heard + OUTAGE_SECONDS:
            try:
                self.socket = socket.create_connection(("127.0.0.1", self.port), SILENCE_SECONDS)
                self.socket.sendall(login + subscribe + b"".join(self.unconfirmed.values()))
                return
            except OSError:
                time.sleep(0.5)
        raise RuntimeError("the server is unreachable")

    def publish(self, topic: str, body: Any) -> None:
        """Sends an event. It is on disk once `unconfirmed` no longer has it."""
        while len(self.unconfirmed) >= WINDOW:
            self.receive()
        key = os.urandom(16).hex()
        self.unconfirmed[key] = encode(key, "TOPIC_PUBLISH", {"topic": topic, "body": body, "idempotencyKey": key})
        try:
            self.socket.sendall(self.unconfirmed[key])
        except OSError:
            self.reconnect()

    def receive(self) -> None:
        """Handles one packet, or reconnects."""
        try:
            packet = self.read_packet()
        except OSError:
            return self.reconnect()
        if error := packet.get("error"):
            if error["code"] == "INTERNAL_ERROR":  # The server is stopping.
                return self.reconnect()
            raise RuntimeError(f"{error['code']}: {error['message']}")
        self.last_heard = time.monotonic()
        event, payload = packet.get("event"), packet["payload"]
        if event == "TOPIC_LOST" or payload.get("lost"):
            raise RuntimeError("the server no longer has some events")
        if event == "TOPIC_MESSAGE":
            self.on_event(payload)
        if event == "CONNECTION_BLOCKED":
            print("waiting: the server has blocked publishers", file=sys.stderr)
        if "subscriptionId" in payload:
            self.cursor = payload["cursor"]
        self.unconfirmed.pop(packet.get("requestId"), None)

    def read_packet(self) -> Any:
        has_pinged = False
        while b"\n" not in self.input:
            try:
                data = self.socket.recv(65536)
            except TimeoutError:
                if has_pinged:
                    raise
                has_pinged = True
                self.socket.sendall(encode("ping", "PING", {}))
                continue
            if not data:
                raise ConnectionError("the server has closed the connection")
            self.input += data
        line, _, self.input = self.input.partition(b"\n")
        return json.loads(line)

    def reconnect(self) -> None:
        self.socket.close()
        time.sleep(0.5)
        self.connect()


if __name__ == "__main__":
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 5678
    client = Client(port, "readings.#", lambda event: print(event["topic"], event["body"], flush=True))
    for number in range(int(sys.argv[2]) if len(sys.argv) > 2 else 3):
        client.publish("readings.kitchen", {"number": number})
    while True:
        client.receive()
