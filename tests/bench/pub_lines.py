"""Measures `framegate pub --lines` beside `redis-cli --pipe`, and `framegate sub` on the same events.

It needs Linux and the Debian package redis-server.
"""

import argparse
import json
import os
import resource
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from ports import reserve_port
from socket_lines import running
from wait import until

LINE_BYTES = 256
RATIO_TARGET = 4
# The time of a command, and the CPU time of the command and its server, in seconds.
Times = tuple[float, float]


def cpu_s(server: int) -> float:
    fields = Path(f"/proc/{server}/stat").read_text().rpartition(")")[2].split()
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK") + children.ru_utime + children.ru_stime


def timed(command: list[str], server: int, piped: bytes = b"") -> tuple[Times, list[bytes]]:
    """Also returns the lines that the command has printed."""
    with tempfile.TemporaryFile() as output:
        started, cpu_before = time.monotonic(), cpu_s(server)
        subprocess.run(command, input=piped, stdout=output, check=True)
        times = time.monotonic() - started, cpu_s(server) - cpu_before
        output.seek(0)
        return times, output.read().splitlines()


def run_framegate(binary: str, lines: list[bytes]) -> dict[str, Times]:
    with running([binary, "--ports-file=ports", "--listen-only=http=127.0.0.1:0"], "") as (home, server):
        until("the server to start", (home / "ports").exists)
        url = f"--url={json.loads((home / 'ports').read_text())['http']}"
        times, receipts = timed([binary, "pub", "t", "--lines", url], server, b"\n".join(lines))
        if len(receipts) != len(lines):
            raise RuntimeError(f"{len(receipts)} receipts for {len(lines)} lines")
        results = {"pub --lines": times}
        for name, options in [("sub", []), ("sub --group", ["--group=g"])]:
            command = [binary, "sub", "t", "--from=earliest", f"--count={len(lines)}", url, *options]
            results[name], events = timed(command, server)
            if len(events) != len(lines) or not all(map(bytes.__contains__, events, lines)):
                raise RuntimeError(f"{name} did not print every line once and in order")
        return results


def run_redis(lines: list[bytes]) -> dict[str, Times]:
    port = str(reserve_port())
    client = ["redis-cli", "-p", port]
    head = b"*5\r\n$4\r\nXADD\r\n$1\r\nt\r\n$1\r\n*\r\n$4\r\ndata\r\n"
    commands = b"".join(b"%s$%d\r\n%s\r\n" % (head, len(line), line) for line in lines)
    with running(["redis-server", "config"], f'bind 127.0.0.1\nport {port}\nappendonly yes\nsave ""\n') as (_, server):
        until("Redis to start", lambda: subprocess.run([*client, "ping"], capture_output=True, check=False).stdout)
        times, _ = timed([*client, "--pipe"], server, commands)
        if int(subprocess.check_output([*client, "xlen", "t"])) != len(lines):
            raise RuntimeError("Redis did not store every line")
        return {"redis-cli --pipe": times}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=200_000)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    lines = [(b'{"n":%d,"text":"' % number).ljust(LINE_BYTES - 2, b"x") + b'"}' for number in range(options.count)]
    runs = [run_framegate(os.path.abspath(options.binary), lines) | run_redis(lines) for _ in range(options.runs)]
    seconds = {name: statistics.median(run[name][0] for run in runs) for name in runs[0]}
    for name, time_s in seconds.items():
        cpu_us = statistics.median(run[name][1] for run in runs) * 1e6 / options.count
        print(json.dumps({"path": name, "per_second": round(options.count / time_s), "cpu_us": round(cpu_us, 1)}))
    ratio = round(seconds["pub --lines"] / seconds["redis-cli --pipe"], 2)
    print(json.dumps({"path": "pub --lines, time relative to Redis", "ratio": ratio, "target": RATIO_TARGET}))


if __name__ == "__main__":
    main()
