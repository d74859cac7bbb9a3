"""The notation in which a message names options and commands, and its only parser.

A message names them in backticks, as they are typed in a shell: `--mode new --as NAME`, or
`pgbr pitr disable shop`. Commands print that text and jobs store it. Every other interface receives each
name as a `Reference`, and renders it in its own terms.

Text in single or double quotes belongs to the user, and is never a reference. Stored text has no other mark
of its origin, so unquoted text that spells a reference exactly, backticks included, is read as one.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from pgbr.command_names import module_of, split_name
from pgbr.invocation import command

PLACEHOLDERS = frozenset({"NAME", "PATH", "PATTERN", "STORAGE"})
_TOKEN = re.compile(
    r"""(?<![\w\\])(
        `[^`\s][^`\n]{0,500}(?<!\s)` | '(?:[^'\\\n]|\\.)*' | "(?:[^"\\\n]|\\.)*"
    )(?!\w)""",
    re.VERBOSE,
)


class Option(NamedTuple):
    """An option's flag without the leading dashes, and its value or ""."""

    name: str
    value: str = ""

    @property
    def chosen(self) -> str:
        """The value, or "" if it only stands for one that the user supplies."""
        return "" if self.value in PLACEHOLDERS else self.value


@dataclass(frozen=True)
class Reference:
    """Options, a command with its arguments and options, or a single word such as a setting's name.

    `text` is the reference as written. `words` precede the options, and exclude the program that runs pgbr.
    A command is one word, which is its name in Django.
    """

    text: str
    words: tuple[str, ...]
    options: tuple[Option, ...]

    def __str__(self) -> str:
        return self.text


def parse(message: str) -> list[str | Reference]:
    """Split a message into references, quoted text and the prose between them."""
    parts = enumerate(_TOKEN.split(message))
    return [_read(part) if index % 2 and part[0] not in "'\"" else part for index, part in parts]


def render(message: str, describe: Callable[[Reference], str | None]) -> str:
    """Return the message with each reference described. One without a description stays as written."""
    return "".join(part if isinstance(part, str) else describe(part) or part.text for part in parse(message))


def options_named(message: str) -> list[Option]:
    """Return the options that a message names, in order, except those of commands."""
    references = (part for part in parse(message) if isinstance(part, Reference) and not part.words)
    return [option for reference in references for option in reference.options]


def _read(text: str) -> Reference | str:
    line = text.strip("`")
    if line.startswith(f"{command()} "):
        line = "pgbr" + line.removeprefix(command())
    try:
        typed = shlex.split(line)
    except ValueError:
        return text
    words: list[str] = []
    options: list[Option] = []
    for word in typed:
        # The value of `--as` is a database's name, which may itself start with dashes.
        if word.startswith("--") and options[-1:] != [Option("as")]:
            options.append(Option(*word[2:].split("=", 1)))
        elif not options:
            words.append(word)
        elif options[-1].value:
            return text
        else:
            options[-1] = Option(options[-1].name, word)
    # The worker that stored the message may have been started in another way than this process.
    for at, word in enumerate(words[:-1]):
        if word.endswith(("pgbr", "manage.py")):
            name, arguments = split_name(words[at + 1 :])
            return Reference(text, (module_of(name), *arguments), tuple(options))
    return Reference(text, tuple(words), tuple(options))
