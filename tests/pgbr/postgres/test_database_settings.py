"""Reading a database's settings and grants from untrusted archives and manifests."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from pgbr.postgres.database_settings import (
    DatabaseSettings,
    changes,
    from_archive,
    from_manifest,
    from_script,
)
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.postgres.dumpfiles.script.settings import parse_setting

DEFAULT = DatabaseSettings.default("ada")


def statements(found: DatabaseSettings) -> list[str]:
    return [change.sql for change in changes(DEFAULT, found, "t")]


def archive(definition: str) -> DatabaseSettings:
    database = Entry(1, "DATABASE", "", "shop", "ada", "pre-data", "", "", (), False)
    entries = (database, replace(database, dump_id=2, kind="DATABASE PROPERTIES", definition=definition))
    found = from_archive(Toc("custom", (1, 15, 0), "none", "shop", "16.4", "16.4", None, entries))
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("ALTER DATABASE shop SET search_path TO '';", """ALTER DATABASE "t" SET "search_path" TO '';"""),
        (
            r"""ALTER ROLE "a""b" IN DATABASE "my shop" SET "app.x" TO  E'\\''; --';""",
            r"""ALTER ROLE "a""b" IN DATABASE "t" SET "app"."x" TO E'\\''; --';""",
        ),
        ("ALTER DATABASE shop CONNECTION LIMIT = 5;", 'ALTER DATABASE "t" CONNECTION LIMIT 5;'),
        (
            "REVOKE CONNECT,TEMPORARY ON DATABASE shop FROM PUBLIC;",
            'REVOKE CONNECT, TEMPORARY ON DATABASE "t" FROM PUBLIC;',
        ),
        (
            'GRANT ALL ON DATABASE shop TO "PUBLIC";',
            'GRANT CONNECT, CREATE, TEMPORARY ON DATABASE "t" TO "PUBLIC";',
        ),
    ],
)
def test_database_settings_and_grants_in_an_archive_are_rebuilt_for_the_target(
    written: str, expected: str
) -> None:
    found = archive(written)
    assert (statements(found), found.complete) == ([expected], True)


@pytest.mark.parametrize("written", ["DROP DATABASE other;", "GRANT boss TO eve;", "ALTER DATABASE;"])
def test_unexpected_sql_in_database_properties_is_dropped_and_marked_incomplete(written: str) -> None:
    found = archive(written)
    assert (statements(found), found.complete) == ([], False)


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        (
            {"settings": {"search_path": '"a,""b", $user'}},
            ["""ALTER DATABASE "t" SET "search_path" TO 'a,"b', '$user';"""],
        ),
        ({"settings": {"a.b": "\0"}}, [r"""ALTER DATABASE "t" SET "a"."b" TO E'\x00';"""]),
        ({"settings": [1], "role_settings": {"eve": 2}, "privileges": "all"}, []),
    ],
)
def test_database_settings_from_a_manifest_are_quoted_and_malformed_ones_ignored(
    section: dict[str, Any], expected: list[str]
) -> None:
    assert statements(from_manifest({"owner": "ada", **section})) == expected


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("'pgoutput', 'Wal2Json'", "'pgoutput', 'Wal2Json'"),
        ("'/my plugins/One'", "'/my plugins/One'"),
        # A pg_dump that does not know the setting writes its stored value.
        ("""'pgoutput, "Wal2Json"'""", "'pgoutput', 'Wal2Json'"),
        ("""'"/my plugins/One"'""", "'/my plugins/One'"),
        ("""'""'""", "''"),
    ],
)
def test_output_plugins_are_a_list_whichever_pg_dump_wrote_them(written, expected):
    found = archive(f"ALTER DATABASE shop SET output_plugin_libraries TO {written};")
    assert statements(found) == [f'ALTER DATABASE "t" SET "output_plugin_libraries" TO {expected};']


def test_output_plugins_in_a_manifest_keep_their_case():
    found = from_manifest({"owner": "ada", "settings": {"output_plugin_libraries": "pgoutput, Wal2Json"}})
    assert found.settings["", "output_plugin_libraries"].values == ("pgoutput", "Wal2Json")


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        (r"""ALTER ROLE "a""b" IN DATABASE d SET "app.x" TO E'\\''s'""", ('a"b', "app.x", ("\\'s",))),
        ("""alter database d set Search_Path=Sales,"B", 'c'""", ("", "search_path", ("sales", "B", "c"))),
        ("ALTER DATABASE d SET session_preload_libraries TO NULL", ("", "session_preload_libraries", ())),
        (r"ALTER DATABASE d SET app.x TO E'a\nb'", None),
        ("ALTER DATABASE d SET jit TO DEFAULT", None),
        ("ALTER ROLE CURRENT_USER IN DATABASE d SET jit TO off", None),
        ("ALTER ROLE a SET jit TO off", None),
    ],
)
def test_setting_in_a_script_is_read_exactly_or_not_at_all(statement: str, expected: object) -> None:
    written = parse_setting(Statement(1, statement.encode()))
    assert list(from_script([written] if written else []).values()) == ([expected] if expected else [])
