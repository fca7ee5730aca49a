"""The manual's service admits an MQTT device, an AMQP client and an SSE subscriber, and a revocation closes each."""

import json
import re
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.request import urlopen

import paho.mqtt.client as mqtt
import pika
from brokers import WAIT_SECONDS, framegate, running, until
from ports import reserve_port

PAGE = (Path(__file__).parents[3] / "docs/operations/login-service.md").read_text()


def block(language):
    return re.search(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)[1]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def connect_device(port, password):
    events = []
    device = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "plug-kitchen", reconnect_on_failure=False)
    device.on_connect = lambda _c, _d, _f, code, _p: events.append(str(code))
    device.on_disconnect = lambda *_: events.append("closed")
    device.username_pw_set("plug7", password)
    device.connect("127.0.0.1", port)
    device.loop_start()
    until("CONNACK", lambda: events)
    return device, events


def check():
    # The manual's service cannot report a port that the system has chosen.
    port = reserve_port()
    service, config = (block(language).replace("3000", str(port)) for language in ("python", "toml"))
    with (
        tempfile.TemporaryDirectory() as directory,
        running([sys.executable, "-c", service], Path(directory, "log"), lambda: is_listening(port)),
        framegate(config, ["amqp"]) as ports,
    ):
        assert connect_device(ports["mqtt"], "wrong")[1][0] == "Bad user name or password"
        credentials = pika.PlainCredentials("billing", "billing-secret")
        application = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", ports["amqp"], "/", credentials))
        channel = application.channel()
        channel.queue_declare("readings")
        channel.queue_bind("readings", "amq.topic", "devices.#")
        url = f"http://127.0.0.1:{ports['http']}/v1/sse?topic=devices.%23&access_token=session-of-ann"
        page = urlopen(url, timeout=WAIT_SECONDS)
        device, events = connect_device(ports["mqtt"], "plug-secret")

        device.publish("devices/plug7/power", "12", qos=1).wait_for_publish(WAIT_SECONDS)
        assert channel.basic_get("readings", auto_ack=True)[2] == b"12"
        event = json.loads(next(line for line in page if b"framegatetopic" in line).removeprefix(b"data:"))
        assert (event["data"], event["framegateuser"]) == (12, "jwt:plug7"), event

        for user in ("plug7", "billing", "ann"):
            command = block("sh").replace("8080", str(ports["http"])).replace("plug7", user)
            subprocess.run(["sh", "-ec", command], check=True)
        until("the device's disconnection", lambda: "closed" in events)
        assert b"revoked" in page.read()
        try:
            application.sleep(WAIT_SECONDS)
        except pika.exceptions.ConnectionClosedByBroker as error:
            assert "revoked" in error.reply_text, error
        else:
            raise AssertionError("the AMQP connection is still open")
