"""Runs each program of the page behind a proxy that loses its first two replies, and checks what was stored."""

import os
import re
import subprocess
import sys
import threading
import time
import traceback
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import jwt
import requests

PAGE = Path(sys.argv[1]).read_text()
SERVER = "http://" + os.environ["FRAMEGATE_HTTP"]
PROGRAMS = {
    "python": ([sys.executable], "backend.py"),
    "php": (["php"], "php/backend.php"),
    "go": (["go", "run"], "module/main.go"),
}
SHIPPED, SALE = ("order.shipped", {"order": 7}), ("sale.started", {"percent": 20})


class Proxy(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        reply = requests.post(SERVER + self.path, body, headers=dict(self.headers), timeout=30)
        self.server.statuses.append(reply.status_code)
        if len(self.server.statuses) > 1:
            self.send_response_only(502 if len(self.server.statuses) == 2 else reply.status_code)
            self.send_header("Content-Length", "0")
            self.send_header("Connection", "close")
            self.end_headers()


def history(topic, token):
    return requests.get(f"{SERVER}/v1/topics/{topic}/history", headers={"Authorization": f"Bearer {token}"}, timeout=30)


def events(topic, token):
    return [(event["type"], event["data"]) for event in history(topic, token).json()]


def check(language, command, file):
    proxy = HTTPServer(("127.0.0.1", 0), Proxy)
    proxy.statuses = []
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    code = re.search(f"```{language}\n(.*?)```", PAGE, re.DOTALL)[1]
    path = Path(os.environ["FRAMEGATE_INTEROP"], file)
    path.write_text(code.replace(":8080", f":{proxy.server_port}").replace("users.", f"{language}."))
    ann = subprocess.check_output([*command, path.name], cwd=path.parent, text=True, timeout=300).strip()

    assert proxy.statuses == [202] * 4, proxy.statuses
    assert events(f"{language}.ann", ann) == [SHIPPED, SALE]
    assert history(f"{language}.bob", ann).status_code == 403
    claims = {"iss": "shop", "aud": "framegate", "sub": "bob", "exp": int(time.time()) + 900}
    bob = jwt.encode({**claims, "scope": f"subscribe:topic:{language}.bob"}, re.search('secret = "(.*?)"', PAGE)[1])
    assert events(f"{language}.bob", bob) == [SALE]


failed = 0
for name, program in PROGRAMS.items():
    try:
        check(name, *program)
    except (AssertionError, subprocess.SubprocessError):
        failed += 1
        print(f"FAILED {name}: {traceback.format_exc()}")
print(f"{len(PROGRAMS) - failed} passed, {failed} failed")
sys.exit(1 if failed else 0)
