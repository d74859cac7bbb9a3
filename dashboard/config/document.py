"""Reading of a configuration file and of the secrets that it refers to."""

from __future__ import annotations

import json
import os
import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from jobs.errors import ServiceError
from pgbr.logs import escape_controls
from pgbr.text_files import read_text

KeyPath = tuple[str | int, ...]  # Keys and array indexes, from the top of the document.

STDIN = "stdin"
# `tomllib` needs time and memory that grow with the square of the number of parts in a key.
OVERLONG_KEY = re.compile(r"""(?:\.[ \t]*+(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+){100}""")
MAX_FILE_BYTES, MAX_SECRET_BYTES = 2 * 2**20, 2**16
MAX_SHOWN_CHARS, MAX_SHOWN_PROBLEMS = 100, 20
REFERENCE = '{ env = "NAME" } or { file = "path" }'
# Characters that word processors and web pages substitute, and that are hard to see in an editor.
LOOKALIKES = {
    "[\u201c\u201d\u201e\u2018\u2019]": "The line has typographic quotes. Use straight ones.",
    "[\u00a0\u202f\u200b\u2060\ufeff]": "The line has a non-breaking or invisible space. Use a normal one.",
}


@dataclass(frozen=True)
class Problem:
    """An error in a configuration file. Only a syntax error has a `line`. `key` may be ""."""

    file: str
    line: int | None
    key: str
    message: str

    def __str__(self) -> str:
        place = f"{self.file}, line {self.line}" if self.line else self.file
        return ": ".join(part for part in (place, self.key, self.message) if part)


class InvalidConfig(ServiceError):
    """A configuration file cannot be applied, and nothing was changed."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = list(problems)
        super().__init__(" ".join(self.lines()))

    def lines(self) -> list[str]:
        """Return the first errors as printable lines."""
        shown = [escape_controls(str(problem)) for problem in self.problems[:MAX_SHOWN_PROBLEMS]]
        hidden = len(self.problems) - len(shown)
        return [*shown, f"More errors: {hidden}."] if hidden else shown


@dataclass(frozen=True)
class Document:
    """A parsed file. `label` is its path in messages, and `directory` is the base of relative paths."""

    label: str
    directory: Path
    tables: dict[str, Any] = field(repr=False)

    def problem(self, path: KeyPath, message: str) -> Problem:
        return Problem(self.label, None, format_key(path), message)

    def read_secret(self, reference: object) -> str:
        """Return the secret that a value refers to. Raise `ValueError`, whose message never contains one."""
        match reference:
            case {"env": str(name), **others} if not others:
                return _read_variable(name)
            case {"file": str(path), **others} if not others:
                return _read_secret_file(self.directory / path)
            case dict():
                raise ValueError(f"Write the reference to the secret as {REFERENCE}.")
        raise ValueError(f"This is a secret, so it must not be in the file. Write {REFERENCE}.")


def read_document(path: str) -> Document:
    """Read and parse a file, or stdin if `path` is "-". Raise `InvalidConfig`."""
    label = STDIN if path == "-" else path
    try:
        text = read_text(None if path == "-" else Path(path), MAX_FILE_BYTES)
    except ValueError as error:
        raise InvalidConfig([Problem(label, None, "", f"The file {error}")]) from None
    if OVERLONG_KEY.search(text):
        raise InvalidConfig([Problem(label, None, "", "A key has more than 100 parts.")])
    try:
        return Document(label, Path(path).parent, tomllib.loads(text))
    except tomllib.TOMLDecodeError as error:
        problem = _syntax_problem(label, text, str(error))
    except RecursionError:
        problem = Problem(label, None, "", "Arrays or tables are nested too deeply.")
    except ValueError:
        problem = Problem(label, None, "", "A number has too many digits.")
    raise InvalidConfig([problem])


def format_key(path: KeyPath) -> str:
    """Return a key as TOML spells it, such as `schedules."shop nightly".storages[0]`."""
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f"[{part}]"
        else:
            short = part if len(part) <= MAX_SHOWN_CHARS else f"{part[:MAX_SHOWN_CHARS]}…"
            is_bare = re.fullmatch(r"[A-Za-z0-9_-]+", short)
            text += "." + (short if is_bare else json.dumps(short, ensure_ascii=False))
    return text.removeprefix(".")


def unknown_key_message(key: str, known: Iterable[str]) -> str:
    names = list(known)
    similar = get_close_matches(key[:MAX_SHOWN_CHARS].lower(), names, n=1)
    return "Unknown key. " + (f"Did you mean {similar[0]}?" if similar else f"Use one of {', '.join(names)}.")


def _syntax_problem(label: str, text: str, error: str) -> Problem:
    """Explain a `tomllib` error without quoting the line, which may contain a secret."""
    lines = text.rstrip("\n").split("\n")
    reason, _, position = error.rpartition(" (at ")
    found = re.match(r"line (\d+)", position)
    number = min(int(found[1]), len(lines)) if found else len(lines)
    line = lines[number - 1]
    hints = [hint for pattern, hint in LOOKALIKES.items() if re.search(pattern, line)]
    if line.startswith("```"):
        hints.append("Remove the Markdown code fence.")
    elif reason == "Invalid value":
        hints.append("Put text in quotes, and write true and false in lower case.")
    elif reason == "Cannot overwrite a value":
        hints.append("The key is set twice.")
    elif "\\" in line:
        hints.append("Put text that contains a backslash in single quotes.")
    key = re.match(r"\s*([a-z_.]{1,50})\s*=", line)
    message = f"This is not valid TOML: {reason[: 2 * MAX_SHOWN_CHARS]}."
    return Problem(label, number, key[1] if key else "", " ".join([message, *hints[:1]]))


def _read_variable(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]{0,250}", name):
        raise ValueError("env must be the name of an environment variable, without $, and not its value.")
    value = os.environ.get(name, "").rstrip("\r\n")
    if not value.strip():
        raise ValueError(f"The environment variable {name} is not set or is empty.")
    return value


def _read_secret_file(path: Path) -> str:
    # A secret that was pasted in place of the path must not be printed.
    shown = "" if re.search(r"[:@=\n]", str(path)) else f" {str(path)[: 3 * MAX_SHOWN_CHARS]}"
    try:
        value = read_text(path, MAX_SECRET_BYTES).rstrip("\n")
    except ValueError as error:
        raise ValueError(f"The secret's file{shown} {error}") from None
    if not value.strip():
        raise ValueError(f"The secret's file{shown} is empty.")
    return value
