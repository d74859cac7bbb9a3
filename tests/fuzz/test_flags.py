"""Any options are either rejected with a message, or give a command line with only those options that the
client tools accept.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import event, example, given
from hypothesis import strategies as st

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.options import FIELDS, FORMATS
from pgbr.postgres.options import SECTIONS, Field
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.postgres.restore.options import MODES, RESTORE_FIELDS
from tests import servers
from tests.fuzz.profile import LONG, examples
from tests.fuzz.strategies import anything, json_values, texts

MAJORS = [14, 15, 16, 17, 18] if LONG else [14, 17, 18]
OURS = {"pg_dump": {"no-password", "verbose", "strict-names", "file", "format", "compress", "no-sync"},
        "pg_restore": {"no-password", "verbose", "dbname", "file", "format", "jobs", "single-transaction",
                       "exit-on-error", "use-list", "no-owner", "no-privileges"}}  # fmt: skip
# What goes wrong once the options were understood.
RUNTIME_ERRORS = ("Connection refused", "could not open input file", "could not create directory")
patterns = st.sampled_from(
    ["a", "-a", "--file=x", "public.*", '"A.b"', "a b", "host=x", "*", "a;b"]
) | texts.filter(bool)
broken = json_values | st.sampled_from(["zstd:" + "9" * 5000, "-1", 10**30, [["a"]], {"a": 1}, "\ud800"])


def _valid_values(field: Field) -> st.SearchStrategy[Any]:
    kinds: dict[str, st.SearchStrategy[Any]] = {
        "choice": st.sampled_from(field.choices or ("",)),
        "codec": st.sampled_from(["", "none", "gzip:6", "gzip", "zstd:3", "zstd", "lz4:1"]),
        "switch": st.booleans(),
        "either": st.none() | st.booleans(),
        "number": st.integers(field.low, field.high),
        "text": st.sampled_from(["", "UTF8", "-x", "--file", "app"]),
        "patterns": st.lists(patterns, max_size=2),
        "sections": st.lists(st.sampled_from(SECTIONS), max_size=2, unique=True),
    }
    return kinds[field.kind]


def options(fields: tuple[Field, ...]) -> st.SearchStrategy[dict[str, Any]]:
    """A few of them at a time, as most would contradict each other."""
    pairs = st.sampled_from(fields).flatmap(
        lambda field: st.tuples(st.just(field.name), _valid_values(field))
    )
    return st.lists(pairs, max_size=5).map(dict)


def payloads(fields: tuple[Field, ...]) -> st.SearchStrategy[Any]:
    names = st.sampled_from([field.name for field in fields]) | anything
    return options(fields) | st.dictionaries(names, broken, max_size=3) | json_values


@examples(120)
@given(payloads(FIELDS), payloads(RESTORE_FIELDS), st.sampled_from([*MODES, "odd"]))
@example({"compress": "zstd:" + "9" * 5000}, {}, "new")
def test_any_json_gives_valid_dump_and_restore_options_or_an_error_message(
    dump: Any, restore: Any, mode: str
) -> None:
    for kind, given_ in ((DumpFlags, dump), (RestoreFlags, restore)):
        try:
            flags = kind.from_dict(given_)
        except InvalidFlags as error:
            assert error.problems  # noqa: PT017
            assert all(error.problems)  # noqa: PT017
            json.dumps(str(error)).encode()
            continue
        kept = flags.to_dict()
        assert kind.from_dict(json.loads(json.dumps(kept))) == flags
        assert flags.describe().isprintable()
        if isinstance(flags, RestoreFlags):
            assert all(mode_problems(flags, mode)) or not mode_problems(flags, mode)


@examples(100)
@given(options(FIELDS), st.sampled_from(MAJORS))
def test_pg_dump_arguments_contain_the_selected_options_and_no_others(
    chosen: dict[str, Any], major: int
) -> None:
    argv = _dump_argv(chosen, toolset(major))
    if argv is not None:
        _only_chosen(argv, chosen, FIELDS, "pg_dump")


@examples(100)
@given(options(RESTORE_FIELDS), st.sampled_from(MAJORS), patterns)
def test_pg_restore_arguments_contain_no_options_beyond_those_selected(
    chosen: dict[str, Any], major: int, dbname: str
) -> None:
    argv = _restore_argv(chosen, toolset(major), dbname)
    if argv is not None:
        _only_chosen(argv[:-1], chosen, RESTORE_FIELDS, "pg_restore")
        assert not argv[-1].startswith("-")


@examples(6)
@given(options(FIELDS), options(RESTORE_FIELDS), st.sampled_from(MAJORS))
def test_pg_dump_and_pg_restore_accept_every_generated_command_line(
    dump: dict[str, Any], restore: dict[str, Any], major: int
) -> None:
    """No server is running, so the tools must fail with a runtime error and not a usage error."""
    for argv in (_dump_argv(dump, toolset(major)), _restore_argv(restore, toolset(major), "shop")):
        event("run" if argv else "refused")
        if argv:
            said = _run(argv, toolset(major))
            assert any(reason in said for reason in RUNTIME_ERRORS), (argv, said)


def toolset(major: int) -> Toolset:
    return servers.toolset(major)


def _dump_argv(chosen: dict[str, Any], tools: Toolset) -> list[str] | None:
    try:
        flags = DumpFlags.from_dict(chosen)
        return flags.argv(tools, Path("/nonexistent/d") if flags.format == "directory" else None)
    except InvalidFlags:
        return None


def _restore_argv(chosen: dict[str, Any], tools: Toolset, dbname: str) -> list[str] | None:
    try:
        flags = RestoreFlags.from_dict(chosen)
        return flags.argv(
            tools, source=Path("/nonexistent/file"), format="custom", dbname=dbname,
            single_transaction=bool(flags.single_transaction),
            jobs=1 if flags.single_transaction else max(flags.jobs, 1),
        )  # fmt: skip
    except InvalidFlags:
        return None


def _only_chosen(argv: list[str], chosen: dict[str, Any], fields: tuple[Field, ...], tool: str) -> None:
    assert Path(argv[0]).name == tool
    assert all(argument.startswith("--") for argument in argv[1:])
    told: dict[str, list[str]] = {}
    for argument in argv[1:]:
        name, _, value = argument.removeprefix("--").partition("=")
        told.setdefault(name, []).append(value)
    wanted = {field.option: (field, chosen[field.name]) for field in fields if field.name in chosen}
    for name, given_ in told.items():
        plain = {
            "blobs": "large-objects",
            "no-blobs": "large-objects",
            "no-large-objects": "large-objects",
        }.get(name, name)
        if plain in OURS[tool]:
            continue
        if plain == "lock-wait-timeout" and plain not in wanted:
            assert given_ == ["60000"]
            continue
        field, value = wanted[plain]
        if field.kind in ("patterns", "sections"):
            assert given_ == value
        elif field.kind in ("number", "text"):
            assert given_ == [str(value * 1000 if plain == "lock-wait-timeout" else value)]
        else:
            assert given_ == [""]
            assert value is not None
    for name, (field, value) in wanted.items():
        if tool == "pg_dump" and field.kind == "switch" and value:
            assert name in told


def _run(argv: list[str], tools: Toolset) -> str:
    environment = {"PATH": os.defpath, "PGHOST": "127.0.0.1", "PGPORT": "1", "PGUSER": "u", "LC_ALL": "C"}
    done = subprocess.run(
        argv, env=environment | tools.environment(), stdin=subprocess.DEVNULL, capture_output=True,
        check=False,
        timeout=60,
    )  # fmt: skip
    assert done.returncode != 0
    return done.stderr.decode("utf-8", "replace")


@pytest.mark.parametrize("format_", FORMATS)
def test_pg_dump_14_and_18_accept_the_arguments_for_each_dump_format(format_: str) -> None:
    for major in (14, 18):
        argv = _dump_argv({"format": format_}, toolset(major))
        assert argv is not None
        assert any(reason in _run(argv, toolset(major)) for reason in RUNTIME_ERRORS)
