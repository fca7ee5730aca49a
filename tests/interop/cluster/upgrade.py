"""Upgrades a cluster one gateway at a time under load, and checks that nothing confirmed is lost."""

import argparse
import contextlib
import functools
import subprocess
import sys
import tempfile
from pathlib import Path

import pages
from clients import hand_over
from cluster import Cluster
from gateway_node import ADMIN_TOKEN, HTTP, Gateway
from harness import Report, check_history, cluster_under_load, run_suite
from pusher_members import ENVIRONMENT, Members
from wait import TIMEOUT_S, until
from workload import Workload


def check_settings(cluster: Cluster) -> None:
    """Checks that both releases compute the same digests from the same configuration."""
    owner = cluster.owner()

    def metric(name: str) -> float:
        page = HTTP.request("GET", owner.url("/metrics"), timeout=TIMEOUT_S).data.decode()
        return next(float(line.split()[-1]) for line in page.splitlines() if line.startswith(name))

    until("two standbys", lambda: metric('framegate_cluster_standbys{shard="0"}') == 2)
    assert metric("framegate_cluster_settings_differing") == 0, f"the standbys' settings differ from {owner.name}'s"


def replace(cluster: Cluster, workload: Workload, gateway: Gateway, binary: Path) -> None:
    """Restarts a gateway with `binary`, and runs it as a standby, as the owner of one shard, and then of both."""

    def check() -> None:
        cluster.owners()
        workload.wait_for_progress()
        workload.wait_for_probes(cluster.gateways)
        check_settings(cluster)
        pages.check_pages(cluster.gateways)

    gateway.binary = binary
    gateway.restart()
    check()
    for shard in range(2):
        hand_over(shard, gateway)
        check()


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
    with (
        cluster_under_load(8, binary=old, environment=ENVIRONMENT | pages.ENVIRONMENT) as (cluster, workload),
        contextlib.closing(Members(cluster.gateways)) as members,
    ):
        first, second, third = cluster.gateways
        for action, gateway, binary in [
            ("upgrade", first, new),
            ("upgrade", second, new),
            ("roll back", second, old),
            ("upgrade", third, new),
            ("upgrade", second, new),
        ]:
            with report.check(f"{action} {gateway.name}"):
                replace(cluster, workload, gateway, binary)
                members.check()
            if action == "roll back":
                with report.check("a backup succeeds whichever release owns shard 0"):
                    back_up(cluster, new, [second, first])
                    back_up(cluster, new, [first, second])
        with report.check("nothing confirmed is lost, no stream has a gap and no cron slot ran twice"):
            check_history(cluster, workload)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of the old release")
    parser.add_argument("new", type=Path, help="the binary to upgrade to")
    options = parser.parse_args()
    return run_suite(functools.partial(run_upgrade, options.old, options.new))


if __name__ == "__main__":
    sys.exit(main())
