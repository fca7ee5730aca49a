"""Records a release's data directory, and what the same release reads back from it.

Usage: data.py BINARY OUTPUT_DIR LIBFAKETIME
"""

import json
import re
import shutil
import socket
import struct
import sys
import tempfile
import time
from pathlib import Path

from objects import Writer
from server import Server, wait_until

# Response fields that describe the reading process rather than stored state.
VOLATILE = {"deliveryTag", "deliveryId", "framegateackid", "reqId", "cursor"}
ALLOW_LISTS = ["A2A__ALLOW_ADDRESSES", "BUNQUEUE__WEBHOOKS__ALLOW_ADDRESSES",
               "CLOUDEVENTS__WEBHOOKS__ALLOW_ADDRESSES", "EVENTMESH__HOOK_ADDRESSES"]


def write(binary, config, home, libfaketime):
    """Writes every object twice: once before the last snapshot and once in the log after it."""
    def start(clock, snapshot_ms):
        env = {f"FRAMEGATE_PROTOCOLS__{key}": '["127.0.0.2"]' for key in ALLOW_LISTS}
        # Data from the future cannot expire: the broker resumes from the last time in its log.
        env |= {"LD_PRELOAD": libfaketime, "FAKETIME": f"@2200-01-01 {clock}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        return Server(binary, config, home, {**env, "FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS": str(snapshot_ms)})

    with socket.create_server(("127.0.0.2", 0)) as receiver:
        url = f"http://127.0.0.2:{receiver.getsockname()[1]}/hook"
        with start("12:00:00", 1000) as server:
            checks = Writer(server, "snapshot", url).write_all()
            # The first snapshot may have begun before the last write.
            for _ in range(2):
                wait_for_snapshot(server, home / "data")
        with start("12:00:10", 0) as server:
            checks += Writer(server, "log", url).write_all()
            time.sleep(1)  # Adaptors write some records after they reply.
        receiver.setblocking(False)
        try:
            receiver.accept()
        except BlockingIOError:
            return checks
        sys.exit("a delivery to a stored URL is pending; the tests would retry it")


def wait_for_snapshot(server, data):
    before = set(data.glob("snap-*.fgs"))
    server.call("http", "POST /v1/topics/filler/events", {})
    wait_until("a snapshot", lambda: set(data.glob("snap-*.fgs")) - before)


def read(binary, config, data, checks):
    with tempfile.TemporaryDirectory() as home:
        shutil.copytree(data, Path(home) / "data")
        with Server(binary, config, Path(home)) as server:
            time.sleep(1)  # Adaptors load their records after the server is ready.
            replies = [stored(server.call(**check)) for check in checks]
    for check, reply in zip(checks, replies, strict=True):
        if check["request"] == "PUBLISH":
            del reply["messageId"]
        elif ".stream?" in check["request"]:
            del reply["bytes_max"]  # Not declared, so it shows the server's default.
        elif check["request"] == "CronList":
            for schedule in reply["crons"]:
                if schedule["schedule"]:  # A pattern's next run depends on today's date.
                    del schedule["nextRun"]
    return replies


def stored(value):
    if isinstance(value, dict):
        return {key: stored(item) for key, item in value.items() if key not in VOLATILE}
    if isinstance(value, list):
        return [stored(item) for item in value]
    return value


def pack(content):
    """Encodes a file as chunks: literal length and zero count (u32, little-endian), then the literal bytes."""
    parts = [*re.split(rb"(\x00{64,})", content), b""]
    chunks = zip(parts[::2], parts[1::2], strict=True)
    return b"".join(struct.pack("<II", len(literal), len(zeros)) + literal for literal, zeros in chunks)


def main(binary, output, libfaketime):
    config = output / "server.toml"
    (output / "data").mkdir()  # Fails if it exists: a release's fixture is never rewritten.
    with tempfile.TemporaryDirectory() as home:
        data = Path(home) / "data"
        checks = write(binary, config, Path(home), libfaketime)
        first, second = (read(binary, config, data, checks) for _ in range(2))
        for path in data.iterdir():
            (output / "data" / f"{path.name}.sparse").write_bytes(pack(path.read_bytes()))
    with (output / "data.jsonl").open("w") as file:
        for check, reply, again in zip(checks, first, second, strict=True):
            assert reply == again, f"reply is not repeatable: {check}\n{reply}\n{again}"
            print(json.dumps({**check, "reply": reply}, separators=(",", ":")), file=file)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3])
