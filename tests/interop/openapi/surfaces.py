"""Each HTTP surface that describes itself: its document is valid, and the server keeps to it."""

import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

from openapi_spec_validator import OpenAPIV31SpecValidator

HERE = Path(__file__).parent
REPORTS = Path(os.environ["FRAMEGATE_INTEROP"])
SURFACES = {
    "cloudevents": f"http://{os.environ['FRAMEGATE_HTTP']}/v1/openapi.json",
    "bunqueue": f"http://{os.environ['FRAMEGATE_BUNQUEUE_HTTP']}/openapi.json",
}


class Receiver(BaseHTTPRequestHandler):
    """Consents to web hooks and takes them."""

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("WebHook-Allowed-Origin", "*")
        self.send_header("WebHook-Allowed-Rate", "*")
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_OPTIONS = do_POST = answer

    def log_message(self, *_):
        pass


def lint(name, url):
    """The faults that a published validator finds in the document."""
    with urlopen(url) as answer:
        document = json.load(answer)
    faults = [f"{'/'.join(map(str, fault.path))}: {fault.message}" for fault in OpenAPIV31SpecValidator(document).iter_errors()]
    for fault in faults:
        print(f"not ok - {name}: {fault}")
    if not faults:
        print(f"ok - {name}: the document is valid")
    return (not faults, len(faults))


def fuzz(name, url, arguments):
    """Operations that were tested, and findings about them."""
    report = REPORTS / f"{name}.json"
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "schemathesis.cli", "--no-color", "--config-file", HERE / f"{name}.toml", "run", url]
    status = subprocess.run([*command, "--report", "json", "--report-json-path", report, *arguments], cwd=REPORTS).returncode
    result = json.loads(report.read_text())
    findings = len(result["failures"]) + len(result["errors"])
    operations = (result["operations"] or {}).get("tested", 0)
    return (operations if status == 0 else 0, max(findings, status != 0))


def main():
    receiver = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    os.environ["FRAMEGATE_SINK"] = f"http://127.0.0.1:{receiver.server_port}/"
    # The wire tests check the admin API's responses, so its document is only validated.
    passed, failed = lint("admin", f"http://{os.environ['FRAMEGATE_HTTP']}/admin/v1/openapi.json")
    for name, url in SURFACES.items():
        for good, bad in (lint(name, url), fuzz(name, url, sys.argv[1:])):
            passed, failed = passed + good, failed + bad
    print(f"{passed} passed, {failed} failed")
    return failed != 0


if __name__ == "__main__":
    sys.exit(main())
