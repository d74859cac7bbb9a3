"""Tracking of BEGIN ATOMIC ... END function bodies, whose semicolons do not end the statement."""

from __future__ import annotations

from itertools import islice

from .lexing import Word, words

_HEADS = {
    ("CREATE", "FUNCTION"), ("CREATE", "PROCEDURE"),
    ("CREATE", "OR", "REPLACE", "FUNCTION"), ("CREATE", "OR", "REPLACE", "PROCEDURE"),
}  # fmt: skip


class Body:
    """A tracker for whether each semicolon of one statement is inside a function body.

    psql counts BEGIN, CASE and END outside parentheses in statements that start with one of `_HEADS`. BEGIN
    is not a reserved word and can be the name of a function or column, so here it counts only before ATOMIC.
    """

    def __init__(self) -> None:
        self._is_function: bool | None = None
        self._looked_at = 0
        self._depth = self._parentheses = 0

    def is_open(self, text: bytes, start: int, end: int, *, standard_strings: bool) -> bool:
        """Return whether offset `end` is inside a function body.

        `start` is the offset of the statement, and `end` must increase from call to call.
        """
        if self._is_function is None:
            head = text[start : start + 6]
            other = head.isalpha() and head.upper() != b"CREATE"  # fast path for most statements
            self._is_function = not other and _is_function(text[start:end])
        if self._is_function:
            self._count(text[start + self._looked_at : end], standard_strings)
            self._looked_at = end - start
        return self._depth > 0

    def _count(self, text: bytes, standard_strings: bool) -> None:
        before = ""
        for word in words(text, standard_strings=standard_strings):
            self._parentheses = max(0, self._parentheses + {"(": 1, ")": -1}.get(word.said, 0))
            if self._parentheses == 0:
                if (before, word.said) == ("BEGIN", "ATOMIC") or (word.said == "CASE" and self._depth):
                    self._depth += 1
                elif word.said == "END" and self._depth:
                    self._depth -= 1
            before = word.said


def _is_function(text: bytes) -> bool:
    """Return whether the statement creates a function or procedure.

    Like psql, this considers only the leading identifiers and ignores other characters.
    """
    first = [word.said for word in islice(filter(_is_name, words(text)), 4)]
    return any(tuple(first[: len(head)]) == head for head in _HEADS)


def _is_name(word: Word) -> bool:
    return len(word.said) > 1 or word.said == "_" or word.said.isalpha() or not word.said.isascii()
