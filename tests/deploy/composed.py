"""Resolves each service's environment and command from compose.yaml and an .env file."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from tests.s3server import Identity, S3Server, binary
from tests.workers import CHECKOUT

INNERMOST = re.compile(r"\$\{(\w+)(?:(:?-)([^${}]*))?\}")


@dataclass(frozen=True)
class Composed:
    given: dict[str, str]

    @classmethod
    def of(cls, env_file: Path) -> Composed:
        lines = [line for line in env_file.read_text().splitlines() if line and not line.startswith("#")]
        return cls({name: value for name, _, value in (line.partition("=") for line in lines)})

    def environment(self, service: str) -> dict[str, str]:
        """Return the environment that the service's containers receive."""
        found = services()[service]
        own = {name: self._filled(str(value)) for name, value in found["environment"].items()}
        return (self.given if "env_file" in found else {}) | own

    def _filled(self, text: str) -> str:
        """Interpolate variables as Compose does. Fail if one is unset and has no default."""
        while match := INNERMOST.search(text):
            name, operator, default = match.groups()
            value = self.given.get(name)
            if value is None or (operator == ":-" and not value):
                value = default
            assert value is not None, f"{name} is not in .env and has no default"
            text = text[: match.start()] + value + text[match.end() :]
        return text


def services() -> dict[str, Any]:
    found: dict[str, Any] = yaml.safe_load((CHECKOUT / "compose.yaml").read_text())["services"]
    return found


class Storage(S3Server):
    """The Compose service `storage`, run on free ports of 127.0.0.1."""

    def __init__(self, composed: Composed) -> None:
        super().__init__()
        self._given = composed.environment("storage")

    def client(self, identity: Identity | None = None) -> Any:
        ours = Identity(self._given["AWS_ACCESS_KEY_ID"], self._given["AWS_SECRET_ACCESS_KEY"])
        return super().client(identity or ours)

    def _environment(self) -> dict[str, str]:
        return super()._environment() | self._given

    def _argv(self) -> list[str]:
        home = self._home
        bound = {"-ip.bind": "127.0.0.1", "-dir": f"{home}/data"}
        pairs = [word.partition("=") for word in services()["storage"]["command"]]
        command = [name + equals + bound.get(name, value) for name, equals, value in pairs]
        sockets = [f"-{service}.localSocket={home}/{service}.sock" for service in ("filer", "s3")]
        return [binary(), *command, *sockets, *(f"-{name}.port={port}" for name, port in self._ports.items())]
