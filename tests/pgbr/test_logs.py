"""Log lines are machine-readable, and untrusted input cannot forge them."""

from __future__ import annotations

import json
import logging
import shlex
from typing import Any
from uuid import UUID

import pytest
from django.core.exceptions import ImproperlyConfigured

from jobs import kinds
from jobs.queue.job import subject_fields
from pgbr import env
from pgbr.logs import JsonFormatter, KeyValueFormatter, build_config, notice

FORGED = "2026-01-01T00:00:00+0000 INFO jobs.worker.runner completed job=1"
EVIL = f"x\n{FORGED}\r\n\x1b[2Jy\x00\x85\u2028{FORGED}\u2029\x0b\x0c"


def line(message: str, *arguments: Any, exc_info: Any = None, **fields: Any) -> str:
    record = logging.LogRecord("jobs.test", logging.WARNING, "f.py", 1, message, arguments, exc_info)
    vars(record).update(fields)
    options = build_config()["formatters"]["lines"]
    return KeyValueFormatter(options["format"], options["datefmt"]).format(record)


def test_log_line_has_time_level_logger_message_and_job_fields() -> None:
    job = UUID("12345678-1234-5678-1234-567812345678")
    text = line("failed: %s", "why", job=job, queue="backup", attempt=2, worker="host:1:ab")
    time, _, rest = text.partition(" ")
    assert rest == f"WARNING jobs.test failed: why job={job} queue=backup attempt=2 worker=host:1:ab"
    assert len(time) == len("2026-01-01T00:00:00+0000")


@pytest.mark.parametrize("where", ["message", "argument", "worker"])
def test_control_characters_are_escaped_in_log_messages_arguments_and_fields(where: str) -> None:
    if where == "message":
        text = line(EVIL.replace("%", "%%"))
    elif where == "argument":
        text = line("said %s", EVIL)
    else:
        text = line("said", worker=EVIL)
    assert len(text.splitlines()) == 1
    assert text.isprintable()
    assert "x\\n2026" in text


def test_log_line_with_a_lone_surrogate_can_be_encoded_as_utf8() -> None:
    line("name %s", "\udc80").encode()


def test_exception_text_cannot_forge_a_log_line() -> None:
    error = ValueError(EVIL)
    error.__cause__ = OSError(EVIL)
    first, *rest = line("failed", exc_info=(ValueError, error, None), job=1).split("\n")
    assert first.endswith("failed job=1")
    assert "".join(rest).isprintable()
    assert all(part.startswith("    ") for part in rest)
    assert any("ValueError: x" in part for part in rest)


def test_database_name_is_quoted_so_it_cannot_inject_a_log_field() -> None:
    name = 'a" size=1 \\'
    assert shlex.split(line("done", database=name, size=7))[-2:] == [f"database={name}", "size=7"]


def test_json_log_line_is_one_ascii_object_with_the_traceback() -> None:
    record = logging.LogRecord("jobs", logging.ERROR, "", 1, "%s", (EVIL,), (OSError, OSError(EVIL), None))
    vars(record).update(database="\udc80", size=7, duration=0.5)
    text = JsonFormatter().format(record)
    assert text.isascii()
    assert text.isprintable()
    entry = json.loads(text)
    assert (entry["message"], entry["size"], entry["duration"]) == (EVIL, 7, 0.5)
    assert entry["database"].encode()
    assert EVIL in entry["traceback"]


@pytest.mark.parametrize(
    "url",
    [
        "/login/MQ/d0k3nx-SECRET0123456789abcdef/",
        "/sso/callback/?code=SECRET&state=SECRET",
        "postgresql://app:SECRET@x@db.test/shop",
        "https://a.test/c?sv=1&sig=SECRET%3D",
        "https://a.test/c?X-Amz-Signature=SECRET&X-Amz-Security-Token=SECRET",
    ],
)
def test_credentials_in_urls_are_masked_in_log_lines(url: str) -> None:
    assert "SECRET" not in line("GET %s", url, exc_info=(OSError, OSError(url), None))


@pytest.mark.parametrize(
    ("given", "level"),
    [("", "info"), ("DEBUG", "debug"), (" Warn ", "warning"), ("fatal", "critical"), ("40", "error")],
)
def test_log_level_accepts_common_spellings(monkeypatch: pytest.MonkeyPatch, given: str, level: str) -> None:
    monkeypatch.setenv("LOG_LEVEL", given)
    assert env.log_level() == level


def test_invalid_log_level_or_format_is_refused_with_the_valid_choices(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("LOG_LEVEL", "loud")
    monkeypatch.setenv("LOG_FORMAT", "xml")
    with pytest.raises(ImproperlyConfigured, match="debug, info, warning, error, critical"):
        env.log_level()
    with pytest.raises(ImproperlyConfigured, match="text, json"):
        env.log_format()


def test_stderr_notice_is_plain_text_or_json_according_to_log_format(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    notice("Restarting.")
    monkeypatch.setenv("LOG_FORMAT", "json")
    notice("Two\nlines.")
    plain, as_json = capsys.readouterr().err.splitlines()
    assert (plain, json.loads(as_json)["message"]) == ("Restarting.", "Two\nlines.")


@pytest.mark.parametrize(
    ("kind", "payload", "expected"),
    [
        (kinds.BASE_BACKUP, {"database_name": "a"}, {"kind": "base_backup", "database": "a"}),
        (kinds.RECOVERY, {"target_name": "b"}, {"kind": "recovery", "target": "b"}),
        (kinds.RECOVERY_DRILL, {"mode": "drill"}, {"kind": "drill"}),
        (kinds.BACKUP, {"database_name": ["a"], "source_size": "1"}, {"kind": "backup"}),
        (kinds.MIGRATION, [], {"kind": "migration"}),
    ],
)
def test_job_log_fields_are_derived_from_valid_and_malformed_payloads(
    kind: kinds.JobKind, payload: Any, expected: dict[str, str]
) -> None:
    assert {name: value for name, value in subject_fields(kind, payload).items() if value} == expected
