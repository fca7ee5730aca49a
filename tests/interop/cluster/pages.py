"""Web pages whose rights have a `*`, which the releases of a rolling update compile differently."""

import json
import subprocess

from clients import unique_name
from gateway_node import ADMIN_TOKEN, HTTP, Gateway
from wait import TIMEOUT_S
from websockets.sync.client import connect
from websockets.typing import Subprotocol

ENVIRONMENT = {
    "FRAMEGATE_AUTH__ANONYMOUS_READ": '["news.*"]',
    "FRAMEGATE_AUTH__JWT__ISSUER": "suite",
    "FRAMEGATE_AUTH__JWT__AUDIENCE": "framegate",
    "FRAMEGATE_AUTH__JWT__KEYS": '[{ algorithm = "HS256", secret = "a-secret-that-has-at-least-32-bytes" }]',
}


def check_pages(gateways: list[Gateway]) -> None:
    """Checks that a JWT's page and an anonymous one receive events on every gateway, by name and by pattern."""
    command = [gateways[0].binary, "jwt", "sign", "--subject", "ann", "--scope", "subscribe:topic:rooms.*"]
    token = subprocess.run(command, env=ENVIRONMENT, check=True, capture_output=True, text=True).stdout.strip()
    for gateway in gateways:
        for prefix, query in [("rooms", f"?access_token={token}"), ("news", "")]:
            for pattern in [f"{prefix}.one", f"{prefix}.*"]:
                check_subscription(gateway, query, pattern, f"{prefix}.one")


def check_subscription(gateway: Gateway, query: str, pattern: str, topic: str) -> None:
    url = gateway.url(f"/v1/ws{query}").replace("http", "ws", 1)
    with connect(url, subprotocols=[Subprotocol("framegate.v1.json")]) as socket:
        socket.send(json.dumps({"op": "subscribe", "id": 1, "sub": "s", "topic": pattern}))
        while (reply := json.loads(socket.recv(TIMEOUT_S)))["op"] != "ok":
            assert reply["op"] != "error", f"{gateway.name} refused {pattern}: {reply}"
        text = unique_name(gateway)
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}"}
        response = HTTP.request("POST", gateway.url(f"/v1/topics/{topic}/events"), json=text, headers=headers)
        assert response.status == 202, f"{gateway.name} answered {response.status}: {response.data!r}"
        while text not in str(socket.recv(TIMEOUT_S)):
            pass
