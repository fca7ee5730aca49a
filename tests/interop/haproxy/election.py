"""Publishes through HAProxy to three gateways while NATS elects a leader."""

import re
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from cluster import Cluster
from gateway_node import ADMIN_TOKEN
from wait import TIMEOUT_S, until

# A slow election, which outlasts the two failed checks after which HAProxy drops a server.
PAUSE_S = 6
PUBLISHES_PER_S = 5


def start_proxy(stack: ExitStack, home: Path, config: str, proxy_ip: str, cluster: Cluster) -> int:
    """Runs the documented configuration with one `server` line for each gateway. Returns the HTTP port."""
    frontends = {}
    for name, port in {"amqp": 5672, "http": 8080}.items():
        frontends[name] = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        config = config.replace(f"bind :{port}", f"bind fd@{frontends[name].fileno()}")
        servers = [
            rf"server {node.name} 127.0.0.1:{node.port(name)} \1 port {node.port('http')} source {proxy_ip}"
            for node in cluster.gateways
        ]
        config = re.sub(rf"server g0 10\.0\.0\.11:{port} (.*)", "\n".join(servers), config)
    assert "10.0.0." not in config and "bind :" not in config, config
    (home / "haproxy.cfg").write_text(f"global\n    maxconn 400\n{config}")
    descriptors = [frontend.fileno() for frontend in frontends.values()]
    proxy = subprocess.Popen(["haproxy", "-db", "-f", "haproxy.cfg"], cwd=home, pass_fds=descriptors)
    stack.enter_context(proxy)
    stack.callback(proxy.kill)
    return frontends["http"].getsockname()[1]


def publish(port: int) -> str | None:
    """Publishes on a new connection. Returns the error, if any."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/v1/topics/orders/events", "1", {"Authorization": f"Bearer {ADMIN_TOKEN}"})
            response = connection.getresponse()
            return None if response.status == 202 else response.read().decode()
    except (OSError, HTTPException) as error:
        return repr(error)


def failed_publishes(config: str, proxy_ip: str) -> list[str]:
    trust = {
        f"FRAMEGATE_LISTENERS__{listener}__PROXY_PROTOCOL__TRUSTED_PROXIES": f'["{proxy_ip}"]'
        for listener in ("AMQP", "HTTP")
    }
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(closing(Cluster(home, 256, trust, credentials=True)))
        cluster.start()
        cluster.owners()
        cluster.jetstream.wait_replicated()
        port = start_proxy(stack, home, config, proxy_ip, cluster)
        until("a publish through HAProxy", lambda: publish(port) is None)
        pool, publishes = stack.enter_context(ThreadPoolExecutor(200)), []

        def start_publish() -> None:
            publishes.append(pool.submit(publish, port))
            time.sleep(1 / PUBLISHES_PER_S)

        leader, follower = cluster.jetstream.stream_leader(0), cluster.jetstream.followers(0)[0]
        # The election cannot end while a second server is frozen.
        with follower.frozen():
            leader.kill()
            for _ in range(PAUSE_S * PUBLISHES_PER_S):
                start_publish()
        while not publishes[0].done():
            start_publish()
        for _ in range(PUBLISHES_PER_S):
            start_publish()
        return [error for pending in publishes if (error := pending.result()) is not None]
