"""Collects the spans of the server and of shop.py, and checks that they form one trace."""

import base64
import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from google.protobuf.json_format import ParseDict
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from opentelemetry.semconv._incubating.attributes import messaging_attributes

HERE = Path(__file__).parent
exports = []


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        exports.append((self.headers["Content-Type"], self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


def ids_to_base64(members):
    """OTLP writes ids in hexadecimal, whereas protobuf's JSON parser expects base64."""
    for key in members.keys() & {"traceId", "spanId", "parentSpanId"}:
        members[key] = base64.b64encode(bytes.fromhex(members[key])).decode()
    return members


def decode(content_type, body):
    if content_type == "application/json":
        return ParseDict(json.loads(body, object_hook=ids_to_base64), ExportTraceServiceRequest())
    return ExportTraceServiceRequest.FromString(body)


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


def run_shop():
    """Returns after the server has stopped, and has therefore exported its last spans."""
    collector = ThreadingHTTPServer(("127.0.0.1", 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    variables = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{collector.server_port}",
        "OTEL_SERVICE_NAME": "gateway",
        "OTEL_RESOURCE_ATTRIBUTES": "service.name=overridden,cloud.region=eu%20west",
        "FRAMEGATE_ROUTES": '[{ name = "emails", from = "topic:orders", to = "jobs:emails" }]',
    }
    command = [HERE / "../lib/with-server", sys.executable, HERE / "shop.py"]
    subprocess.run(command, env=os.environ | variables, check=True)


def check_trace():
    groups = [group for export in exports for group in decode(*export).resource_spans]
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
    assert len(named("route emails")) == 1
    assert len(named("wait emails")) == 2
    attempts = {attributes(span)["framegate.delivery.attempt"]: span.status.code for span in named("deliver emails")}
    assert attempts == {1: Status.STATUS_CODE_ERROR, 2: Status.STATUS_CODE_UNSET}, attempts
    assert [attributes(span) for span in named("send email")] == [{"tenant": "eu-1"}] * 2
    assert not any(b"teapot" in body for _, body in exports)


if __name__ == "__main__":
    run_shop()
    check_trace()
    print("1 passed, 0 failed")
