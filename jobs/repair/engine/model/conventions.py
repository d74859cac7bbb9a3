"""Column naming conventions of frameworks. A name is only a guess, so callers check the data too."""

from __future__ import annotations

import re
from collections.abc import Collection
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple


class Bookkeeping(Enum):
    """The kind of information that a column records about its row's last change."""

    TIME = auto()
    USER = auto()
    LOCK = auto()  # a version for optimistic locking
    VERSION = auto()  # either that, or real data such as a package's version


class Tree(NamedTuple):
    """The columns of a nested set, in which the `left` and `right` of a node enclose those of its children.

    Each value of the `scope` columns has its own numbering.
    """

    left: str
    right: str
    scope: list[str]


# Names are compared without case and underscores, so updated_at also stands for updatedAt.
BOOKKEEPING = {
    "updated_at": Bookkeeping.TIME,  # Rails, Laravel, Prisma, Sequelize
    "updated_on": Bookkeeping.TIME,  # Rails
    "updated_date": Bookkeeping.TIME,  # Laravel, TypeORM
    "modified": Bookkeeping.TIME,  # Django, with django-model-utils
    "last_modified": Bookkeeping.TIME,  # Django
    "last_modified_date": Bookkeeping.TIME,  # Spring
    "last_updated": Bookkeeping.TIME,  # Entity Framework
    "write_date": Bookkeeping.TIME,  # Odoo, Tryton
    "last_modified_by": Bookkeeping.USER,  # Spring
    "write_uid": Bookkeeping.USER,  # Odoo, Tryton
    "lock_version": Bookkeeping.LOCK,  # Rails
    "optlock": Bookkeeping.LOCK,  # Hibernate
    "row_version": Bookkeeping.LOCK,  # Entity Framework
    "concurrency_stamp": Bookkeeping.LOCK,  # Entity Framework, with ASP.NET Identity
    "version": Bookkeeping.VERSION,  # Hibernate, Spring, Entity Framework, Prisma, Sequelize, TypeORM
}
# Applications combine the same words in other ways, as in updated_unix. password_changed_at is real data.
CHANGED = "(date|time|last|row|sys)*(updated?|modified|modification|changed|edited|write|mtime|lastsaved)"
SPELLINGS = {
    Bookkeeping.TIME: re.compile(f"{CHANGED}(at|on|date|time|timestamp|ts|unix|epoch|ms|utc|gmt)*"),
    Bookkeeping.USER: re.compile(f"({CHANGED}by|user{CHANGED})(id|fk)?"),
}
# A table must have all columns of an entry. The first two are the bounds.
TREES = (
    ("lft", "rgt"),  # Rails with awesome_nested_set, Laravel with nestedset, Doctrine, django-treebeard
    ("lft", "rght"),  # django-mptt
    ("nsleft", "nsright"),  # TypeORM
    ("parent_left", "parent_right"),  # Odoo
    ("left", "right", "parent"),  # Tryton
)
TREE_SCOPES = ("tree_id", "root_id", "root", "tree_root")  # Django, Rails and Doctrine
# The first pattern that a column's name matches makes it the one that people know the row by.
TITLES = ("title|subject|headline", "name", "user_?name|login|email|label|slug", ".*(title|name)")
# The ends of the names of columns with secrets. `secret_values` also recognizes secrets by their form.
SECRETS = (
    "(password|passwd|passphrase|pwd|secret|token)(hash|digest|encrypted|ciphertext|key|value|data)?",  # many
    "^pass|(pass|pw)_hash",  # Drupal, many
    "salt|user_pass|activation_key",  # Devise, WordPress
    "(reset|remember|activation)_digest",  # Rails
    "session_(key|data)",  # Django
    "security_stamp",  # ASP.NET Identity
    "(api|access|private|signing|encryption)_key(hash|digest)?",  # many
    "^t?otp|(recovery|backup)_codes",  # Devise, Laravel Fortify
)
SECRET_COLUMN = re.compile(f"(?:{'|'.join(SECRETS).replace('_', '')})$")
# In such a table, these columns are the secret: Django REST framework, django-otp, Rails' session store.
SECRET_TABLE = re.compile("(token|session|api_?key|otp_?device|secret)s?$")
SECRET_IN_TABLE = ("key", "value", "digest", "hash", "session_id")
# A person's title is a job or a salutation.
SURNAME = re.compile("(last|family|sur)_?name", re.IGNORECASE)
PERSON_TITLES = ("(full_?|display_?)?name", "user_?name|login|email", SURNAME.pattern)
# The tables in which frameworks record the schema migrations that have run.
MIGRATION_TABLES = frozenset({
    "__diesel_schema_migrations", "__drizzle_migrations", "__EFMigrationsHistory", "_prisma_migrations",
    "_sqlx_migrations", "alembic_version", "databasechangelog", "django_migrations",
    "doctrine_migration_versions", "flyway_schema_history", "goose_db_version", "knex_migrations",
    "migrations", "schema_migrations", "schema_version", "SequelizeMeta",
})  # fmt: skip
# A log's name has one of the first words and none of the others, as in django_admin_log, PaperTrail's
# versions and Spatie's activity_log. Events, journals and revisions often are the data itself.
LOG_NAME = re.compile(
    r"audit|activit|history|historical|trail|(?<![a-z])logs?(?![a-z])|objectchange|changelog|^(changes|versions)$"
)
LEDGER_NAME = re.compile(r"ledger|outbox|queue")
AUDIT_ACTIONS = frozenset({
    "add", "added", "change", "changed", "create", "created", "delete", "deleted", "destroy", "edit",
    "edited", "insert", "modified", "modify", "patch", "remove", "removed", "update", "updated",
})  # fmt: skip
DJANGO_TABLE = "django_migrations"  # Django starts the name of each table with that of its application.

COUNT = re.compile(r"num_.+|numchild(ren)?|num[A-Z].*|(.+_)?count|.+Count")


@lru_cache(maxsize=1024)
def bookkeeping_of(name: str) -> Bookkeeping | None:
    """Return what a column's name says that it records, or None if it is not about the last change."""
    for known, meaning in BOOKKEEPING.items():
        if _plain(known) == _plain(name):
            return meaning
    for meaning, pattern in SPELLINGS.items():
        if pattern.fullmatch(_plain(name)):
            return meaning
    return None


@lru_cache(maxsize=1024)
def holds_secret(table: str, column: str) -> bool:
    """Return whether the names of a column and its table say that it has passwords, tokens or keys."""
    if column.lower() in SECRET_IN_TABLE and SECRET_TABLE.search(table.lower()):
        return True
    return bool(SECRET_COLUMN.search(_plain(column)))


def is_log_name(table: str) -> bool:
    """Return whether a table's name says that it records the changes of others."""
    name = re.sub("([a-z])([A-Z])", r"\1_\2", table).lower()
    return bool(LOG_NAME.search(name)) and not LEDGER_NAME.search(name)


def names_writer(name: str) -> bool:
    """Return whether a reference only says who created or changed a row, which nearly every table has."""
    return bookkeeping_of(name) is not None or name.lower().startswith(("creat", "author"))


@lru_cache
def title_columns(names: tuple[str, ...]) -> list[str]:
    """Return those of a table's text columns by which people may know a row, the likeliest first."""
    titles = []
    is_person = any(SURNAME.fullmatch(name) for name in names)
    for pattern in PERSON_TITLES if is_person else TITLES:
        titles += [name for name in names if re.fullmatch(pattern, name, re.IGNORECASE)]
    return list(dict.fromkeys(titles))


def tree_among(names: Collection[str]) -> Tree | None:
    """Return the columns of a nested set, if a table's columns have their names."""
    by_plain = {_plain(name): name for name in names}
    for wanted in TREES:
        found = [by_plain.get(_plain(name), "") for name in wanted]
        if all(found):
            scope = [by_plain[_plain(name)] for name in TREE_SCOPES if _plain(name) in by_plain]
            return Tree(found[0], found[1], scope)
    return None


def words_of(name: str) -> set[str]:
    """Return the words of a name in the singular. Both unit_prices and unitPrice give "unit" and "price"."""
    words = re.sub("([a-z])([A-Z])", r"\1_\2", name).lower().split("_")
    return {word.removesuffix("s") for word in words if word}


def _plain(name: str) -> str:
    return name.lower().replace("_", "")
