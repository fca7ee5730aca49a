"""Hosts that are network namespaces on one bridge, and partitions in which nftables drops their packets."""

import contextlib
import json
import subprocess
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

from process import Host

# Reserved for documentation (RFC 5737). The clients run in the bridge's namespace, and no partition affects them.
SUBNET = "192.0.2"
BRIDGE = "bridge0"
NAMES = Path("/run/netns")


def run(command: str, host: Host | None = None, text: str | None = None) -> str:
    launcher = host.launcher if host else ()
    return subprocess.check_output([*launcher, *command.split()], input=text, text=True)


@contextlib.contextmanager
def bridged_hosts(count: int) -> Iterator[list[Host]]:
    """Requires new network and mount namespaces, which `check` creates."""
    if any(interface["addr_info"] for interface in json.loads(run("ip -json address"))):
        raise RuntimeError("refusing to change a network that is in use; run tests/run --only partitions")
    # On a private mount, the names of the namespaces cannot outlive the suite.
    NAMES.mkdir(exist_ok=True)
    run(f"mount -t tmpfs tmpfs {NAMES}")
    run("ip link set lo up")
    run(f"ip link add {BRIDGE} up type bridge")
    run(f"ip address add {SUBNET}.254/24 dev {BRIDGE}")
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(_host(number)) for number in range(1, count + 1)]


@contextlib.contextmanager
def _host(number: int) -> Iterator[Host]:
    name = f"framegate-{uuid.uuid4().hex[:8]}-{number}"
    host = Host(f"{SUBNET}.{number}", ("ip", "netns", "exec", name))
    run(f"ip netns add {name}")
    try:
        run(f"ip link add host{number} up master {BRIDGE} type veth peer name eth0 netns {name}")
        run(f"ip address add {host.address}/24 dev eth0", host)
        run("ip link set eth0 up", host)
        run("ip link set lo up", host)
        yield host
    finally:
        run(f"ip netns delete {name}")


@contextlib.contextmanager
def partitioned(host: Host, others: Sequence[Host], ports: Sequence[int] = ()) -> Iterator[None]:
    """Drops the packets between `host` and `others`, or only those from or to one of `ports`.

    The receiver drops them, because Linux would report an error to a sender whose own rules drop a packet.
    """
    listed = ", ".join(map(str, ports))
    matches = [f"tcp sport {{ {listed} }}", f"tcp dport {{ {listed} }}"] if ports else [""]
    with contextlib.ExitStack() as stack:
        for receiver, senders in [(host, others), *((other, [host]) for other in others)]:
            rules = "".join(f"ip saddr {sender.address} {match} drop\n" for sender in senders for match in matches)
            chain = f"chain input {{\ntype filter hook input priority filter\n{rules}}}"
            run("nft --file -", receiver, f"table ip partition {{\n{chain}\n}}\n")
            stack.callback(run, "nft delete table ip partition", receiver)
        yield


@contextlib.contextmanager
def local_ports_limited(host: Host, count: int) -> Iterator[None]:
    """Leaves the host `count` ports for its connections to each address."""
    setting = "/proc/sys/net/ipv4/ip_local_port_range"
    previous = run(f"cat {setting}", host)
    run(f"tee {setting}", host, f"61000 {61000 + count - 1}")
    try:
        yield
    finally:
        run(f"tee {setting}", host, previous)
