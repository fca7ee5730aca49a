"""Upgrades a cluster one gateway at a time under load, and checks that nothing confirmed is lost."""

import argparse
import contextlib
import functools
import itertools
import math
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from changes import DIRECTORY_KINDS, Directory, is_accepted
from clients import VHOSTS, hand_over, retry
from cluster import Cluster
from gateway_node import ADMIN_TOKEN, Gateway
from harness import Report, check_history, cluster_under_load, run_suite
from history import Resource
from pusher_members import ENVIRONMENT, Members
from wait import until
from workload import Workload


def change_directory(directory: Directory, gateway: Gateway) -> None:
    """Stores a token, a user and a vhost, and deletes those of the round before the last."""
    for _ in DIRECTORY_KINDS:
        retry(lambda: next(directory.change_directory(gateway)))


def wait_until_applied(gateway: Gateway, vhost: str, resource: Resource) -> None:
    """Waits, because a standby of the old release learns of a change only when it next reads the log."""
    exists = math.isinf(resource.deleted)
    # The outcome of an unconfirmed deletion is unknown.
    if exists and math.isfinite(resource.deletion_started):
        return
    until(
        f"{gateway.name} to {'accept' if exists else 'refuse'} the {resource.kind} {resource.name} in {vhost}",
        lambda: retry(is_accepted, gateway, vhost, resource) == exists,
    )


def check_directory(directory: Directory, cluster: Cluster) -> None:
    """Checks that every gateway accepts what the last round has stored, and refuses what it has deleted."""

    def check(gateway: Gateway, vhost: str) -> None:
        for resource in directory.changes.log[-2 * len(DIRECTORY_KINDS) :]:
            wait_until_applied(gateway, vhost, resource)

    with ThreadPoolExecutor() as pool:
        list(pool.map(check, cluster.gateways, itertools.cycle(VHOSTS)))


def replace(cluster: Cluster, workload: Workload, directory: Directory, gateway: Gateway, binary: Path) -> None:
    """Restarts a gateway with `binary`, and runs it as a standby, as the owner of one shard, and then of both."""
    gateway.binary = binary
    gateway.restart()
    cluster.owners()
    workload.wait_for_progress()
    hand_over(0, gateway)
    cluster.owners()
    change_directory(directory, gateway)
    check_directory(directory, cluster)
    hand_over(1, gateway)
    cluster.owners()
    workload.wait_for_progress()


def back_up(cluster: Cluster, binary: Path, owners: list[Gateway]) -> None:
    """Runs the backup command of `binary` while the shards have these owners."""
    for shard, owner in enumerate(owners):
        if cluster.owner(shard=shard) is not owner:
            hand_over(shard, owner)
    cluster.owners()
    with tempfile.TemporaryDirectory() as directory:
        target = ["--url", owners[0].url(""), "--token", ADMIN_TOKEN]
        subprocess.run([binary, "backup", f"{directory}/backup.fgb", *target], check=True, timeout=120)


def run_upgrade(old: Path, new: Path, report: Report) -> None:
    # The clients that change the directory concurrently find faults of the old release itself.
    with (
        cluster_under_load(8, changes=False, binary=old, environment=ENVIRONMENT) as (cluster, workload),
        contextlib.closing(Members(cluster.gateways)) as members,
    ):
        directory, (first, second, third) = Directory(), cluster.gateways
        with report.check("the old release stores a token, a user and a vhost"):
            change_directory(directory, first)
            check_directory(directory, cluster)
        for action, gateway, binary in [
            ("upgrade", first, new),
            ("upgrade", second, new),
            ("roll back", second, old),
            ("upgrade", third, new),
            ("upgrade", second, new),
        ]:
            with report.check(f"{action} {gateway.name}"):
                replace(cluster, workload, directory, gateway, binary)
                members.check()
            if action == "roll back":
                with report.check("a backup succeeds whichever release owns shard 0"):
                    back_up(cluster, new, [second, first])
                    back_up(cluster, new, [first, second])
        with report.check("nothing confirmed is lost, no stream has a gap and no cron slot ran twice"):
            check_history(cluster, workload)
            check_directory(directory, cluster)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of the old release")
    parser.add_argument("new", type=Path, help="the binary to upgrade to")
    options = parser.parse_args()
    return run_suite(functools.partial(run_upgrade, options.old, options.new))


if __name__ == "__main__":
    sys.exit(main())
