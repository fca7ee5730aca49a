"""The self-signed certificate that all nodes share."""

import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Certificate:
    file: Path
    key_file: Path


def create_certificate(home: Path, addresses: Iterable[str]) -> Certificate:
    certificate = Certificate(home / "tls.crt", home / "tls.key")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=framegate"
    command += " -addext basicConstraints=critical,CA:FALSE -addext subjectAltName="
    command += ",".join(f"IP:{address}" for address in addresses)
    files = ["-out", str(certificate.file), "-keyout", str(certificate.key_file)]
    subprocess.run(command.split() + files, check=True, capture_output=True)
    return certificate
