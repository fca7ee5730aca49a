"""Checks the server's spans in both encodings, and how the server treats a collector's answers and certificates."""

import json
import os
import ssl
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
from collector import JSON, PROTOBUF, Collector, decode
from google.rpc import status_pb2
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from opentelemetry.semconv._incubating.attributes import messaging_attributes

HERE = Path(__file__).parent
TLS = Path(sys.argv[1])
TIMEOUT_S = 30
CONTENT_TYPES = {"http/json": JSON, "http/protobuf": PROTOBUF}
TRACEPARENT = "00-7d1c52e09a3b4f68b2c4e6a81f305d97-5c8e21b7a4d09f36-01"


def attributes(owner):
    return {item.key: getattr(item.value, item.value.WhichOneof("value")) for item in owner.attributes}


def print_tree(spans, parent=b"", depth=0):
    """Prints the descendants of a span, and returns their number."""
    count = 0
    for span in spans:
        if span.parent_span_id == parent:
            print("  " * depth + span.name, span.status.message)
            count += 1 + print_tree(spans, span.span_id, depth + 1)
    return count


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return result


class Server:
    def __init__(self, home):
        self.log = home / "log"
        ports = home / "ports"
        self.url = "http://" + json.loads(wait_until(lambda: ports.exists() and ports.read_text()))["http"]

    def wait_for_log(self, text):
        wait_until(lambda: text in self.log.read_text())

    def metric(self, name):
        with urllib.request.urlopen(f"{self.url}/metrics", timeout=TIMEOUT_S) as response:
            lines = response.read().decode().splitlines()
        (value,) = [line.split()[-1] for line in lines if line.startswith(f"framegate_{name} ")]
        return float(value)


@contextmanager
def exporting_server(endpoint, **options):
    """Starts a server with these `OTEL_EXPORTER_OTLP_` variables, and publishes one traced event."""
    variables = {f"OTEL_EXPORTER_OTLP_{name}": str(value) for name, value in (options | {"ENDPOINT": endpoint}).items()}
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w") as log:
        command = [os.environ["FRAMEGATE_BIN"], "--data-dir", f"{folder}/data", "--ports-file", f"{folder}/ports"]
        for name in ("http", "messagex", "amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
            command += ["--listen", f"{name}=127.0.0.1:0"]
        with subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log) as process:
            try:
                server = Server(Path(folder))
                headers = {"Content-Type": JSON, "traceparent": TRACEPARENT}
                request = urllib.request.Request(f"{server.url}/v1/topics/orders/events", b"{}", headers)
                urllib.request.urlopen(request, timeout=TIMEOUT_S).close()
                yield server
            except Exception:
                print(Path(log.name).read_text())
                raise
            finally:
                process.terminate()


def tls_collector(requires_client_certificate=False):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(TLS / "collector.pem", TLS / "collector.key")
    if requires_client_certificate:
        context.load_verify_locations(TLS / "ca.pem")
        context.verify_mode = ssl.CERT_REQUIRED
    return Collector(tls=context)


def run_shop(collector, protocol):
    """Returns after the server has stopped, and has therefore exported its last spans."""
    variables = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_EXPORTER_OTLP_PROTOCOL": protocol,
        "OTEL_SERVICE_NAME": "gateway",
        "OTEL_RESOURCE_ATTRIBUTES": "service.name=overridden,cloud.region=eu%20west",
        "FRAMEGATE_ROUTES": '[{ name = "emails", from = "topic:orders", to = "jobs:emails" }]',
    }
    command = [HERE / "../lib/with-server", sys.executable, HERE / "shop.py"]
    subprocess.run(command, env=os.environ | variables, check=True)


def spans_of_the_server_and_the_shop_form_one_trace(protocol):
    collector = Collector()
    run_shop(collector, protocol)
    exports = [(export[0], group) for export in collector.exports for group in decode(*export).resource_spans]
    content_types = {kind for kind, group in exports if group.scope_spans[0].scope.name == "framegate"}
    assert content_types == {CONTENT_TYPES[protocol]}, content_types

    groups = [group for _, group in exports]
    resources = {attributes(group.resource)["service.name"]: attributes(group.resource) for group in groups}
    assert resources.keys() == {"shop", "gateway"}, resources
    assert resources["gateway"]["cloud.region"] == "eu west"

    spans = [span for group in groups for scope in group.scope_spans for span in scope.spans]
    spans.sort(key=lambda span: (span.start_time_unix_nano, span.end_time_unix_nano))
    assert print_tree(spans) == len(spans), "a span's parent is missing"
    (root,) = [span for span in spans if not span.parent_span_id]
    conventions = {value for name, value in vars(messaging_attributes).items() if name.startswith("MESSAGING_")}
    for span in spans:
        assert span.trace_id == root.trace_id, span
        assert abs(span.start_time_unix_nano - root.start_time_unix_nano) < 120e9, span
        assert span.start_time_unix_nano <= span.end_time_unix_nano, span
        assert {key for key in attributes(span) if key.startswith("messaging.")} <= conventions, span

    def named(name):
        return [span for span in spans if span.name == name]

    assert [span.kind for span in named("publish orders")] == [Span.SPAN_KIND_PRODUCER]
    assert attributes(named("publish orders")[0])["messaging.message.body.size"] == len('{"item":"teapot"}')
    assert len(named("route emails")) == 1
    assert len(named("wait emails")) == 2
    attempts = {attributes(span)["framegate.delivery.attempt"]: span.status.code for span in named("deliver emails")}
    assert attempts == {1: Status.STATUS_CODE_ERROR, 2: Status.STATUS_CODE_UNSET}, attempts
    for span in named("deliver emails"):
        assert span.status.message == attributes(span).get("error.type", ""), span
    assert [attributes(span) for span in named("send email")] == [{"tenant": "eu-1"}] * 2
    assert not any(b"teapot" in body for _, body in collector.exports)


def a_partial_success_is_logged_and_counted(protocol):
    answer = ExportTraceServiceResponse(partial_success={"rejected_spans": 1, "error_message": "quota exceeded"})
    collector = Collector(answer=answer)
    with exporting_server(collector.url, PROTOCOL=protocol) as server:
        server.wait_for_log("the collector rejected 1 of 1 spans: quota exceeded")
        assert server.metric('spans_dropped_total{reason="rejected"}') == 1
        assert server.metric("spans_exported_total") == 0
        assert len(collector.exports) == 1


def a_refusal_is_logged_with_its_reason(protocol):
    collector = Collector(400, status_pb2.Status(code=3, message="unknown project"))
    with exporting_server(collector.url, PROTOCOL=protocol) as server:
        server.wait_for_log("the collector answered 400: unknown project")


def a_grpc_port_is_explained():
    receiver = grpc.server(ThreadPoolExecutor())
    port = receiver.add_insecure_port("127.0.0.1:0")
    receiver.start()
    try:
        with exporting_server(f"http://127.0.0.1:{port}") as server:
            server.wait_for_log("if this is a gRPC port, such as 4317, use the collector's OTLP/HTTP port")
    finally:
        receiver.stop(None)


def a_private_authority_is_trusted():
    with exporting_server(tls_collector().url, CERTIFICATE=TLS / "ca.pem") as server:
        wait_until(lambda: server.metric("spans_exported_total"))


def a_client_certificate_is_presented():
    files = {"TRACES_CERTIFICATE": "ca.pem", "CLIENT_CERTIFICATE": "client.pem", "CLIENT_KEY": "client.key"}
    collector = tls_collector(requires_client_certificate=True)
    with exporting_server(collector.url, **{name: TLS / file for name, file in files.items()}) as server:
        wait_until(lambda: server.metric("spans_exported_total"))


def another_authority_is_not_trusted_and_unusable_files_cause_a_warning():
    files = {"CERTIFICATE": "other.pem", "CLIENT_CERTIFICATE": "client.pem", "CLIENT_KEY": "missing.key"}
    collector = tls_collector()
    with exporting_server(collector.url, **{name: TLS / file for name, file in files.items()}) as server:
        server.wait_for_log('"OTEL_EXPORTER_OTLP_CLIENT_KEY" is ignored; its file cannot be read')
        server.wait_for_log("UnknownIssuer; set OTEL_EXPORTER_OTLP_CERTIFICATE")
        assert not collector.exports


CHECKS = [
    *((spans_of_the_server_and_the_shop_form_one_trace, protocol) for protocol in CONTENT_TYPES),
    *((a_partial_success_is_logged_and_counted, protocol) for protocol in CONTENT_TYPES),
    *((a_refusal_is_logged_with_its_reason, protocol) for protocol in CONTENT_TYPES),
    (a_grpc_port_is_explained,),
    (a_private_authority_is_trusted,),
    (a_client_certificate_is_presented,),
    (another_authority_is_not_trusted_and_unusable_files_cause_a_warning,),
]

if __name__ == "__main__":
    failed = 0
    for check, *arguments in CHECKS:
        try:
            check(*arguments)
            print("ok", check.__name__, *arguments)
        except Exception:
            failed += 1
            print("FAIL", check.__name__, *arguments, traceback.format_exc())
    print(f"{len(CHECKS) - failed} passed, {failed} failed")
    sys.exit(failed > 0)
