"""Finding the command that a command line names, or the one that it may have meant. This needs no Django."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from pgbr.command_table import ENTRIES, SUBJECTS, Entry

BY_NAME = {entry.name: entry for entry in ENTRIES}
BY_MODULE = {entry.module: entry for entry in reversed(ENTRIES)}
# Words that other tools use. They get a suggestion, but do not run.
SYNONYMS = {
    "create": "add", "new": "add", "ls": "list", "show": "list", "rm": "delete", "remove": "delete",
    "update": "edit", "set": "edit", "db": "database", "notify": "channel", "notification": "channel",
    "dump": "backup", "revert": "repair", "rollback": "undo", "info": "status", "health": "status",
    "start": "run", "serve": "run", "worker": "runworker", "test": "drill",
    "search": "history", "find": "history",
}  # fmt: skip


def split_name(words: Sequence[str]) -> tuple[str, list[str]]:
    """Split the words that follow the program into a command's name and its arguments.

    The name is that of an `Entry` if it can be, with hyphens or underscores. Otherwise it is Django's.
    """
    # `backup` takes one name, so with two it is the noun. `backup list` alone could be about a database.
    if words[0] == "backup" and words[2:] and words[1] in actions_of("backups") and words[2][:1] != "-":
        return f"backups {words[1]}", list(words[2:])
    for count in (2, 1):
        name = " ".join(words[:count]).replace("_", "-")
        if len(words) >= count and name in BY_NAME:
            return name, list(words[count:])
    first = words[0]
    return first if first.startswith("-") else first.replace("-", "_"), list(words[1:])


def entry_of(name: str) -> Entry | None:
    """Return the entry for a result of `split_name`, or None if pgbr does not document the command."""
    return BY_NAME.get(name) or BY_MODULE.get(name)


def module_of(name: str) -> str:
    """Return Django's name for a result of `split_name`."""
    return BY_NAME[name].module if name in BY_NAME else name


def actions_of(subject: str) -> list[str]:
    """Return the words that can follow a noun, such as "add" and "list"."""
    _, entries = SUBJECTS[subject]
    return [entry.name.removeprefix(f"{subject} ") for entry in entries]


def suggest(words: Sequence[str]) -> list[str]:
    """Return the names of up to three commands that an unknown command line may have meant."""
    named = takewhile(lambda word: not word.startswith("-"), words[:2])
    typed = " ".join(named).lower().replace("_", " ").replace("-", " ").split()
    if not typed:
        return []
    stems = [_stem(word) for word in typed]
    if len(typed) == 1 and typed[0].endswith("s") and stems[0] in SUBJECTS:
        stems.append("list")
    attempts = [stems, stems[:2]]
    if words[0] not in SUBJECTS:  # Of "cancel 5f3c", only the first word is part of a name.
        attempts.append(stems[:1])
    for wanted in attempts:
        found = [entry.name for entry in ENTRIES if _stems_of(entry).issuperset(wanted)]
        if 0 < len(found) <= 3:
            return found
    # Many nouns have a verb such as "add", and the table lists the usual ones first.
    if found and set(stems).isdisjoint(map(_stem, SUBJECTS)):
        return found[:3]
    return _similarly_spelled(words)


def _similarly_spelled(words: Sequence[str]) -> list[str]:
    from difflib import get_close_matches

    name = " ".join(words[:2]) if words[0] in SUBJECTS else words[0]
    close = get_close_matches(name, [*BY_NAME, *BY_MODULE, *SUBJECTS], n=1)
    if close and close[0] in BY_MODULE:
        return [BY_MODULE[close[0]].name]
    return close


def _stem(word: str) -> str:
    singular = word.removesuffix("s")
    return _stem(SYNONYMS[word]) if word in SYNONYMS else SYNONYMS.get(singular, singular)


def _stems_of(entry: Entry) -> set[str]:
    return {_stem(word) for word in entry.name.replace("-", " ").split()}
