"""Writes a wheel that installs the binary as the command `framegate`. deploy/package runs it.

Usage: build_wheel.py DIST VERSION NOTICES PLATFORM_TAG BINARY
"""

import base64
import hashlib
import stat
import sys
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent


def metadata(version: str) -> str:
    return f"""\
Metadata-Version: 2.1
Name: framegate
Version: {version}
Summary: A multi-protocol message broker that works with existing clients
License: Apache-2.0
Description-Content-Type: text/markdown

{(HERE / "description.md").read_text()}"""


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def write_wheel(dist: str, version: str, notices: str, platform: str, binary: str) -> None:
    tag = f"py3-none-{platform}"
    info = f"framegate-{version}.dist-info"
    # Installers copy this folder to their bin directory, so the server runs without a Python process.
    command = f"framegate-{version}.data/scripts/framegate"
    files = {
        command: Path(binary).read_bytes(),
        f"{info}/LICENSE": (HERE / "../../LICENSE").read_bytes(),
        f"{info}/THIRD-PARTY-NOTICES.txt": Path(notices).read_bytes(),
        f"{info}/METADATA": metadata(version).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: framegate\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    record = "".join(record_line(name, content) for name, content in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    with zipfile.ZipFile(Path(dist, f"framegate-{version}-{tag}.whl"), "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == command else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


if __name__ == "__main__":
    if len(sys.argv) != 6:
        sys.exit(__doc__)
    write_wheel(*sys.argv[1:])
