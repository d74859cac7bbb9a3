"""The image's lock file satisfies the requirements. If a test here fails, run `make lock`."""

from __future__ import annotations

import re
from importlib import metadata

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.workers import CHECKOUT

LOCK = "requirements-lock.txt"
PIN = re.compile(r"([\w.-]+)==(\S+)( +--hash=sha256:[0-9a-f]{64})+")


def entries(name: str) -> list[str]:
    text = re.sub(r"#.*", "", (CHECKOUT / name).read_text()).replace("\\\n", "")
    return [line.strip() for line in text.splitlines() if line.strip()]


def dependencies(requirement: Requirement) -> list[Requirement]:
    """Return the direct dependencies that an installed package has in the image, with those of its extras."""
    version = re.findall(r"FROM python:([\d.]+)", (CHECKOUT / "Dockerfile").read_text())[-1]
    image = {"python_version": version, "python_full_version": f"{version}.0", "sys_platform": "linux"}
    found = []
    for dependency in map(Requirement, metadata.requires(requirement.name) or []):
        for extra in requirement.extras or [""]:
            if not dependency.marker or dependency.marker.evaluate(image | {"extra": extra}):
                found.append(dependency)
    return found


def test_lock_file_satisfies_the_requirements_and_their_extras() -> None:
    locked = dict(entry.split()[0].split("==") for entry in entries(LOCK))
    for requirement in map(Requirement, entries("requirements.txt") + entries("requirements-extra.txt")):
        for needed in [requirement, *dependencies(requirement)]:
            version = locked.get(canonicalize_name(needed.name))
            assert version, f"{LOCK} lacks {needed}. Run `make lock`."
            assert version in needed.specifier, f"{LOCK} has {version}, not {needed}. Run `make lock`."


def test_lock_file_has_only_pins_with_hashes_and_names_no_index() -> None:
    assert [entry for entry in entries(LOCK) if not PIN.fullmatch(entry)] == []
    assert "://" not in (CHECKOUT / LOCK).read_text()


def test_image_installs_dependencies_only_from_the_lock_file() -> None:
    commands = re.findall(r"pip install .*", (CHECKOUT / "Dockerfile").read_text())
    (command,) = [command.split() for command in commands if "--no-deps" not in command]
    assert "--require-hashes" in command
    assert command[-2:] == ["-r", LOCK]
