"""Records a release's data directory and backup, and what the same release reads back from them.

Usage: data.py BINARY OUTPUT_DIR LIBFAKETIME
"""

import json
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from access import AccessWriter
from management import ManagementWriter
from objects import Writer
from server import TOKEN, Server, version, wait_until
from sessions import SessionWriter
from web_apps import WebAppWriter

# Response fields that describe the reading process rather than stored state.
VOLATILE = {"deliveryTag", "deliveryId", "framegateackid", "reqId", "cursor", "warnings"}
VOLATILE |= {"lastHeartbeat"}  # A snapshot or backup resets it to the job's start.
VOLATILE_IN_ADMIN_API = {"oldest_age_ms", "idle_ms", "counts", "rates", "forwarded", "skipped", "error", "offline_ms"}
VOLATILE_IN_ADMIN_API |= {"payload_bytes", "ready_rate", "unacked_rate", "events_rate", "discarded", "refused"}
ALLOW_LISTS = ["A2A__ALLOW_ADDRESSES", "BUNQUEUE__WEBHOOKS__ALLOW_ADDRESSES",
               "CLOUDEVENTS__WEBHOOKS__ALLOW_ADDRESSES", "EVENTMESH__HOOK_ADDRESSES"]
WRITERS: dict[tuple[int, ...], type[Writer]] = {
    (0, 1, 0): Writer, (0, 1, 1): ManagementWriter, (0, 1, 2): SessionWriter, (0, 1, 3): WebAppWriter,
    (0, 1, 4): AccessWriter,
}


def write(binary: str, release: tuple[int, ...], config: Path, home: Path, libfaketime: str,
          backup: Path | None = None) -> list[dict[str, Any]]:
    """Writes every object twice: once before the last snapshot and once in the log after it."""
    def start(clock: str, snapshot_ms: int) -> Server:
        env = {f"FRAMEGATE_PROTOCOLS__{key}": '["127.0.0.2"]' for key in ALLOW_LISTS}
        env |= {"LD_PRELOAD": libfaketime, "FAKETIME": f"@{clock}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        return Server(binary, config, home, {**env, "FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS": str(snapshot_ms)})

    writer = WRITERS[max(since for since in WRITERS if since <= release)]
    checks = []
    with socket.create_server(("127.0.0.2", 0)) as receiver:
        url = f"http://127.0.0.2:{receiver.getsockname()[1]}/hook"
        if writer is not Writer:
            # Tokens expire by the system clock, so an expired one must come from the past.
            with start("2020-01-01 12:00:00", 0) as server:
                checks += ManagementWriter(server, "expired", url).write_expiring_token()
        # Data from the future cannot expire: the broker resumes from the last time in its log.
        with start("2200-01-01 12:00:00", 1000) as server:
            checks += writer(server, "snapshot", url).write_all()
            # The first snapshot may have begun before the last write.
            for _ in range(2):
                wait_for_snapshot(server)
        with start("2200-01-01 12:00:10", 0) as server:
            checks += writer(server, "log", url).write_all()
            time.sleep(1)  # Adaptors write some records after they reply.
        # JetStream has no backup here, and must end in 2200: an earlier clock would tie its log to the real time.
        if backup:
            with start("2020-01-01 12:00:10", 0) as server:
                # This comes last, because a later revocation would delete an expired one.
                if issubclass(writer, AccessWriter):
                    checks += writer(server, "pardoned", url).write_expiring_revocation()
                host, port = server.address("http")
                subprocess.run([binary, "backup", backup, f"--url=http://{host}:{port}", f"--token={TOKEN}"],
                               check=True, stdout=subprocess.DEVNULL)
        receiver.setblocking(False)
        try:
            receiver.accept()
        except BlockingIOError:
            return checks
        sys.exit("a delivery to a stored URL is pending; the tests would retry it")


def wait_for_snapshot(server: Server) -> None:
    """Waits for a snapshot of every shard. A second shard holds the vhost `tenant`."""
    def counts() -> list[str]:
        page = server.open("http", "GET /metrics").read().decode()
        return re.findall(r"^framegate_snapshots_total.*", page, re.MULTILINE)

    before = counts()
    for query in ["", "?vhost=tenant"][:len(before)]:
        server.call("http", f"POST /v1/topics/filler/events{query}", {})
    wait_until("a snapshot", lambda: set(before).isdisjoint(counts()))


def read(binary: str, config: Path, checks: list[dict[str, Any]], data: Path | None = None) -> list[Any]:
    """Returns the replies of a server that runs on a copy of `data`, or on the storage that `config` names."""
    with tempfile.TemporaryDirectory() as home:
        if data:
            shutil.copytree(data, Path(home) / "data")
        with Server(binary, config, Path(home)) as server:
            time.sleep(1)  # Adaptors load their records after the server is ready.
            replies = [stored(server.replay(**check), volatile_fields(check["request"])) for check in checks]
    for check, reply in zip(checks, replies, strict=True):
        if check["request"] == "PUBLISH":
            del reply["messageId"]
        elif ".stream?" in check["request"]:
            del reply["bytes_max"]  # Not declared, so it shows the server's default.
        elif check["request"].startswith("GET /admin/v1/routes"):
            for route in reply["routes"]:
                # A route is blocked only once it has tried to forward.
                if route["state"] not in ["draining", "finished"]:
                    del route["state"]
        elif "/queues/dead/events" in check["request"]:
            del reply[0]["id"]  # Generated from a sequence number, which skips ahead at each start.
        elif check["request"] == "CronList":
            for schedule in reply["crons"]:
                if schedule["schedule"]:  # A pattern's next run depends on today's date.
                    del schedule["nextRun"]
    return replies


def volatile_fields(request: str) -> set[str]:
    if request.startswith("GET /v1/queues/"):
        return VOLATILE | {"framegatetime"}  # A route may forward the message only after the start.
    return VOLATILE | VOLATILE_IN_ADMIN_API if " /admin/v1/" in request else VOLATILE


def stored(value: Any, volatile: set[str]) -> Any:
    if isinstance(value, dict):
        return {key: stored(item, volatile) for key, item in value.items() if key not in volatile}
    if isinstance(value, list):
        return [stored(item, volatile) for item in value]
    return value


def pack(content):
    """Encodes a file as chunks: literal length and zero count (u32, little-endian), then the literal bytes."""
    parts = [*re.split(rb"(\x00{64,})", content), b""]
    chunks = zip(parts[::2], parts[1::2], strict=True)
    return b"".join(struct.pack("<II", len(literal), len(zeros)) + literal for literal, zeros in chunks)


def save_replies(path: Path, checks: list[dict[str, Any]], first: list[Any], *others: list[Any]) -> None:
    """Writes each request with its reply, which must be the same in every reading."""
    for replies in others:
        changed = [f"{check}\n{a}\n{b}" for check, a, b in zip(checks, first, replies, strict=True) if a != b]
        assert not changed, "replies are not repeatable:\n" + "\n".join(changed)
    lines = [{**check, "reply": reply} for check, reply in zip(checks, first, strict=True)]
    path.write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines))


def main(binary: str, output: Path, libfaketime: str) -> None:
    config, release = output / "server.toml", version(output)
    (output / "data").mkdir()  # Fails if it exists: a release's fixture is never rewritten.
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        data, backup = home / "data", home / "backup.fgb" if release >= (0, 1, 1) else None
        checks = write(binary, release, config, home, libfaketime, backup)
        sources = [data, data]
        if backup:
            sources.append(home / "restored")
            subprocess.run([binary, "restore", backup, "--data-dir", sources[-1]], check=True,
                           stdout=subprocess.DEVNULL)
            (output / "backup.fgb.sparse").write_bytes(pack(backup.read_bytes()))
        save_replies(output / "data.jsonl", checks, *(read(binary, config, checks, source) for source in sources))
        for path in filter(Path.is_file, data.rglob("*")):
            target = output / f"{path.relative_to(home)}.sparse"
            target.parent.mkdir(exist_ok=True)
            target.write_bytes(pack(path.read_bytes()))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3])
