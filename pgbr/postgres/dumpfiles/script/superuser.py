"""Recognize statements that PostgreSQL reserves for superusers, and skip them in a script when refused.

Managed services let their administrative role run some of them, so only the server can tell which ones fail.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from itertools import islice

import psycopg

from pgbr.postgres.dumpfiles.script.lexer import iter_words

REFUSED = frozenset({"42501"})  # insufficient_privilege
# An extension is also refused if its files are missing (0A000, or 58P01 before version 15), if the provider
# does not allow it (0A000), if it needs a refused one (42704), or if it needs a preloaded library or a
# certain database (55000, P0001, XX000).
EXTENSION_REFUSED = REFUSED | {"0A000", "58P01", "42704", "55000", "P0001", "XX000"}
# undefined_table, undefined_object, undefined_function, invalid_schema_name
UNDEFINED = frozenset({"42P01", "42704", "42883", "3F000"})
# Lost connections, exhausted resources, cancellations and the like (SQLSTATE classes) say nothing about what
# the server allows.
INCONCLUSIVE = ("08", "40", "53", "57")
# duplicate_schema, duplicate_function, duplicate_object, duplicate_table
DUPLICATE = frozenset({"42P06", "42723", "42710", "42P07"})
MAX_WORDS = 2_000
MAX_LABEL_CHARS = 200

# For each pattern, a statement that needs the same privilege and no object of the dump. The server checks
# the privilege first, so the probe may fail for any other reason. It is always rolled back.
_FUNCTION = r"CREATE (?:OR REPLACE )?(?:FUNCTION|PROCEDURE) "
_PROBES = {
    r"CREATE EVENT TRIGGER ": "CREATE EVENT TRIGGER pgbr_probe ON sql_drop EXECUTE FUNCTION pgbr_probe()",
    r"CREATE PUBLICATION .*\bALL (?:TABLES|SEQUENCES)\b": "CREATE PUBLICATION pgbr_probe FOR ALL TABLES",
    r"(?:CREATE|ALTER) PUBLICATION .*\bTABLES IN SCHEMA ": (
        "CREATE PUBLICATION pgbr_probe FOR TABLES IN SCHEMA pg_catalog"
    ),
    r"CREATE SUBSCRIPTION ": (
        "CREATE SUBSCRIPTION pgbr_probe CONNECTION '' PUBLICATION pgbr_probe WITH (connect = false)"
    ),
    r"CREATE FOREIGN DATA WRAPPER ": "CREATE FOREIGN DATA WRAPPER pgbr_probe",
    r"CREATE ACCESS METHOD ": "CREATE ACCESS METHOD pgbr_probe TYPE INDEX HANDLER pgbr_probe",
    r"CREATE (?:OR REPLACE )?(?:TRUSTED )?(?:PROCEDURAL )?LANGUAGE \S+ HANDLER ": (
        "CREATE LANGUAGE pgbr_probe HANDLER pgbr_probe"
    ),
    r"CREATE (?:OR REPLACE )?TRANSFORM ": (
        "CREATE TRANSFORM FOR point LANGUAGE sql (TO SQL WITH FUNCTION pgbr_probe(internal))"
    ),
    r"CREATE OPERATOR (?:CLASS|FAMILY) ": "CREATE OPERATOR FAMILY pg_temp.pgbr_probe USING btree",
    r"CREATE TEXT SEARCH (?:PARSER|TEMPLATE) ": (
        "CREATE TEXT SEARCH TEMPLATE pg_temp.pgbr_probe (LEXIZE = pgbr_probe)"
    ),
    r"CREATE TYPE \S+(?: \. \S+)?(?: ;)?$": "CREATE TYPE pg_temp.pgbr_probe",  # a shell or base type
    r"CREATE CAST WITHOUT FUNCTION\b": "CREATE CAST (point AS money) WITH INOUT",
    _FUNCTION + r".*(?<! NOT) LEAKPROOF\b": "CREATE FUNCTION pg_temp.pgbr_probe() LANGUAGE sql LEAKPROOF",
}
CAST_PROBE = _PROBES[r"CREATE CAST WITHOUT FUNCTION\b"]
_UNTRUSTED_FUNCTION = re.compile(_FUNCTION + r'.* LANGUAGE "?(C|INTERNAL|PL[A-Z0-9]+U)\b')
_RELEVANT = re.compile(
    rb"ALTER\s+PUBLICATION\s|CREATE\s+(?!(?:TABLE|INDEX|UNIQUE|SEQUENCE|VIEW|TRIGGER)\s)", re.IGNORECASE
)

# Kinds of objects that hold no rows and do not decide which rows a table accepts or shows.
_SKIPPABLE = (
    r"(?:MATERIALIZED |RECURSIVE )?VIEW|FUNCTION|PROCEDURE|AGGREGATE|OPERATOR(?: CLASS| FAMILY)?|CAST|TYPE"
    r"|DOMAIN|INDEX|STATISTICS|SERVER|USER MAPPING|FOREIGN TABLE|FOREIGN DATA WRAPPER|EVENT TRIGGER"
    r"|PUBLICATION|SUBSCRIPTION|ACCESS METHOD|(?:TRUSTED )?(?:PROCEDURAL )?LANGUAGE|TRANSFORM|CONVERSION"
    r"|TEXT SEARCH \w+|EXTENSION"
)
SKIPPABLE_KIND = re.compile(rf"{_SKIPPABLE}|SHELL TYPE|PUBLICATION TABLES IN SCHEMA")
_CREATES = re.compile(rf"(?:CREATE (?:OR REPLACE )?|ALTER )({_SKIPPABLE}|DATABASE) (?:IF NOT EXISTS )?")
_DEPENDENT = re.compile(rf"CREATE (?:OR REPLACE )?(?:{_SKIPPABLE}) (?!.*\bPARTITION OF )")
# Statements that complete an object, and are not worth reporting if it was skipped.
_ATTACHED = re.compile(
    rf"COMMENT ON |SECURITY LABEL |GRANT .* ON |REVOKE .* ON |REFRESH MATERIALIZED VIEW "
    rf"|ALTER (?!(?:DOMAIN|TYPE) .* ADD )(?:{_SKIPPABLE}) |ALTER TABLE .* OWNER TO "
)
# Statements that need a superuser depending on their arguments. Only the owner may drop an extension.
_MAY_BE_REFUSED = re.compile(r"CREATE CAST |ALTER DATABASE \S+ SET ")
# Kinds of objects that count as a provider's own if the role cannot drop them, by their name in an archive.
FOREIGN_KINDS = {
    kind: kind
    for kind in (
        "SCHEMA", "VIEW", "FUNCTION", "TYPE", "COLLATION", "OPERATOR", "TEXT SEARCH CONFIGURATION",
        "TEXT SEARCH DICTIONARY", "EVENT TRIGGER", "FOREIGN DATA WRAPPER", "SERVER", "PUBLICATION",
    )
} | {"PROCEDURE": "FUNCTION", "AGGREGATE": "FUNCTION", "DOMAIN": "TYPE"}  # fmt: skip
_NAMES_OBJECT = re.compile(
    rf"(?:CREATE(?: OR REPLACE)?|ALTER|DROP|COMMENT ON) ({'|'.join(FOREIGN_KINDS)}) "
    r'(?:IF (?:NOT )?EXISTS )?((?:"[^"]*"|[^\s(;"])+)'
)
# pg_dump --clean writes the first when `--schema` selects public. See `conflicting_public_entry`.
DROPS_PUBLIC = re.compile(rb'DROP SCHEMA (?:IF EXISTS )?(?:public|"public");?')
_COMMENTS_PUBLIC = re.compile(rb'COMMENT ON SCHEMA (?:public|"public") ')
_NAME = re.compile(r'\(.*?\)(?= WITH)|FOR \S+ (?:SERVER|LANGUAGE) \S+|(?:"(?:[^"]|"")*"|[^\s(;"])+')


@dataclass(frozen=True)
class SuperuserObject:
    """An object whose creation normally needs a superuser.

    `label` is its kind and name. `probe` is a statement that fails with one of `REFUSED` if the current role
    cannot create such objects.
    """

    label: str
    probe: str


def superuser_object(statement: bytes) -> SuperuserObject | None:
    """Return the object that a statement creates, if that normally needs a superuser and is no extension."""
    if not _RELEVANT.match(statement):
        return None
    shape = _shape(statement).partition(" BEGIN ATOMIC ")[0]  # A body may name a table called language.
    if language := _UNTRUSTED_FUNCTION.match(shape):
        return SuperuserObject(_label(statement), f"DO LANGUAGE {language[1].lower()} ''")
    probe = next((probe for pattern, probe in _PROBES.items() if re.match(pattern, shape)), None)
    return SuperuserObject(_label(statement), probe) if probe else None


def _shape(statement: bytes) -> str:
    """Return a statement's words outside of parentheses, without the names in quotes except a language."""
    keys, depth = [""], 0
    for word in islice(iter_words(statement), MAX_WORDS):
        if word.key == "(":
            depth += 1
        if not depth and word.key in ('"', "'") and keys[-1] == "LANGUAGE":
            keys.append('"' + statement[word.start + 1 : word.end - 1].decode("ascii", "replace").upper())
        elif not depth:
            keys.append(word.key)
        if word.key == ")":
            depth -= 1
    return " ".join(keys[1:])


def _label(statement: bytes) -> str:
    """Return the kind and name of the object in a CREATE or ALTER statement, such as "view public.slow"."""
    head = " ".join(statement[: 4 * MAX_LABEL_CHARS].decode("utf-8", "replace").split())
    found = re.match(_CREATES.pattern, head, re.IGNORECASE)
    if found is None:
        return head.partition("'")[0][:MAX_LABEL_CHARS]
    kind, rest = found[1].lower(), head[found.end() :]
    if kind == "database":
        kind, rest = "database setting", re.split(" SET ", rest, maxsplit=1, flags=re.IGNORECASE)[-1]
    name = _NAME.match(rest)
    if kind == "publication" and head.upper().startswith("ALTER"):
        kind = "the schemas of publication"
    return f"{kind} {name[0] if name else ''}".strip()[:MAX_LABEL_CHARS]


class ScriptSkips:
    """The objects that one script skips: those that the server refuses, and those that need them.

    A script does not declare dependencies. Once something is refused, a view, function or the like that
    names a missing object is therefore taken to depend on it. Statements that create, constrain or fill a
    table are never skipped. `refused`, `dependents` and `kept` hold labels in the script's order.

    `foreign` is the target's `TargetFacts.foreign_objects`. Those that the script fails to change are `kept`.
    """

    def __init__(self, foreign: Collection[str] = ()) -> None:
        self._foreign = {label.partition("(")[0] for label in foreign}
        self.kept: dict[str, None] = {}
        self.refused: dict[str, None] = {}
        self.dependents: dict[str, None] = {}

    def tolerated_errors(self, statement: bytes) -> frozenset[str]:
        """Return the SQLSTATE codes with which a statement is skipped instead of failing the script."""
        if statement[:4].upper() in (b"COPY", b"INSE"):
            return frozenset()
        if self._foreign_label(statement) or _COMMENTS_PUBLIC.match(statement):
            return REFUSED | DUPLICATE
        shape = _shape(statement)
        if shape.startswith("CREATE EXTENSION "):
            return EXTENSION_REFUSED
        follows = self.refused and (_DEPENDENT.match(shape) or _ATTACHED.match(shape))
        reserved = _MAY_BE_REFUSED.match(shape) or shape.startswith("DROP EXTENSION ")
        return (UNDEFINED if follows else frozenset()) | (
            REFUSED if reserved or superuser_object(statement) else frozenset()
        )

    def record(self, statement: bytes, error: psycopg.Error) -> None:
        """Record a failed statement, if it creates an object and failed with a tolerated error.

        Raise the error again if it is about a missing role, which no skipped object explains.
        """
        if label := self._foreign_label(statement):
            self.kept[label] = None
        shape = _shape(statement)
        if label or _COMMENTS_PUBLIC.match(statement):
            return
        if shape.startswith("DROP ") or error.sqlstate not in self.tolerated_errors(statement):
            return
        if is_missing_role(error):
            raise error
        if error.sqlstate not in UNDEFINED or shape.startswith("CREATE EXTENSION "):
            self.refused[_label(statement)] = None
        elif _DEPENDENT.match(shape) and (label := _label(statement)) not in self.refused:
            self.dependents[label] = None

    def _foreign_label(self, statement: bytes) -> str:
        """Return the label of the target's foreign object that a statement is about, or ""."""
        head = statement[: 2 * MAX_LABEL_CHARS].decode("utf-8", "replace") if self._foreign else ""
        if not (found := _NAMES_OBJECT.match(head)):
            return ""
        label = f"{FOREIGN_KINDS[found[1]].lower()} {found[2]}".replace('"', "")
        return label if label in self._foreign else ""

    def record_omitted(self, statement: bytes) -> None:
        """Record a statement that another option omits, if it creates a subscription."""
        if _shape(statement).startswith("CREATE SUBSCRIPTION "):
            self.refused[_label(statement)] = None

    def may_explain(self, error: Exception) -> bool:
        """Return whether the error that ended the script may be due to a skipped object."""
        cause = error.__cause__
        if not self.refused or not isinstance(cause, psycopg.Error):
            return False
        return cause.sqlstate in UNDEFINED and not is_missing_role(cause)


def is_missing_role(error: psycopg.Error) -> bool:
    """Tell a role from a type or server, which have the same SQLSTATE, in any language of messages."""
    return error.diag.source_function in ("get_role_oid", "get_rolespec_tuple")
