"""Gateways. On loopback, each has its own proxies to JetStream and from its peers."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import urllib3
from jetstream import PASSWORD, JetStream
from network import Network
from process import LOOPBACK, Host, Process
from tls import Certificate

LEASE_S = 2
ADMIN = "admin"
ADMIN_PASSWORD = "the password of the administrator"
ADMIN_TOKEN = "the-token-of-the-fault-injection-suite"
LISTENERS = ["http", "amqp", "bunqueue", "cluster"]
UNUSED_LISTENERS = ["messagex", "bunqueue-http", "eventmesh", "eventmesh-http"]
# Reuses a connection for each of the threads that send requests to a gateway.
HTTP = urllib3.PoolManager(maxsize=16, retries=False)


class GatewayExited(Exception):
    """No fault may stop a gateway."""


class Gateway(Process):
    def __init__(
        self,
        home: Path,
        name: str,
        host: Host,
        binary: Path,
        jetstream: JetStream,
        placement: Mapping[str, int],
        credentials: bool,
        certificate: Certificate | None,
        environment: Mapping[str, str] | None,
    ) -> None:
        self._ports_file = home / f"{name}.ports"
        servers = [f"nats://{node.host.address}:{node.port}" for node in jetstream.nodes]
        advertise = ""
        self.proxies: list[Network] = []
        if host == LOOPBACK:
            self.nats_network = Network([node.port for node in jetstream.nodes])
            self.peer_network = Network([self._ports_file])
            self.proxies = [self.nats_network, self.peer_network]
            servers = [f"nats://127.0.0.1:{port}" for port in self.nats_network.ports]
            advertise = f'advertise = "127.0.0.1:{self.peer_network.ports[0]}"'
        everything = 'permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]'
        auth = f"""
            [[auth.users]]
            name = "{ADMIN}"
            password = "{ADMIN_PASSWORD}"
            {everything}
            [[auth.tokens]]
            name = "suite"
            token = "{ADMIN_TOKEN}"
            tags = ["administrator"]
            {everything}
        """
        tls = ""
        if certificate:
            tls = f"""
                jetstream.authority_file = "{certificate.file}"
                [listeners.cluster]
                tls = {{ certificate_file = "{certificate.file}", key_file = "{certificate.key_file}" }}
            """
        self.config = home / f"{name}.toml"
        self.config.write_text(f"""
            data_dir = "{home / name}"
            shards = {max(placement.values(), default=0) + 1}
            placement = {{ {", ".join(f"{vhost} = {shard}" for vhost, shard in placement.items())} }}
            [storage]
            backend = "jetstream"
            jetstream.servers = {json.dumps(servers)}
            jetstream.user = "gateways"
            jetstream.password = "{PASSWORD}"
            {tls}
            [cluster]
            node = "{name}"
            {advertise}
            secret = "the secret of the fault injection suite"
            lease_ms = {LEASE_S * 1000}
            [limits]
            # Often enough for faults to interrupt snapshots, and rarely enough for a restart to replay damaged log.
            snapshot_every_ms = 30000
            # The stores are small, so that they fill quickly.
            disk_free_min_bytes = "2MiB"
            {auth if credentials else ""}
        """)
        arguments: list[str | Path] = ["--config", self.config, "--ports-file", self._ports_file]
        arguments += [f"--listen={listener}={host.address}:0" for listener in LISTENERS]
        arguments += [f"--listen={listener}=off" for listener in UNUSED_LISTENERS]
        super().__init__(home, name, binary, arguments, environment, host)

    def stop(self) -> None:
        self.check_running()
        super().stop()

    def kill(self) -> None:
        self._ports_file.unlink(missing_ok=True)
        super().kill()

    def port(self, listener: str) -> int:
        """Raises `OSError` while the gateway is down."""
        return int(json.loads(self._ports_file.read_text())[listener].rpartition(":")[2])

    def url(self, path: str) -> str:
        return f"http://{self.host.address}:{self.port('http')}{path}"

    def is_serving(self) -> bool | None:
        """Returns whether /readyz reports neither a failure nor a pause, or None without a response."""
        response = self._get("/readyz")
        return response.data == b"ready\n" if response else None

    def unready_reason(self) -> str | None:
        """Returns the body of /readyz if it reports a failure."""
        response = self._get("/readyz")
        return response.data.decode() if response and response.status != 200 else None

    def claims(self) -> tuple[tuple[str | None, int], ...]:
        """Returns the owner and the epoch of each shard as this gateway knows them, or nothing without a response."""
        response = self._get("/clusterz")
        shards = response.json()["shards"] if response and response.status == 200 else []
        return tuple((shard["owner"], shard["epoch"]) for shard in shards)

    def check_running(self) -> None:
        if (code := self.exit_code()) is not None:
            raise GatewayExited(f"{self.name} exited with code {code}")

    def _get(self, path: str) -> Any:
        self.check_running()
        try:
            return HTTP.request("GET", self.url(path), timeout=5)
        except (OSError, urllib3.exceptions.HTTPError):
            return None
