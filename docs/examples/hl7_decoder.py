"""Decodes the HL7 messages of the topic `hl7.raw` into `hl7.messages`, and acknowledges each to its sender."""

import hashlib
import json
import os
import time
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

SERVER = os.environ.get("FRAMEGATE_URL", "http://127.0.0.1:8080")
LOGIN = {"Authorization": f"Bearer {token}"} if (token := os.environ.get("FRAMEGATE_TOKEN")) else {}


def call(path: str, body: str | None = None, headers: dict[str, str] | None = None) -> Any:
    """Returns the response, or None if the server refuses the request for good."""
    request = Request(f"{SERVER}/v1/{path}", body.encode() if body else None, LOGIN | (headers or {}))
    try:
        return json.load(urlopen(request, timeout=60))
    except HTTPError as error:
        print(f"{path}: {error.read().decode()}", flush=True)
        if not body or error.code not in (400, 404, 413):
            raise
        return None


def store(text: str) -> str:
    """Stores a message as JSON, and returns its acknowledgement."""
    segments = [segment.split("|") for segment in text.split("\r") if segment]
    is_hl7 = text.startswith("MSH|") and len(segments[0]) >= 12
    msh = segments[0] if is_hl7 else [""] * 12
    # With this key, the server stores a resent or redelivered message once.
    headers = {"Content-Type": "application/json", "Idempotency-Key": hashlib.sha256(text.encode()).hexdigest()}
    is_stored = is_hl7 and call("topics/hl7.messages/events", json.dumps(segments), headers)
    header = ["MSH", "^~\\&", *msh[4:6], *msh[2:4], time.strftime("%Y%m%d%H%M%S"), "", "ACK", *msh[9:12]]
    return "|".join(header) + f"\rMSA|{'AA' if is_stored else 'AR'}|{msh[9]}\r"


while True:
    try:
        for event in call("topics/hl7.raw/events?group=decoder&from=earliest&max=1&wait=20&lease=5"):
            # A packet that is not UTF-8 text has no string in `data`, and is rejected.
            answer = store(data if isinstance(data := event.get("data"), str) else "")
            # Settle first: after a redelivery, the sender would take a second answer for that of its next message.
            if call("acks", json.dumps({"acks": [event["framegateackid"]]})):
                call(f"topics/{event['replyto']}/events", answer, {"Content-Type": "text/plain"})
    except OSError as error:
        print(f"retrying: {error}", flush=True)
        time.sleep(1)
