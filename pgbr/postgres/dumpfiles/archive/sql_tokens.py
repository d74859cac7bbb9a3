"""A tokenizer for reading names and values from pg_dump's statements without executing them."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

from pgbr.postgres.dumpfiles.archive import cancellation

# Characters of a statement to tokenize. Names come at the start, and the tokens must fit in memory.
MAX_STATEMENT_CHARS = 1 << 18
CANCEL_CHECK_TOKENS = 1 << 12
# The quantifiers are possessive, so an unclosed quote costs only one scan of the remaining text.
TOKEN = re.compile(
    r"""\s++ | --[^\n]*+ | "([^"]*+(?:""[^"]*+)*+)" | '([^']*+(?:''[^']*+)*+)'
    | ([^\W\d][\w$]*+) | ([0-9]++) | (.)""",
    re.VERBOSE | re.DOTALL,
)


class Token(NamedTuple):
    """An SQL token.

    `kind` is "word" (unquoted), "name" (double-quoted), "text" (single-quoted), "number" or "sign".
    """

    kind: str
    value: str

    @property
    def keyword(self) -> str:
        """Return the value in upper case if the token is an unquoted word, otherwise ""."""
        return self.value.upper() if self.kind == "word" else ""


SEMICOLON = Token("sign", ";")


def leading_tokens(statement: str) -> Iterator[Token]:
    """Yield the tokens in the first `MAX_STATEMENT_CHARS` characters of an SQL statement.

    Cancellation is checked along the way.
    """
    return tokenize(statement, MAX_STATEMENT_CHARS)


def tokenize(statement: str, max_chars: int = sys.maxsize) -> Iterator[Token]:
    """Yield the tokens in the first `max_chars` characters of SQL, without white space and comments."""
    for count, match in enumerate(TOKEN.finditer(statement, 0, max_chars)):
        if count % CANCEL_CHECK_TOKENS == 0:
            cancellation.check_cancelled()
        name, text, word, number, sign = match.groups()
        if name is not None:
            yield Token("name", name.replace('""', '"'))
        elif text is not None:
            yield Token("text", text.replace("''", "'"))
        elif word is not None:
            yield Token("word", word)
        elif number is not None:
            yield Token("number", number)
        elif sign is not None:
            yield Token("sign", sign)


def split_statements(tokens: Iterable[Token], *, keep_unterminated: bool) -> Iterator[list[Token]]:
    """Split tokens at semicolons. Those after the last one are yielded only if `keep_unterminated` is set."""
    statement: list[Token] = []
    for token in tokens:
        if token == SEMICOLON:
            yield statement
            statement = []
        else:
            statement.append(token)
    if keep_unterminated:
        yield statement


def extension_schema(creation: str) -> str:
    """Return the schema that a CREATE EXTENSION statement names, or "" if it names none."""
    pairs = pairwise(leading_tokens(creation))
    return next((name.value for word, name in pairs if word.keyword == "SCHEMA"), "")
