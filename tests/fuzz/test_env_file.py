"""Any bytes are parsed as a settings file or rejected, and secrets are read as in earlier releases."""

from __future__ import annotations

import io
import os
from contextlib import suppress

import environ
from hypothesis import given
from hypothesis import strategies as st

from pgbr import env_file
from tests.fuzz.profile import examples

PIECES = ["A", "b", "SECRET_KEY", "=", " ", "#", '"', "'", "\\", "${", "\n", "\r", "\0", "\ufeff", "export "]
texts = st.lists(st.sampled_from(PIECES), max_size=20).map("".join)
files = st.builds(str.encode, texts, st.sampled_from(["utf-8", "utf-16", "utf-16-be"])) | st.binary()


@examples(150)
@given(files)
def test_any_env_file_is_rejected_or_parsed_into_values_without_nul_bytes(content: bytes) -> None:
    try:
        settings = env_file.parse(content)
    except ValueError:
        return
    for name, setting in settings.items():
        assert b"\0" not in os.fsencode(name) + setting.value.encode()


@examples(150)
@given(st.text("ab #$\\=\"'n", max_size=12).map(str.strip))
def test_a_secret_is_refused_or_read_as_django_environ_reads_it(value: str) -> None:
    class Isolated(environ.Env):  # type: ignore[misc]
        ENVIRON: dict[str, str] = {}

    Isolated.read_env(io.StringIO(f"SECRET_KEY={value}"))
    with suppress(env_file.InvalidLine):
        setting = env_file.parse(f"SECRET_KEY={value}".encode())["SECRET_KEY"]
        assert setting.value == Isolated.ENVIRON["SECRET_KEY"]
