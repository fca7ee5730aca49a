"""Starts a cluster under load, checks its history and reports the results."""

import contextlib
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import clients
from changes import TENANTS_ON_SHARD_1
from checker import describe, early_violations, violations
from cluster import Cluster
from workload import Workload

LOG_TAIL_LINES = 30
# The workload causes so many of these that they would crowd out everything else.
ROUTINE_LINE = re.compile("login failed|connection (opened|closed)|RESOURCE_LOCKED|administrative change|not exist yet")


class Report:
    def __init__(self) -> None:
        self.passed = 0

    @contextlib.contextmanager
    def check(self, name: str) -> Iterator[None]:
        started, result = time.monotonic(), "FAILED"
        try:
            yield
            self.passed += 1
            result = "ok"
        finally:
            print(f"{time.strftime('%H:%M:%S')} {result} {name} ({time.monotonic() - started:.1f} s)")


def run_suite(checks: Callable[[Report], None]) -> int:
    """Runs the checks up to the first failure, and returns the exit code."""
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    report, failed = Report(), 0
    try:
        checks(report)
    except Exception:
        traceback.print_exc()
        failed = 1
    print(f"{report.passed} passed, {failed} failed")
    return failed


@contextlib.contextmanager
def cluster_under_load(
    fault_count: int, changes: bool = True, sharded: bool = True, **options: Any
) -> Iterator[tuple[Cluster, Workload]]:
    """Passes `options` to `Cluster`. After a failure, it keeps the nodes' files and prints the end of their logs."""
    home = Path(tempfile.mkdtemp(prefix="framegate-cluster-"))
    on_shard_1 = [clients.VHOSTS[1], *TENANTS_ON_SHARD_1] if sharded else []
    # Large enough for the logs and their snapshots, and small enough to fill quickly.
    cluster = Cluster(home, 32 + fault_count // 2, on_shard_1=on_shard_1, credentials=True, **options)
    workload = Workload(cluster.gateways, cluster.edges, changes)
    try:
        with contextlib.closing(cluster), contextlib.closing(workload):
            cluster.start()
            cluster.owners()
            workload.start()
            workload.wait_for_progress()
            yield cluster, workload
    except Exception:
        for log in sorted(home.glob("*.log")):
            lines = [line for line in log.read_text(errors="replace").splitlines() if not ROUTINE_LINE.search(line)]
            print(f"--- {log}", *lines[-LOG_TAIL_LINES:], sep="\n")
        print(describe(early_violations(workload.history)))
        raise
    shutil.rmtree(home)


def check_history(cluster: Cluster, workload: Workload) -> None:
    """Ends the load, and asserts that the history violates no guarantee."""
    workload.stop_publishers()
    # After a restart of all gateways, the final state can only come from JetStream.
    cluster.restart_gateways()
    owner = cluster.owner()
    workload.read_stored(owner)
    workload.drain(owner)
    history = workload.history
    print(
        f"confirmed: {len(history.confirmed_messages)} messages, {len(history.confirmed_jobs)} jobs, "
        f"{len(history.confirmed_events)} events; cron slots: {history.cron_executions}"
    )
    uses = Counter(use.resource.kind for use in history.uses)
    late = Counter(use.resource.kind for use in history.uses if use.started > use.resource.deleted)
    for kind, count in sorted(uses.items()):
        print(f"uses of a {kind}: {count}, of which {late[kind]} after its deletion")
    print(f"holders of exclusive queues: {len(history.holds)}")
    found = violations(history)
    assert not found, describe(found)
