"""Records the settings that `framegate --check` prints for each configuration."""

import subprocess
import tempfile
from pathlib import Path

# These defaults depend on the machine.
VOLATILE = {("[cluster]", "node"), ("[limits]", "connections_max"), ("[limits]", "waiters_max"),
            ("[http]", "streams_max")}
# Keep these files in step with tests/wire/releases/configuration.rs.
CREATE_FILES = """
openssl req -x509 -newkey ed25519 -nodes -subj /CN=host -keyout server.key -out server.pem
cp server.pem clients.pem
openssl pkey -in server.key -pubout -out public.pem
echo a shared secret of 32 bytes or more >secret
echo {} >definitions.json
touch nats.creds
"""
# The tests run every command with this variable.
ENV = {"FRAMEGATE_LISTENERS__AMQP__ADDR": "127.0.0.1:0"}


def effective(binary: str, config: Path, home: str) -> list[tuple[str, str]]:
    """Returns each printed line with its section header."""
    command = [binary, "--check", "--config", str(config)]
    output = subprocess.run(command, cwd=home, env=ENV, check=True, stdout=subprocess.PIPE, text=True).stdout
    section, settings = "", []
    for line in filter(None, output.splitlines()):
        if line.startswith("["):
            section = line
        else:
            settings.append((section, line))
    return settings


def save(config: Path, settings: list[tuple[str, str]]) -> None:
    text, current = "", ""
    for section, line in dict.fromkeys(settings):
        text += f"{line}\n" if section == current else f"\n{section}\n{line}\n"
        current = section
    config.with_stem(f"{config.stem}-effective").write_text(text.lstrip())


def record_settings(binary: str, directory: Path) -> None:
    """Only `defaults-effective.toml` has the defaults, so a changed default changes one line."""
    with tempfile.TemporaryDirectory() as home:
        subprocess.run(["sh", "-ec", CREATE_FILES], cwd=home, check=True, capture_output=True)
        defaults = effective(binary, directory / "defaults.toml", home)
        stable = [(section, line) for section, line in defaults if (section, line.split()[0]) not in VOLATILE]
        save(directory / "defaults.toml", stable)
        for config in directory.glob("*.toml"):
            if config.stem not in ["defaults", "engines"] and not config.stem.endswith("-effective"):
                save(config, [setting for setting in effective(binary, config, home) if setting not in defaults])
