"""Adds a job over MessagePack, then pulls and completes it. Needs `pip install msgpack==1.2.4`."""

import os
import socket
import sys
from typing import Any

import msgpack  # type: ignore

port = int(sys.argv[1]) if len(sys.argv) > 1 else 6789
stream = socket.create_connection(("127.0.0.1", port)).makefile("rwb")


def call(command: str, **fields: Any) -> dict[str, Any]:
    data = msgpack.packb({"cmd": command, **fields})
    stream.write(len(data).to_bytes(4, "big") + data)
    stream.flush()
    reply: dict[str, Any] = msgpack.unpackb(stream.read(int.from_bytes(stream.read(4), "big")))
    if not reply["ok"]:
        sys.exit(reply["error"])
    return reply


if token := os.environ.get("FRAMEGATE_TOKEN"):
    call("Auth", token=token)
call("PUSH", queue="reports", name="monthly", data={"month": 7})
pulled = call("PULL", queue="reports", owner="worker-1", timeout=30000)
job = pulled["job"]
call("ACK", id=job["id"], token=pulled["token"], result="done")
print(job["name"], job["data"], call("GetState", id=job["id"])["state"])
