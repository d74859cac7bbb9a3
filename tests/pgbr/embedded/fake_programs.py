"""Imitations of PostgreSQL programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from pgbr.postgres.servers import server_tools


def fake(folder: Path, version: str) -> Path:
    """A folder of programs that say they are of that version."""
    folder.mkdir(parents=True)
    for program in server_tools.PROGRAMS:
        (folder / program).write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n")
        (folder / program).chmod(0o755)
    return folder


@pytest.fixture
def no_system_postgresql(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine without PostgreSQL."""
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    monkeypatch.setenv("PATH", "/nonexistent")
    monkeypatch.delenv("PGBR_PG_BIN", raising=False)
