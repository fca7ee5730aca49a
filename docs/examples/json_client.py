"""Subscribes to a topic pattern over framed JSON, publishes an event, and prints events until it is stopped."""

import json
import os
import socket
import sys
from typing import Any

port = int(sys.argv[1]) if len(sys.argv) > 1 else 5678
stream = socket.create_connection(("127.0.0.1", port)).makefile("rwb")


def send(command: str, payload: dict[str, Any]) -> None:
    packet = {"version": 1, "type": "COMMAND", "requestId": os.urandom(8).hex()}
    data = json.dumps(packet | {"command": command, "payload": payload}).encode()
    stream.write(len(data).to_bytes(4, "big") + data)
    stream.flush()


if token := os.environ.get("FRAMEGATE_TOKEN"):
    send("AUTH", {"token": token})
send("TOPIC_SUBSCRIBE", {"topic": "orders.#"})
send("TOPIC_PUBLISH", {"topic": "orders.new", "body": {"id": 7}})
while length := stream.read(4):
    packet = json.loads(stream.read(int.from_bytes(length, "big")))
    if "error" in packet:
        sys.exit(f"{packet['error']['code']}: {packet['error']['message']}")
    if packet["type"] == "EVENT":
        event = packet["payload"]
        print(packet["event"], event.get("topic"), event.get("body"), event.get("cursor"), flush=True)
