"""Settings files as editors save them and as people type them."""

from __future__ import annotations

import os
import runpy
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured

from pgbr import env, env_file
from tests.workers import CHECKOUT

Load = Callable[[str | bytes], dict[str, Any]]
KEY = "A" * 43 + "="


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Load:
    """Return the settings that result from a file with the given content."""
    monkeypatch.setattr(os, "environ", {"PGBR_HOME": str(tmp_path)})
    monkeypatch.setattr(env_file, "WARNINGS", [])

    def run(content: str | bytes) -> dict[str, Any]:
        (tmp_path / ".env").write_bytes(content.encode() if isinstance(content, str) else content)
        env._load(tmp_path / ".env")
        return runpy.run_path(str(CHECKOUT / "pgbr" / "settings.py"))

    return run


@pytest.mark.parametrize(
    "content",
    [
        "STORAGE_BUCKET=b # folder",
        'STORAGE_BUCKET= "b"',
        "STORAGE_BUCKET='b' # it's here",
        "STORAGE_BUCKET = b",
        "  # indented\r\n \r\n\texport  STORAGE_BUCKET\u00a0='b' \r\n",
        "\ufeffSTORAGE_BUCKET=b",
        "# gr\u00f6\u00dfe\nSTORAGE_BUCKET=b".encode("cp1252"),
        *("STORAGE_BUCKET=b\r\n".encode(name) for name in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
    ],
)
def test_env_file_accepts_varied_quoting_spacing_comments_and_encodings(
    load: Load, content: str | bytes
) -> None:
    assert load(content)["ENVIRONMENT_STORAGE"]["bucket"] == "b"
    assert env_file.WARNINGS == []


@pytest.mark.parametrize(
    ("line", "value", "says"),
    [
        ('METRICS_TOKEN="s3cret # x"', "s3cret # x", ""),
        ("METRICS_TOKEN=s3cret#$x", "s3cret#$x", ""),
        ("STORAGE_PREFIX=${s3cret}/y", "${s3cret}/y", "not expanded"),
        ("STORAGE_PREFIX='${P}/y'", "${P}/y", ""),
        ("trash_days=14", "14", "upper-case"),
        ("no_proxy=a", "a", ""),
    ],
)
def test_ambiguous_env_file_line_gets_a_warning_with_its_number_but_not_its_value(
    load: Load, line: str, value: str, says: str
) -> None:
    load(f"# settings\n{line}\n")
    assert os.environ.get(line.partition("=")[0]) == value
    assert "TRASH_DAYS" not in os.environ
    assert [warning[:10] for warning in env_file.WARNINGS] == (["Line 2 of "] if says else [])
    shown = "".join(warning.partition("/.env ")[2] for warning in env_file.WARNINGS)
    assert says in shown
    assert "s3cret" not in shown


@pytest.mark.parametrize("line", ["TRASH_DAYS=soon", "TRASH_DAYS = soon", "\ufeffTRASH_DAYS=soon"])
def test_an_invalid_value_is_an_error_however_its_line_is_written(load: Load, line: str) -> None:
    with pytest.raises(ImproperlyConfigured, match="TRASH_DAYS"):
        load(line)


@pytest.mark.parametrize(
    ("line", "says"),
    [
        (b"METRICS_TOKEN=s3cret # x", "Move a comment"),
        (b'METRICS_TOKEN="s3cret" # x', "Move a comment"),
        (b'METRICS_TOKEN="s3cret\\$"', "_FILE"),
        (b"METRICS_TOKEN='\"s3cret\"'", "_FILE"),
        (b'STORAGE_PREFIX="s3cret', "cannot be read"),
        (b"s3cret", "cannot be read"),
        (b'STORAGE_PREFIX="s3cret\\backups"', "Remove the quotes"),
        (b"METRICS_TOKEN: s3cret", "cannot be read"),
        (b"$env:METRICS_TOKEN=s3cret", "cannot be read"),
        (b"METRICS_TOKEN=s3cret\0", "invisible character"),
        ("METRICS_TOKEN=\u201cs3cret\u201d".encode(), "typographic quotes"),
        (b"STORAGE_PREFIX=s3cret\xf6\xdfe", "not valid UTF-8"),
    ],
)
def test_line_without_a_certain_meaning_stops_the_start_and_is_not_shown(
    load: Load, line: bytes, says: str
) -> None:
    with pytest.raises(ImproperlyConfigured, match=f"Line 3 of .*{says}") as raised:
        load(b"# settings\n\n" + line + b"\nTRASH_DAYS=1\n")
    assert "s3cret" not in str(raised.value).partition("/.env ")[2]


@pytest.mark.parametrize("command", ["check", "doctor"])
def test_env_file_warnings_appear_at_startup_and_in_doctor(tmp_path: Path, command: str) -> None:
    (tmp_path / ".env").write_text("TRASH_DAYS = 3\nmetrics_token=s3cret\n", encoding="utf-16")
    variables = {
        "PGBR_ENV_FILE": str(tmp_path / ".env"),
        "PGBR_HOME": str(tmp_path),
        "DATABASE_URL": f"postgresql://u@/d?host={tmp_path}",
        "SECRET_KEY": "s",
        "ENCRYPTION_KEY": KEY,
    }
    argv = [sys.executable, "manage.py", command]
    done = subprocess.run(
        argv, cwd=CHECKOUT, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    shown = " ".join((done.stdout + done.stderr).split())
    assert f"Line 2 of {tmp_path}/.env has no effect" in shown
    assert "s3cret" not in shown
    assert done.returncode == 0 or command == "doctor"  # Doctor also finds that the database is missing.
