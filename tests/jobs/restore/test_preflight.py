from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from jobs.restore.preflight.missing_roles import RoleCheck
from jobs.restore.preflight.run import blocking_findings, collect_findings, sort_by_severity
from jobs.restore.role_sources import SourceRoles
from jobs.runtime.finding import Finding
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.introspect.server_roles import TargetRoles
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.saved_roles import parse_roles
from tests.jobs.restore.helpers import EMPTY, ROLES

CODECS = frozenset({"none", "gzip", "lz4", "zstd"})
TOOLS = [Toolset(major, (major, 5), Path(f"/pg{major}"), None, CODECS) for major in (14, 15, 16, 17)]
CREATE = (
    "CREATE DATABASE shop WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE_PROVIDER = libc LOCALE = 'C';"
)


def entry(number: int, kind: str, name: str, *, section: str = "pre-data", **more: Any) -> Entry:
    values = {"schema": "public", "owner": "ada", "definition": "", "droppable": section != "data"}
    fields: dict[str, Any] = {**values, "copy": "", "depends_on": (), "has_data": section == "data", **more}
    return Entry(dump_id=number, kind=kind, name=name, section=section, **fields)


ENTRIES = (
    entry(1, "DATABASE", "shop", schema="", definition=CREATE),
    entry(2, "TABLE", "orders", definition="CREATE TABLE public.orders (id integer);"),
    entry(3, "TABLE", "events", owner="eve", tablespace="fast"),
    entry(4, "TABLE DATA", "orders", section="data", depends_on=(2,)),
    entry(5, "ACL", "TABLE orders", owner="ada", definition="GRANT SELECT ON TABLE public.orders TO reader;",
          depends_on=(2,), droppable=False),
    entry(6, "POLICY", "orders mine", definition="CREATE POLICY mine ON public.orders TO clerk USING (true);",
          depends_on=(2,), section="post-data"),
)  # fmt: skip
POSTGIS = (
    entry(7, "EXTENSION", "postgis", schema="", owner=""),
    entry(8, "COMMENT", "EXTENSION postgis", schema="", owner="", droppable=False, depends_on=(7,)),
)
ARCHIVE = Toc("custom", (1, 15, 0), "zstd", "shop", "16.4", "16.4", None, ENTRIES)
FULL = replace(EMPTY, empty=False, tables=214, objects=300, size_bytes=3_200_000_000)
ABSENT = replace(EMPTY, exists=False, oid=None, owner="", size_bytes=None, owns=False, empty=False)
GIVEN: dict[str, Any] = {
    "free_bytes": None, "needed_bytes": 0, "source_major": None, "protected": False,
}  # fmt: skip


def found(
    facts: TargetFacts = EMPTY,
    mode: str = "empty",
    flags: dict[str, Any] | None = None,
    toc: Toc | None = ARCHIVE,
    **given: Any,
) -> list[Finding]:
    contents = Contents("custom" if toc else "plain", "none", toc, plain_server_version="16.4")
    tools = given.pop("tools", TOOLS)
    options = RestoreFlags.from_dict(flags or {})
    saved = SourceRoles(parse_roles(b"CREATE ROLE eve;") if given.pop("has_globals", False) else None)
    roles = RoleCheck(toc, False, options, mode, {}, saved, facts, TargetRoles).run()
    others = collect_findings(contents, roles.facts, options, mode, tools, **(GIVEN | given))
    return sort_by_severity([*roles.findings, *others])


def words(finding: Finding) -> str:
    return f"{finding.level}: {finding.title} | {finding.detail} | {finding.remedy}"


def with_entries(*entries: Entry) -> Toc:
    return replace(ARCHIVE, entries=(*ENTRIES, *entries))


def many(count: int) -> Toc:
    return with_entries(*(entry(number, "TABLE", f"t{number}") for number in range(10, 10 + count)))


# Each case has the request, and the level and part of the text of the one expected finding.
CASES: list[tuple[dict[str, Any], str, str]] = [
    # Target and mode
    ({"protected": True}, "stop", 'The database "shop" is protected'),
    ({"facts": replace(EMPTY, in_recovery=True)}, "stop", "read-only standby"),
    ({"facts": replace(EMPTY, read_only=True)}, "stop", "The connection is read-only"),
    ({"facts": replace(EMPTY, database_read_only=True)}, "stop", 'ALTER DATABASE "shop" RESET default_'),
    ({"facts": EMPTY, "mode": "new"}, "stop", '"shop" already exists'),
    ({"facts": ABSENT, "mode": "new"}, "ok", 'The database "shop" will be created'),
    ({"facts": replace(ABSENT, may_create_database=False), "mode": "new"}, "stop",
     'ALTER ROLE "app" CREATEDB;'),
    ({"facts": ABSENT, "mode": "empty"}, "stop", '"shop" does not exist'),
    ({"facts": ABSENT, "mode": "replace"}, "stop", '"shop" does not exist'),
    ({"facts": ABSENT, "mode": "existing", "flags": {"clean": True}}, "stop", '"shop" does not exist'),
    ({}, "ok", 'The database "shop" is empty'),
    ({"facts": FULL}, "stop", 'The database "shop" is not empty: 214 tables, 3.20 GB'),
    ({"facts": replace(FULL, tables=0)}, "stop", "is not empty: no tables but 300 other objects, 3.20 GB"),
    ({"facts": replace(EMPTY, may_create=False)}, "stop", 'GRANT CREATE ON DATABASE "shop" TO "app";'),
    ({"facts": replace(EMPTY, name='a"b', may_create=False)}, "stop", 'DATABASE "a""b" TO "app";'),
    ({"flags": {"jobs": 4}}, "ok", "swapped with a temporary database"),
    ({"flags": {"jobs": 4}, "facts": replace(EMPTY, owns=False)}, "stop", "cannot rename it"),
    ({"facts": FULL, "mode": "replace"}, "ok",
     'The database "shop" contains 214 tables, 3.20 GB. It will be kept for Undo for 7 days, '
     'as shop_before_…'),
    ({"facts": FULL, "mode": "replace", "flags": {"keep_days": 0}}, "ok", "until you drop it"),
    ({"facts": replace(FULL, owns=False, owner="boss"), "mode": "replace"}, "stop",
     'ALTER DATABASE "shop" OWNER TO "app";'),
    ({"facts": replace(FULL, prepared=2), "mode": "replace"}, "stop", "has 2 prepared transactions"),
    ({"facts": replace(FULL, sessions=1), "mode": "replace"}, "ok", '1 session in "shop" will be terminated'),
    ({"facts": replace(FULL, sessions=3, may_end_sessions=False), "mode": "replace"}, "warn",
     'GRANT pg_signal_backend TO "app";'),
    ({"facts": FULL, "mode": "existing", "flags": {"clean": True}}, "warn",
     "214 tables, 3.20 GB, and each object that is also in the dump will be permanently dropped"),
    ({"facts": FULL, "mode": "existing", "flags": {"data_only": True}}, "warn", "rows will be added"),
    ({"facts": FULL, "mode": "existing", "flags": {"data_only": True, "single_transaction": False}}, "warn",
     "a failure leaves it partially restored"),
    ({"facts": EMPTY, "mode": "existing", "flags": {"data_only": True}}, "stop", "no tables to load into"),
    ({"facts": EMPTY, "mode": "existing", "flags": {"clean": True}}, "ok", 'The database "shop" is empty'),
    ({"facts": FULL, "mode": "existing", "toc": None}, "warn", "the script may change or drop"),
    ({"flags": {"role": "nobody"}}, "stop", 'The server has no role "nobody"'),
    ({"flags": {"role": "eve"}, "facts": replace(EMPTY, assumable=frozenset({"app"}))}, "stop",
     'GRANT "eve" TO "app";'),
    ({"flags": {"data_only": True, "disable_triggers": True}, "mode": "existing", "facts": FULL}, "stop",
     "`--disable-triggers` requires a PostgreSQL superuser"),
    # Options
    ({"flags": {"create": True}}, "stop", "`--create` does not apply"),
    ({"flags": {"clean": True}, "toc": None, "mode": "existing", "facts": FULL}, "stop", "plain SQL dump"),
    ({"mode": "nowhere"}, "stop", "`--mode` must be one of"),
    # Versions and client
    ({}, "ok", "From PostgreSQL 16 into PostgreSQL 16"),
    ({"facts": replace(EMPTY, version_num=150001)}, "stop",
     "The dump is from PostgreSQL 16, but the target runs the older PostgreSQL 15"),
    ({"facts": replace(EMPTY, version_num=150001), "flags": {"accept_errors": True}}, "warn",
     "The dump is from PostgreSQL 16, but the target runs the older PostgreSQL 15"),
    ({"toc": replace(ARCHIVE, server_version=""), "source_major": 17}, "stop", "dump is from PostgreSQL 17"),
    ({}, "ok", "zstd, written by pg_dump 16.4 from PostgreSQL 16.4: restored with pg_restore 16.5"),
    ({"toc": replace(ARCHIVE, version=(1, 16, 0))}, "ok", "transaction_timeout setting"),
    ({"toc": None}, "ok", "Plain SQL from PostgreSQL 16.4: pgbr runs the statements"),
    ({"tools": TOOLS[:2]}, "stop", "pgtools install 17"),  # conda-forge's 16 cannot read zstd
    ({"flags": {"no_policies": True}}, "stop", "`--no-policies` needs pg_restore 18"),
    # What the dump needs
    ({"facts": replace(EMPTY, roles=ROLES - {"eve", "clerk"})}, "stop",
     "The server is missing 2 roles: clerk and eve"),
    ({"facts": replace(EMPTY, roles=ROLES - {"eve"}), "has_globals": True}, "stop",
     "--missing-roles create"),
    ({"facts": replace(EMPTY, roles=ROLES - {"eve"}), "flags": {"accept_errors": True}}, "warn",
     "The server is missing 1 role: eve"),
    ({"facts": replace(EMPTY, roles=ROLES - {"eve"}), "flags": {"missing_roles": "create"}}, "stop",
     "no saved role definitions"),
    ({"facts": replace(EMPTY, roles=ROLES - {"eve"}), "flags": {"missing_roles": "create"},
      "has_globals": True}, "stop", 'ALTER ROLE "app" CREATEROLE;'),
    ({"facts": replace(EMPTY, roles=ROLES - {"eve"}, may_create_roles=True), "has_globals": True,
      "flags": {"missing_roles": "create"}}, "ok", "1 role: eve. Missing roles will be created"),
    ({"facts": replace(EMPTY, roles=ROLES - {"clerk"}), "flags": {"missing_roles": "skip"}}, "stop",
     "named in policies must exist"),
    ({"facts": replace(EMPTY, assumable=frozenset({"app", "ada"}))}, "stop",
     "cannot assign objects to 1 role: eve"),
    ({"toc": with_entries(*POSTGIS)}, "stop", "The server is missing 1 extension: postgis"),
    ({"toc": with_entries(*POSTGIS), "flags": {"accept_errors": True}}, "warn", "missing 1 extension"),
    ({"toc": with_entries(*POSTGIS), "facts": replace(EMPTY, extensions=frozenset({"postgis"}),
      superuser_extensions=frozenset({"postgis"}))}, "warn", "superuser can install 1 extension: postgis"),
    ({"toc": with_entries(*POSTGIS), "facts": replace(EMPTY, installed=frozenset({"postgis"}),
      foreign_extensions=frozenset({"postgis"}))}, "stop", "--no-extension-comments"),
    ({"toc": with_entries(entry(9, "INDEX", "i", depends_on=(2,)), entry(10, "VIEW", "v", depends_on=(3,))),
      "flags": {"tables": ["v"]}, "mode": "existing", "facts": FULL}, "warn",
     'they exist in the database "shop"'),
    ({"facts": replace(EMPTY, tablespaces=frozenset({"pg_default"}))}, "stop",
     "The server is missing 1 tablespace: fast"),
    ({"facts": replace(EMPTY, encoding="LATIN1")}, "warn", 'UTF8, but the database "shop" uses LATIN1'),
    ({"toc": many(4000)}, "stop", "A single transaction needs about 15,0"),
    ({"toc": many(2500)}, "warn", "may succeed on an idle server"),
    ({"flags": {"tables": ["nosuch"]}, "mode": "existing", "facts": FULL}, "stop",
     "Nothing in the dump matches nosuch"),
    ({"flags": {"tables": ["Items"]}, "mode": "existing", "facts": FULL}, "stop", """type '"Orders"'"""),
    # Space
    ({"free_bytes": 1_000_000, "needed_bytes": 2_500_000_000}, "stop", "needs 2.50 GB, and 1.00 MB is free"),
    ({"free_bytes": 3_000_000_000, "needed_bytes": 1000}, "ok", "the worker: the dump needs 1.00 kB"),
    ({"flags": {"accept_errors": True}}, "warn", "continues after errors"),
]  # fmt: skip
# Requests that must produce no warning or blocker.
QUIET: list[dict[str, Any]] = [
    {},
    {"facts": ABSENT, "mode": "new"},
    {"facts": FULL, "mode": "replace"},
    {"facts": replace(FULL, database_read_only=True), "mode": "replace"},
    {"facts": replace(EMPTY, version_num=180000), "tools": [replace(TOOLS[0], major=18, version=(18, 0))]},
    {"facts": replace(EMPTY, roles=ROLES - {"eve", "ada"}, assumable=frozenset()),
     "flags": {"no_owner": True}},
    {"facts": replace(EMPTY, roles=ROLES - {"reader"}), "flags": {"no_privileges": True}},
    {"facts": replace(EMPTY, roles=ROLES - {"eve", "ada", "reader"}), "flags": {"missing_roles": "skip"}},
    {"facts": replace(EMPTY, tablespaces=frozenset()), "flags": {"no_tablespaces": True}},
    {"facts": replace(EMPTY, installed=frozenset({"postgis"})), "toc": with_entries(*POSTGIS)},
    {"toc": many(4000), "flags": {"single_transaction": False}},
    {"toc": many(4000), "facts": ABSENT, "mode": "new"},
    {"toc": None, "tools": []},
    {"facts": replace(EMPTY, may_create=False), "flags": {"role": "ada"}},
]  # fmt: skip


@pytest.mark.parametrize(("asked", "level", "expected"), CASES)
def test_preflight_reports_each_condition_with_the_expected_severity_and_text(
    asked: dict[str, Any], level: str, expected: str
) -> None:
    seen = [words(finding) for finding in found(**asked)]
    matching = [text for text in seen if expected in text]
    assert [text.partition(":")[0] for text in matching] == [level], "\n".join(seen)


@pytest.mark.parametrize("asked", QUIET)
def test_preflight_gives_no_warning_or_blocker_for_a_valid_restore(asked: dict[str, Any]) -> None:
    assert [words(finding) for finding in found(**asked) if finding.level != "ok"] == []


def test_preflight_requires_only_the_roles_of_objects_being_restored() -> None:
    nobody = replace(FULL, roles=frozenset(), assumable=frozenset())
    assert blocking_findings(found(nobody, "existing", {"data_only": True})) == []
    without_eve = replace(FULL, roles=ROLES - {"eve"})
    assert blocking_findings(found(without_eve, "existing", {"tables": ["orders"]})) == []


def test_preflight_blockers_are_listed_first_and_each_has_advice() -> None:
    facts = replace(FULL, roles=frozenset(), tablespaces=frozenset(), in_recovery=True)
    seen = found(facts, "empty", flags={"create": True})
    levels = [finding.level for finding in seen]
    assert levels == sorted(levels, key=("stop", "warn", "ok").index)
    assert len(blocking_findings(seen)) == levels.count("stop") >= 5
    assert all(finding.remedy or "Omit" in finding.title for finding in blocking_findings(seen))


def test_preflight_names_ten_missing_roles_and_counts_the_rest() -> None:
    toc = with_entries(*(entry(n, "TABLE", f"t{n}", owner=f"role{n}") for n in range(10, 30)))
    title = next(one.title for one in found(toc=toc) if "roles" in one.title)
    assert title.startswith("The server is missing 20 roles: role10, role11, ")
    assert title.endswith("role19 and 10 more")
