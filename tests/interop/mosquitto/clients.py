"""A paho client that waits for each reply."""

import socket
import time
from dataclasses import dataclass

import paho.mqtt.client as mqtt
from brokers import WAIT_SECONDS


@dataclass
class Login:
    id: str
    user: str | None = None
    password: str | None = None
    port: int = 1883
    certificate: str | None = None
    version: int = mqtt.MQTTv311


class Client:
    def __init__(self, login, ports, home):
        self.messages, self.replies, self.is_accepted = [], set(), None
        transport = "websockets" if login.port == 9001 else "tcp"
        self.paho = paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, login.id, protocol=login.version, transport=transport
        )
        paho.on_connect = lambda _c, _d, _f, code, _p: setattr(self, "is_accepted", not code.is_failure)
        paho.on_subscribe = paho.on_publish = lambda _c, _d, packet_id, *_: self.replies.add(packet_id)
        paho.on_message = lambda _c, _d, message: self.messages.append((message.topic, message.payload.decode()))
        if login.user:
            paho.username_pw_set(login.user, login.password or f"{login.user}-secret")
        if login.port == 8883:
            own = [f"{home}/certs/{login.certificate}.{kind}" for kind in ("pem", "key") if login.certificate]
            paho.tls_set(f"{home}/certs/ca.pem", *own)
        try:
            paho.connect("localhost" if login.port == 8883 else "127.0.0.1", ports[login.port])
            self.wait(lambda: self.is_accepted is not None)
        except OSError:
            self.is_accepted = False
        if self.is_accepted and transport == "tcp":
            paho.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def wait(self, condition):
        deadline = time.monotonic() + WAIT_SECONDS
        while not condition():
            assert time.monotonic() < deadline, f"timed out after receiving {self.messages[-50:]}"
            if self.paho.loop(0.05) != mqtt.MQTT_ERR_SUCCESS:
                raise ConnectionError("the broker closed the connection")

    def subscribe(self, topic_filter):
        _, packet_id = self.paho.subscribe(topic_filter)
        self.wait(lambda: packet_id in self.replies)

    def publish(self, topics, payload, retain=False):
        packet_ids = {self.paho.publish(topic, payload, 1, retain).mid for topic in topics}
        self.wait(lambda: packet_ids <= self.replies)
