"""Publishes an order over HTTP, and processes its job in an AMQP worker that fails once."""

import os
import urllib.request

import pika
from opentelemetry import baggage, context, propagate
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

TIMEOUT_S = 30

provider = TracerProvider(resource=Resource({"service.name": "shop"}))
provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter()))
tracer = provider.get_tracer("shop")

headers = {"Content-Type": "application/json"}
context.attach(baggage.set_baggage("tenant", "eu-1"))
with tracer.start_as_current_span("checkout"):
    propagate.inject(headers)
    url = f"http://{os.environ['FRAMEGATE_HTTP']}/v1/topics/orders/events"
    urllib.request.urlopen(urllib.request.Request(url, b'{"item":"teapot"}', headers), timeout=TIMEOUT_S).close()

with pika.BlockingConnection(pika.URLParameters(f"amqp://{os.environ['FRAMEGATE_AMQP']}")) as connection:
    channel = connection.channel()
    deliveries = channel.consume("emails", inactivity_timeout=TIMEOUT_S)
    for succeeds in (False, True):
        method, properties, _ = next(deliveries)
        assert properties.headers["traceparent"] == headers["traceparent"]
        parent = propagate.extract(properties.headers, context.Context())
        with tracer.start_as_current_span("send email", parent) as span:
            span.set_attributes(baggage.get_all(parent))
            if succeeds:
                channel.basic_ack(method.delivery_tag)
            else:
                channel.basic_nack(method.delivery_tag)
