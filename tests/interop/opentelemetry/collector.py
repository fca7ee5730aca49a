"""An OTLP/HTTP collector that reads and writes its messages with OpenTelemetry's own protobuf classes."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from google.protobuf.json_format import MessageToJson, ParseDict
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)

JSON = "application/json"
PROTOBUF = "application/x-protobuf"


class Collector(ThreadingHTTPServer):
    """Records each export as a pair of content type and body, and answers in the same encoding."""

    def __init__(self, status=200, answer=None, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.status = status
        self.answer = answer or ExportTraceServiceResponse()
        self.exports = []
        self.url = f"http://127.0.0.1:{self.server_port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
            self.url = f"https://localhost:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        content_type = self.headers["Content-Type"]
        self.server.exports.append((content_type, self.rfile.read(int(self.headers["Content-Length"]))))
        answer = self.server.answer
        body = MessageToJson(answer).encode() if content_type == JSON else answer.SerializeToString()
        self.send_response_only(self.server.status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)


def ids_to_base64(members):
    """OTLP writes ids in hexadecimal, whereas protobuf's JSON parser expects base64."""
    for key in members.keys() & {"traceId", "spanId", "parentSpanId"}:
        members[key] = base64.b64encode(bytes.fromhex(members[key])).decode()
    return members


def decode(content_type, body):
    if content_type == JSON:
        return ParseDict(json.loads(body, object_hook=ids_to_base64), ExportTraceServiceRequest())
    request = ExportTraceServiceRequest.FromString(body)
    size = request.ByteSize()
    request.DiscardUnknownFields()
    assert request.ByteSize() == size, "a field has an unknown number or the wrong type"
    return request
