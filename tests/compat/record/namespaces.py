"""Records a data directory with declared arguments, policy matches and queue restrictions.

Usage: namespaces.py BINARY SERVER_TOML OUTPUT_DIR
"""

import base64
import sys
import tempfile
from pathlib import Path

from data import pack
from server import Server


def write(server: Server) -> None:
    def put(path: str, body: dict[str, object]) -> None:
        server.call("amqp-http", f"PUT /api/{path}", body)

    put("policies/%2F/dlq", {"pattern": r"^(\w+[.-]?)+(?<!tmp)\.dlq$", "definition": {"max-length": 5}})
    put("queues/%2F/orders.dlq", {"durable": True, "arguments": {"x-queue-mode": "lazy", "owner": "billing"}})
    put("users/ann", {"password": "ann", "tags": "management"})
    put("permissions/%2F/ann", {"configure": ".*", "write": ".*", "read": ".*"})
    put("topic-permissions/%2F/ann", {"exchange": "amq.topic", "write": "^open$", "read": "^open$"})
    for queue in ["open", "secret"]:
        login = "Basic " + base64.b64encode(b"ann:ann").decode()
        assert server.open("amqp-http", f"PUT /api/queues/%2F/{queue}", {"durable": True}, login).status == 201


def main(binary: str, config: str, output: Path) -> None:
    output.mkdir()  # Fails if it exists: a fixture is never rewritten.
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        with Server(binary, config, home) as server:
            write(server)
        for path in filter(Path.is_file, (home / "data").rglob("*")):
            target = output / f"{path.relative_to(home / 'data')}.sparse"
            target.parent.mkdir(exist_ok=True)
            target.write_bytes(pack(path.read_bytes()))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
