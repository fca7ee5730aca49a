"""Runs a steady mixed load against a single server and a cluster at once, and reports what their processes hold.

The load's live state expires within ten minutes. After that, only bounded caches should grow, by a few MiB.
Prints one JSON object per set-up and sample. Fails if a round fails, as it does when a confirmed message is missing.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from clients import ADMIN_TOKEN, JWT_SECRET, Gateway, Setup, Visit
from process import Process
from scenarios import SCENARIOS, Scenario
from wait import until

LISTENERS = ["http", "amqp", "mqtt", "stomp", "bunqueue"]
UNUSED_LISTENERS = ["messagex", "bunqueue-http", "eventmesh", "eventmesh-http"]
CONFIG = f"""
    [limits]
    topic_age_ms_max = "30s"
    topic_idle_ms = "30s"
    snapshot_every_ms = "30s"
    cache_bytes_max = "2MiB"
    [[auth.tokens]]
    name = "soak"
    token = "{ADMIN_TOKEN}"
    tags = ["administrator"]
    permissions = [{{ vhost = "*", configure = ".*", write = ".*", read = ".*" }}]
    [auth.jwt]
    issuer = "soak"
    audience = "framegate"
    keys = [{{ algorithm = "HS256", secret = "{JWT_SECRET}" }}]
"""


def start(stack: contextlib.ExitStack, process: Process) -> Process:
    process.start()
    stack.callback(process.kill)
    return process


def start_gateway(stack: contextlib.ExitStack, home: Path, name: str, config: str, listeners: list[str]) -> Gateway:
    config_file, ports_file = home / f"{name}.toml", home / f"{name}.ports"
    config_file.write_text(f'data_dir = "{home / name}"\n{CONFIG}\n{config}')
    arguments: list[str | Path] = ["--config", config_file, "--ports-file", ports_file]
    arguments += [f"--listen={listener}=127.0.0.1:0" for listener in listeners]
    arguments += [f"--listen={listener}=off" for listener in UNUSED_LISTENERS]
    process = start(stack, Process(home, name, Path(os.environ["FRAMEGATE_BIN"]), arguments))
    addresses = json.loads(until(f"{name} to listen", lambda: ports_file.exists() and ports_file.read_text()))
    gateway = Gateway(process, {listener: int(addresses[listener].rpartition(":")[2]) for listener in listeners})
    until(f"{name} to be ready", gateway.is_ready)
    return gateway


def start_journal(stack: contextlib.ExitStack, home: Path) -> Setup:
    gateway = start_gateway(stack, home, "single", '[storage]\nsegment_bytes = "4MiB"', LISTENERS)
    return Setup("journal", [gateway], [gateway], [gateway.process], home / "single")


def start_cluster(stack: contextlib.ExitStack, home: Path) -> Setup:
    arguments: list[str | Path] = ["-js", "-a", "127.0.0.1", "-p", "-1", "-sd", home / "nats", "--ports_file_dir", home]
    nats = start(stack, Process(home, "nats", Path(os.environ["NATS_SERVER"]), arguments))
    ports = until("NATS to listen", lambda: "".join(file.read_text() for file in home.glob("*_*.ports")))
    gateways = []
    for name in ("owner", "standby", "edge"):
        config = f"""
            [storage]
            backend = "jetstream"
            jetstream = {{ servers = {json.dumps(json.loads(ports)["nats"])}, replicas = 1 }}
            [cluster]
            node = "{name}"
            edge = {json.dumps(name == "edge")}
            secret = "the secret of the soak test"
            # A takeover on a busy machine would reset the owner's figures.
            lease_ms = 10000
        """
        gateways.append(start_gateway(stack, home, name, config, [*LISTENERS, "cluster"]))
    return Setup("cluster", gateways, gateways[1:], [*(gateway.process for gateway in gateways), nats], home / "nats")


def repeat(setup: Setup, scenario: Scenario, period_s: float, is_lasting: bool, stop: threading.Event) -> None:
    """Runs one round per period. A lasting client keeps its connections, and any other reconnects for each round."""
    due = time.monotonic()
    while not stop.is_set():
        try:
            with Visit(setup, is_lasting) as visit:
                for _ in scenario(visit):
                    if not is_lasting:
                        break
                    due = max(due + period_s, time.monotonic())
                    if stop.wait(due - time.monotonic()):
                        break
        except Exception as error:
            setup.count("failed_rounds")
            print(f"{time.strftime('%X')} {setup.name} {scenario.__name__}: {error!r}", file=sys.stderr)
        due = max(due + period_s, time.monotonic())
        stop.wait(due - time.monotonic())


def process_figures(pid: int) -> dict[str, float]:
    proc = Path(f"/proc/{pid}")
    status = dict(line.split(":", 1) for line in (proc / "status").read_text().splitlines())
    ticks = (proc / "stat").read_text().rpartition(")")[2].split()[11:13]
    return {
        "resident_kib": int(status["VmRSS"].split()[0]),
        # Unlike the total, this excludes the pages of the binary, which the kernel loads and evicts at will.
        "anonymous_kib": int(status["RssAnon"].split()[0]),
        "descriptors": len(os.listdir(proc / "fd")),
        "threads": int(status["Threads"]),
        "cpu_s": sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"),
    }


def file_sizes(directory: Path) -> Iterator[int]:
    for file in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            yield file.stat().st_size


def sample(setup: Setup, minute: float) -> None:
    counts, latencies_ms = setup.take_figures()
    line = {"path": "soak", "setup": setup.name, "minute": round(minute, 1), **counts}
    line["disk_kib"] = sum(file_sizes(setup.store)) // 1024
    if len(latencies_ms) > 1:
        percentiles = statistics.quantiles(latencies_ms, n=100)
        line |= {"p50_ms": round(percentiles[49], 1), "p99_ms": round(percentiles[98], 1)}
    line |= {process.name: process_figures(process.pid()) for process in setup.processes}
    print(json.dumps(line), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=45)
    parser.add_argument("--sample-seconds", type=float, default=30)
    parser.add_argument("--speed", type=float, default=1, help="multiplies the rate of rounds")
    parser.add_argument("--only", default="", help="selects scenarios by name, as in 'mqtt|jobs'")
    options = parser.parse_args()
    selected = [scenario for scenario in SCENARIOS if any(t in scenario.__name__ for t in options.only.split("|"))]
    if not selected:
        parser.error(f"no scenario matches {options.only!r}")
    home = Path(tempfile.mkdtemp(prefix="framegate-soak-"))
    print(f"logs and data are in {home}, which is kept after a failure", file=sys.stderr)
    with contextlib.ExitStack() as stack:
        setups = [start_journal(stack, home), start_cluster(stack, home)]
        stop = threading.Event()
        stack.callback(stop.set)
        threads = [
            threading.Thread(target=repeat, args=(setup, scenario, SCENARIOS[scenario] / options.speed, lasts, stop))
            for setup in setups
            for scenario in selected
            for lasts in (False, True)
        ]
        for thread in threads:
            thread.start()
        started = time.monotonic()
        while not stop.is_set():
            time.sleep(options.sample_seconds - (time.monotonic() - started) % options.sample_seconds)
            minute = (time.monotonic() - started) / 60
            if minute >= options.minutes:
                stop.set()
                for thread in threads:
                    thread.join()
            for setup in setups:
                sample(setup, minute)
    if any(setup.counts["failed_rounds"] for setup in setups):
        sys.exit("some rounds failed")
    shutil.rmtree(home)


if __name__ == "__main__":
    main()
