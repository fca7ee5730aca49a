"""Publishes one message with pika and expects it from a curl SSE subscriber. Runs under with-server."""

import json
import os
import subprocess

import pika

url = f"http://{os.environ['FRAMEGATE_HTTP']}/v1/sse?topic=orders"
with subprocess.Popen(["curl", "-sN", "--max-time", "30", url], stdout=subprocess.PIPE, text=True) as curl:
    events = (json.loads(line[5:]) for line in curl.stdout if line.startswith("data:"))
    assert next(events)["subscribed"]
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{os.environ['FRAMEGATE_AMQP']}")) as connection:
        properties = pika.BasicProperties(content_type="application/json")
        connection.channel().basic_publish("amq.topic", "orders", '{"item":"teapot"}', properties)
    event = next(events)
    curl.terminate()
assert event["data"] == {"item": "teapot"}, event
