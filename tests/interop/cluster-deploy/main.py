"""Checks deploy/helm and deploy/cluster with the real tools and the server's own validation."""

import contextlib
import http.server
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
import unittest
import urllib.request
from pathlib import Path

import yaml

HERE = Path(__file__).resolve().parent
DEPLOY = HERE.parents[2] / "deploy"
CHART = [DEPLOY / "helm", "--set=image=framegate:test"]
LOCAL = DEPLOY / "cluster/local"
OLDEST_HELM = Path(os.environ["FRAMEGATE_INTEROP"]) / "oldest/bin/helm"
TIMEOUT_S = 120
OUTSIDE_NATS = "--set=jetstream.servers={nats://a:4222}"
DEFAULT_PORTS = [4222, 6222, 8222, 7400, 8080, 5672, 5678, 6789, 6790, 10000, 10105]
# The indexes that select their ports in the local cluster.
EDGE, BALANCER = 3, 4


def run(*command, env=None, code=0):
    """Returns standard output, or standard error if the command is expected to fail."""
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert result.returncode == code, result
    return result.stderr if code else result.stdout


def documented(language, text):
    """Returns the code block of the cluster's page that contains `text`."""
    page = (DEPLOY.parent / "docs/operations/cluster.md").read_text()
    [block] = [block for block in re.findall(f"```{language}\n(.*?)```", page, re.DOTALL) if text in block]
    return block


def listener_ports(config):
    addresses = {name: listener["addr"] for name, listener in config["listeners"].items()}
    return {name: int(address.removeprefix("0.0.0.0:")) for name, address in addresses.items() if address != "off"}


def manifests_of(*options: str) -> dict[tuple[str, str], dict]:
    """Returns the objects of the release fg by their kind and name."""
    manifests = yaml.safe_load_all(run("helm", "template", "fg", *CHART, "--namespace=shop", *options))
    return {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in manifests}


def expand(text: str, environment: dict[str, str]) -> str:
    """Replaces each $(NAME), as Kubernetes does."""
    return re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], text)


def environment_of(container: dict, pod_name: str, secrets: Path) -> dict[str, str]:
    environment: dict[str, str] = {}
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        if "secretKeyRef" in source:
            value = (secrets / source["secretKeyRef"]["key"]).read_text()
        elif "fieldRef" in source:
            value = {"metadata.name": pod_name}[source["fieldRef"]["fieldPath"]]
        else:
            value = expand(variable["value"], environment)
        environment[variable["name"]] = value
    return environment


def ports_are_free(offset: int) -> bool:
    with contextlib.suppress(OSError):
        for port in DEFAULT_PORTS:
            for node in range(BALANCER + 1):
                socket.create_server(("127.0.0.1", port + 100 * node + offset)).close()
        return True
    return False


def fetch(request: urllib.request.Request) -> str:
    """Retries, because a busy machine can cause a failover at any time."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                return response.read().decode()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def settled_state(monitor: str) -> dict:
    """Returns the JetStream state of a NATS node. Two nodes suffice for its probes, so this waits for the third."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        state = json.loads(fetch(urllib.request.Request(f"{monitor}/jsz")))
        if state["meta_cluster"]["cluster_size"] >= 3 or time.monotonic() > deadline:
            return state
        time.sleep(0.1)


class KubernetesApi(http.server.BaseHTTPRequestHandler):
    """Answers Helm's `lookup` with the ConfigMap of an installed release."""

    config_map: dict

    def do_GET(self) -> None:
        resource = {"name": "configmaps", "kind": "ConfigMap", "namespaced": True}
        replies = {
            "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1", "resources": [resource]},
            "/api/v1/namespaces/shop/configmaps/fg": self.config_map,
        }
        reply = replies.get(self.path.split("?")[0])
        self.send_response_only(200 if reply else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())


class Containers(unittest.TestCase):
    def setUp(self):
        # Stands in for /etc/framegate.
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copy(DEPLOY / "framegate.toml", self.home)
        (self.home / "container.toml").write_text(self.relocate((DEPLOY / "container.toml").read_text()))
        run(DEPLOY / "cluster/create-secrets", self.home / "secrets")

    def relocate(self, text):
        text = text.replace("/usr/share/framegate", str(self.home))
        return text.replace("/etc/framegate", str(self.home)).replace("/var/lib/framegate", str(self.home / "data"))

    def effective_config(self, args, environment):
        image = dict(re.findall(r"^ENV (\w+)=(.*)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE))
        env = {name: self.relocate(value) for name, value in (image | environment).items()}
        return tomllib.loads(run(os.environ["FRAMEGATE_BIN"], "serve", "--check", *map(self.relocate, args), env=env))

    def render_chart(self, *options, workload=("StatefulSet", "fg")):
        """Returns the container of a workload's first pod and its effective configuration."""
        run("helm", "lint", "--strict", *CHART, *options)
        template = ["template", "fg", *CHART, "--namespace=shop", *options]
        manifests = list(yaml.safe_load_all(run("helm", *template)))
        self.assertEqual(list(yaml.safe_load_all(run(OLDEST_HELM, *template))), manifests)
        objects = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in manifests}
        (self.home / "config").mkdir()
        for name, text in objects["ConfigMap", "fg"]["data"].items():
            (self.home / "config" / name).write_text(self.relocate(text))
        pod = objects[workload]["spec"]["template"]["spec"]
        [container] = pod["containers"]
        config = self.effective_config(container["args"], environment_of(container, "fg-0", self.home / "secrets"))
        # Releasing a shard can take another 10 s.
        shutdown_ms = config["shutdown"]["drain_ms"] + config["shutdown"]["grace_ms"] + 10_000
        self.assertGreater(pod["terminationGracePeriodSeconds"] * 1000, shutdown_ms)

        ports = listener_ports(config)
        self.assertEqual({port["name"]: port["containerPort"] for port in container["ports"]}, ports)
        ports.pop("health", None)
        exposed = objects["Service", workload[1]]["spec"]["ports"] + objects["Service", "fg-peers"]["spec"]["ports"]
        self.assertEqual({port["targetPort"]: port["port"] for port in exposed}, ports)
        return container, config

    def test_default_chart_is_an_authenticated_cluster(self):
        container, config = self.render_chart()
        self.assertEqual(config["storage"]["backend"], "jetstream")
        self.assertEqual(config["cluster"]["advertise"], "fg-0.fg-peers.shop.svc:7400")
        self.assertEqual(config["shutdown"]["drain_ms"], 10_000)
        servers = [f"nats://fg-nats-{index}.fg-nats.shop.svc:4222" for index in range(3)]
        self.assertEqual(config["storage"]["jetstream"]["servers"], servers)
        self.assertFalse(config["auth"]["allow_anonymous"])
        self.assertEqual(container["readinessProbe"]["httpGet"]["scheme"], "HTTP")

    def test_default_nats_forms_a_cluster_that_syncs_and_requires_the_password(self) -> None:
        # NATS would read this as a number if it were not quoted.
        (self.home / "secrets/nats-password").write_text("12e34" + (self.home / "secrets/nats-password").read_text())
        _, config = self.render_chart()
        objects = manifests_of()
        text = objects["ConfigMap", "fg-nats"]["data"]["nats.conf"]
        self.assertIn((DEPLOY / "cluster/nats.conf").read_text().split("\n", 1)[1], text)
        [container] = objects["StatefulSet", "fg-nats"]["spec"]["template"]["spec"]["containers"]
        self.assertEqual(container["image"], "nats:" + run(os.environ["NATS_SERVER"], "-v").split(" v")[1].strip())
        offset = next(filter(ports_are_free, range(13000, 14000)))

        def on_loopback(text: str, own: int) -> str:
            def address(match: re.Match[str]) -> str:
                return f"127.0.0.1:{int(match[2]) + 100 * int(match[1] or own) + offset}"

            text = re.sub(r"(?:fg-nats-(\d)\.fg-nats\.shop\.svc|0\.0\.0\.0):(\d+)", address, text)
            return re.sub("=(/etc/nats|/data)", f"={self.home}/n{own}", text)

        for node in range(3):
            (self.home / f"n{node}").mkdir()
            (self.home / f"n{node}/nats.conf").write_text(on_loopback(text, node))
            environment = environment_of(container, f"fg-nats-{node}", self.home / "secrets")
            args = [on_loopback(expand(argument, environment), node) for argument in container["args"]]
            env = {name: on_loopback(value, node) for name, value in environment.items()}
            command = [os.environ["NATS_SERVER"], *args, f"--log={self.home}/n{node}/log"]
            self.addCleanup(self.enterContext(subprocess.Popen(command, env=env)).kill)
        jetstream = config["storage"]["jetstream"]
        login = {"user": jetstream["user"], "pass": Path(jetstream["password_file"]).read_text()}
        for node in range(3):
            monitor = f"http://127.0.0.1:{8222 + 100 * node + offset}"
            for probe in ["startupProbe", "livenessProbe"]:
                fetch(urllib.request.Request(monitor + container[probe]["httpGet"]["path"]))
            state = settled_state(monitor)
            self.assertEqual((state["config"]["sync_always"], state["meta_cluster"]["cluster_size"]), (True, 3))
            for credentials, answer in [(login, "+OK"), ({}, "-ERR 'Authorization Violation'")]:
                address = ("127.0.0.1", 4222 + 100 * node + offset)
                with socket.create_connection(address, TIMEOUT_S) as client, client.makefile() as lines:
                    lines.readline()
                    client.sendall(f"CONNECT {json.dumps(credentials | {'verbose': True})}\r\n".encode())
                    self.assertEqual(lines.readline().strip(), answer)

    def test_nats_values_reach_its_pods(self) -> None:
        values = "nats.storage=50Gi,nats.storageClassName=fast,jetstream.replicas=5,nodeSelector.pool=a"
        spec = manifests_of(f"--set={values}")["StatefulSet", "fg-nats"]["spec"]
        claim = spec["volumeClaimTemplates"][0]["spec"]
        self.assertEqual((claim["resources"]["requests"]["storage"], claim["storageClassName"]), ("50Gi", "fast"))
        self.assertEqual((spec["replicas"], spec["template"]["spec"]["nodeSelector"]), (5, {"pool": "a"}))

    def test_outside_servers_replace_nats_and_keep_the_selectors_of_earlier_releases(self) -> None:
        bundled = manifests_of("--set=edge.replicas=1")
        outside = manifests_of("--set=edge.replicas=1", OUTSIDE_NATS)
        self.assertEqual({name for _, name in bundled.keys() - outside.keys()}, {"fg-nats"})
        self.assertNotIn("fg-nats", {name for _, name in outside})
        for workload, name in [(("StatefulSet", "fg"), "framegate"), (("Deployment", "fg-edge"), "framegate-edge")]:
            labels = {"app.kubernetes.io/name": name, "app.kubernetes.io/instance": "fg"}
            self.assertEqual(outside[workload]["spec"]["selector"], {"matchLabels": labels})
            # Kubernetes refuses to change a selector.
            self.assertNotEqual(bundled[workload]["spec"]["selector"], {"matchLabels": labels})

    def test_upgrade_does_not_switch_to_an_empty_nats(self) -> None:
        api = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), KubernetesApi))
        threading.Thread(target=api.serve_forever).start()
        self.addCleanup(api.shutdown)
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{api.server_port}"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "current-context": "test",
        }
        (self.home / "kubeconfig").write_text(json.dumps(kubeconfig))
        upgrade = [OLDEST_HELM, "template", "fg", *CHART, "--namespace=shop", "--is-upgrade", "--dry-run=server"]
        upgrade.append(f"--kubeconfig={self.home}/kubeconfig")
        KubernetesApi.config_map = manifests_of()["ConfigMap", "fg"]
        run(*upgrade)
        KubernetesApi.config_map = manifests_of(OUTSIDE_NATS)["ConfigMap", "fg"]
        run(*upgrade, OUTSIDE_NATS)
        self.assertIn('set jetstream.servers = ["nats://a:4222"]', run(*upgrade, code=1))

    def test_chart_values_reach_the_server(self):
        shutil.copy(self.home / "secrets/tls.crt", self.home / "secrets/ca.crt")
        container, config = self.render_chart("--values", HERE / "values.yaml")
        self.assertEqual(
            [config["storage"]["jetstream"][key] for key in ["servers", "name", "replicas", "user", "timeout_ms"]],
            [["nats://a:4222", "nats://b:4222"], "shop", 5, "gateway", 60000],
        )
        self.assertEqual((config["shards"], config["placement"]), (2, {"/": 0, "billing": 1}))
        self.assertEqual([config["cluster"][key] for key in ["lease_ms", "spread_after_ms", "edge"]], [5000, 0, False])
        self.assertEqual(config["shutdown"], {"drain_ms": 3_600_000, "grace_ms": 40_000})
        self.assertIn("client_authority_file", config["listeners"]["cluster"]["tls"])
        ports = listener_ports(config)
        self.assertEqual([ports.get(name) for name in ["amqp", "eventmesh", "billing-jobs"]], [5673, None, 6800])
        self.assertEqual(container["readinessProbe"]["httpGet"]["scheme"], "HTTPS")

    def test_documented_values_add_mqtt_a_certificate_and_a_port_for_probes(self):
        values = self.home / "values.yaml"
        values.write_text(documented("yaml", "extraVolumes"))
        shutil.copytree(self.home / "secrets", self.home / "public")
        container, config = self.render_chart("--values", values)
        self.assertEqual(listener_ports(config)["mqtt"], 1883)
        self.assertLessEqual({"tls", "proxy_protocol"}, config["listeners"]["http"].keys())
        self.assertEqual(container["volumeMounts"][-1]["mountPath"], "/etc/framegate/public")
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
            self.assertEqual([container[probe]["httpGet"][key] for key in ["port", "scheme"]], ["health", "HTTP"])

    def test_volumes_variables_and_affinity_reach_every_gateway(self):
        volume = {"name": "public", "secret": {"secretName": "public"}}
        variable = {"name": "FRAMEGATE_LOG__FORMAT", "value": "json"}
        affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}}
        values = {"extraVolumes": [volume], "extraEnv": [variable], "affinity": affinity, "edge.replicas": 1}
        options = [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]
        manifests = yaml.safe_load_all(run("helm", "template", *CHART, *options))
        gateways = [m for m in manifests if not m["metadata"]["name"].endswith("-nats")]
        pods = [m["spec"]["template"]["spec"] for m in gateways if "template" in m.get("spec", {})]
        found = [(pod["volumes"][-1], pod["containers"][0]["env"][-1], pod["affinity"]) for pod in pods]
        self.assertEqual(found, [(volume, variable, affinity)] * 2)

    def test_edges_share_the_configuration_and_may_have_other_resources(self) -> None:
        options = ["--set=edge.replicas=2", "--set=edge.resources.limits.memory=2Gi", "--set=listeners.amqp=5673"]
        container, config = self.render_chart(*options, workload=("Deployment", "fg-edge"))
        self.assertTrue(config["cluster"]["edge"])
        self.assertEqual(listener_ports(config)["amqp"], 5673)
        self.assertEqual(container["resources"], {"limits": {"memory": "2Gi"}})

    def test_edges_scale_without_changing_or_selecting_the_other_gateways(self) -> None:
        without, with_edges = (
            list(yaml.safe_load_all(run("helm", "template", "fg", *CHART, *options)))
            for options in [[], ["--set=edge.replicas=20", "--set=edge.service.type=LoadBalancer"]]
        )
        edges = {manifest["kind"]: manifest["spec"] for manifest in with_edges if manifest not in without}
        self.assertCountEqual(edges, ["Deployment", "Service", "PodDisruptionBudget"])
        self.assertEqual(len(with_edges), len(without) + len(edges))
        self.assertEqual((edges["Deployment"]["replicas"], edges["Service"]["type"]), (20, "LoadBalancer"))
        pods = {m["metadata"]["name"]: m["spec"]["template"] for m in with_edges if "template" in m.get("spec", {})}
        resources = [pods[name]["spec"]["containers"][0]["resources"] for name in ["fg", "fg-edge"]]
        self.assertEqual(resources, [{"requests": {"cpu": "500m", "memory": "256Mi"}}] * 2)
        for manifest in with_edges:
            if selector := manifest.get("spec", {}).get("selector"):
                labels = selector.get("matchLabels", selector).items()
                selected = [name for name, pod in pods.items() if labels <= pod["metadata"]["labels"].items()]
                self.assertEqual(selected, [manifest["metadata"]["name"].removesuffix("-peers")])

    def test_chart_has_the_version_of_the_workspace(self) -> None:
        version = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        chart = yaml.safe_load((DEPLOY / "helm/Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (version, version))

    def test_probes_use_tls_if_the_http_listener_does(self) -> None:
        for extra in [
            '[ listeners."http".tls ] # public\r\nkey_file = "k"',
            '[listeners.http] # [public]\nvhost = "/"\n\ntls.key_file = "k"',
            "[listeners.http]\n  tls = { key_file = 'k' }",
            '[listeners]\namqp.vhost = "/"\nhttp.tls.key_file = "k"',
            '[listeners]\nhttp = { vhost = "/", tls = { key_file = "k" } }',
            '# [listeners.http.tls]\n[listeners.bunqueue-http.tls]\nkey_file = "k"',
            '[listeners.http]\n# tls.key_file = "k"\n[listeners.amqp]\ntls.key_file = "k"',
            '[listeners]\nhttp = { vhost = "/" }\namqp-http.tls.key_file = "k"',
        ]:
            (self.home / "extra").write_text(extra)
            manifests = run(OLDEST_HELM, "template", *CHART, f"--set-file=extraConfig={self.home}/extra")
            has_tls = "tls" in tomllib.loads(extra)["listeners"].get("http", {})
            self.assertEqual(re.findall(r"scheme: (\w+)", manifests), ["HTTPS" if has_tls else "HTTP"] * 3, extra)

    def test_chart_rejects_invalid_values(self):
        for value, message in [
            ("image=", "image is required"),
            ("shards=65", "shards"),
            ("replica=3", "replica"),
            ("edge.replicas=-1", "replicas"),
            ("edge.service.type=Public", "type"),
            ("vhosts.billing=1", 'invalid shard 1 for vhost "billing"'),
        ]:
            self.assertIn(message, run("helm", "template", *CHART, "--set", value, code=1))

    def test_compose_file_configures_every_node(self):
        model = run("docker-compose", "--file", DEPLOY / "cluster/compose.yaml", "config", "--format=json")
        services = json.loads(model)["services"]
        nats_version = run(os.environ["NATS_SERVER"], "--version").split(" v")[1].strip()
        for index in range(3):
            self.assertEqual(services[f"n{index}"]["image"], f"nats:{nats_version}")
            gateway = services[f"g{index}"]
            config = self.effective_config(gateway["command"], gateway["environment"])
            ports = listener_ports(config)
            self.assertEqual(config["cluster"]["node"], f"g{index}")
            self.assertEqual(config["cluster"]["advertise"], f"g{index}:{ports.pop('cluster')}")
            self.assertCountEqual(
                [(port["host_ip"], int(port["published"]), port["target"]) for port in gateway["ports"]],
                [("127.0.0.1", port + 100 * index, port) for port in ports.values()],
            )


class LocalCluster(unittest.TestCase):
    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # Below the ephemeral range, so that no other socket takes a port in the meantime.
        self.offset = next(filter(ports_are_free, range(12000, 13000)))
        self.command = [LOCAL, "--dir", self.home, "--port-offset", str(self.offset)]

    def request(self, node, port, path, body=None):
        url = f"http://127.0.0.1:{port + 100 * node + self.offset}{path}"
        return fetch(urllib.request.Request(url, body, {"Content-Type": "application/json", "Idempotency-Key": "1"}))

    def check_load_balancer(self, pids):
        with socket.create_connection(("127.0.0.1", 5672 + 100 * BALANCER + self.offset), TIMEOUT_S) as amqp:
            amqp.sendall(b"AMQP\0\0\x09\x01")
            self.assertEqual(amqp.recv(1), b"\x01")
        owner = json.loads(self.request(BALANCER, 8080, "/clusterz"))["shards"][0]["owner"]
        os.kill(int(pids[owner]), signal.SIGKILL)
        self.assertIn("saucer", self.request(BALANCER, 8080, "/v1/topics/orders/history"))

    def check_nats(self):
        """Each server syncs its writes, and the documented permissions are enough."""
        [authorization] = re.findall(r"(?ms)^authorization.*?^}", documented("text", "server_name"))
        password = (self.home / "nats-password").read_text()
        for node in range(3):
            self.assertTrue(json.loads(self.request(node, 8222, "/jsz"))["config"]["sync_always"])
            self.assertIn(authorization.replace("PASSWORD", password), (self.home / f"n{node}.conf").read_text())
            self.assertNotIn("Violation", (self.home / f"n{node}.log").read_text())

    def test_every_node_serves_until_the_script_stops(self):
        # Secures the links as the chart and the compose file do.
        run(DEPLOY / "cluster/create-secrets", self.home)
        env = os.environ | {
            "FRAMEGATE_LISTENERS__CLUSTER__TLS__CERTIFICATE_FILE": str(self.home / "tls.crt"),
            "FRAMEGATE_LISTENERS__CLUSTER__TLS__KEY_FILE": str(self.home / "tls.key"),
        }
        with subprocess.Popen(self.command, env=env, stdout=subprocess.PIPE, text=True) as script:
            try:
                lines = itertools.takewhile(lambda line: "The cluster is ready" not in line, script.stdout)
                pids = dict(re.findall(r"(\w+)  pid (\d+)", "".join(lines)))
                self.assertCountEqual(pids, ["n0", "n1", "n2", "g0", "g1", "g2", "e0", "haproxy"])
                self.request(BALANCER, 8080, "/v1/topics/orders/events", b'{"item":"saucer"}')
                for node in range(EDGE + 1):
                    self.assertIn("saucer", self.request(node, 8080, "/v1/topics/orders/history"))
                self.assertEqual(json.loads(self.request(EDGE, 8080, "/clusterz"))["role"], "edge")
                self.check_load_balancer(pids)
                self.check_nats()
            finally:
                script.terminate()
        self.assertEqual(script.returncode, 0)
        self.assertTrue(ports_are_free(self.offset))

    def test_port_conflict_stops_all_nodes(self):
        with socket.create_server(("127.0.0.1", 4322 + self.offset)):
            self.assertRegex(run(*self.command, code=2), "(?s)n1 exited.*address already in use")
        self.assertTrue(ports_are_free(self.offset))

    def test_invalid_arguments_are_named(self):
        self.assertIn('invalid --port-offset "x"', run(*self.command, "--port-offset", "x", code=2))
        self.assertIn("missing not found", run(*self.command, env=os.environ | {"NATS_SERVER": "missing"}, code=2))


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    failed = len(result.failures) + len(result.errors)
    print(f"{result.testsRun - failed} passed, {failed} failed")
    sys.exit(failed > 0)
