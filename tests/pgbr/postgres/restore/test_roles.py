from __future__ import annotations

import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest
from psycopg import sql

from jobs.target.role_creation import create_roles
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.dump.flags import globals_argv
from pgbr.postgres.introspect.server_roles import inspect_roles
from pgbr.postgres.introspect.target import inspect_target
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.named_roles import script_roles
from pgbr.postgres.restore.role_plan import RolePlan, plan_roles
from pgbr.postgres.restore.saved_roles import logins_with_rights, parse_roles
from tests.pgbr.postgres.conftest import MakePlace, Place

ATTRIBUTES = """
    SELECT a.rolsuper, a.rolcreaterole, a.rolcreatedb, a.rolreplication, a.rolbypassrls, a.rolcanlogin,
        a.rolinherit, a.rolconnlimit, a.rolvaliduntil::text, a.rolpassword, r.rolconfig
    FROM pg_authid a JOIN pg_roles r ON r.oid = a.oid WHERE a.rolname = %s
"""
MEMBERS = """
    SELECT m.admin_option FROM pg_auth_members m
    WHERE m.roleid = to_regrole(%s) AND m.member = to_regrole(%s)
"""


@dataclass
class Saved:
    """A server whose globals were dumped before the roles were dropped."""

    place: Place
    owner: str
    group: str
    boss: str
    globals_sql: bytes
    before: tuple[Any, ...]

    @property
    def all(self) -> set[str]:
        return {self.owner, self.group, self.boss}


@pytest.fixture(scope="module", params=[14, 18])
def globals_of(request: pytest.FixtureRequest, make_place: MakePlace) -> Saved:
    place = make_place(request.param, "")
    mark = uuid.uuid4().hex[:6]
    owner, group, boss = f'{mark} "the; owner', f"{mark} grüppe", f"{mark}_boss"
    made = [
        """CREATE ROLE {owner} LOGIN NOINHERIT PASSWORD 'it''s "secret"; \\x' CREATEDB CONNECTION LIMIT 7
            VALID UNTIL '2031-02-03 04:05:06+00'""",
        "CREATE ROLE {group}",
        "CREATE ROLE {boss} SUPERUSER BYPASSRLS",
        "GRANT {group} TO {owner} WITH ADMIN OPTION",
        "GRANT pg_read_server_files TO {group}",
        'ALTER ROLE {owner} SET search_path TO "a \'b", public',
        "ALTER ROLE {owner} SET application_name TO 'it''s; DROP \\ x'",
    ]
    names = {"owner": sql.Identifier(owner), "group": sql.Identifier(group), "boss": sql.Identifier(boss)}
    for statement in made:
        place.server.execute(sql.SQL(statement).format(**names))
    root = Conninfo.parse(place.server.superuser_url())
    dump, _ = place.run(globals_argv(place.toolset, "postgres", role_passwords=True), root)
    before = attributes(place, owner)
    drop(place, {owner, group, boss})
    return Saved(place, owner, group, boss, dump, before)


@pytest.fixture
def saved(globals_of: Saved) -> Iterator[Saved]:
    yield globals_of
    drop(globals_of.place, globals_of.all)


def drop(place: Place, roles: set[str]) -> None:
    for role in roles:
        place.server.execute(sql.SQL("DROP ROLE IF EXISTS {}").format(sql.Identifier(role)))


def attributes(place: Place, role: str) -> tuple[Any, ...]:
    with psycopg.connect(place.server.superuser_url()) as conn:
        return conn.execute(ATTRIBUTES, [role]).fetchone() or ()


def members(place: Place, group: str, member: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(place.server.superuser_url()) as conn:
        quoted = [sql.Identifier(name).as_string(conn) for name in (group, member)]
        return conn.execute(MEMBERS, quoted).fetchall()


def restore_roles(saved: Saved, url: str, names: set[str]) -> RolePlan:
    with psycopg.connect(url, autocommit=True) as conn:
        facts, target = inspect_target(conn, None, "none"), inspect_roles(conn, creating=True)
        plan = plan_roles(parse_roles(saved.globals_sql), names, names, facts, target)
        assert len(create_roles(conn, plan)) == 1
    return plan


def test_superuser_restores_roles_exactly_except_superuser_and_server_file_access(saved: Saved) -> None:
    plan = restore_roles(saved, saved.place.server.superuser_url(), saved.all)
    assert attributes(saved.place, saved.owner) == saved.before
    assert members(saved.place, saved.group, saved.owner) == [(True,)]
    assert members(saved.place, "pg_read_server_files", saved.group) == []
    boss = attributes(saved.place, saved.boss)
    assert (boss[0], boss[4]) == (False, True)
    assert len(plan.forbidden) == 2
    assert "SCRAM" not in repr(plan)


def test_restoring_roles_with_createrole_grants_no_attribute_the_restorer_lacks(saved: Saved) -> None:
    maker = f"maker_{uuid.uuid4().hex[:6]}"
    server = saved.place.server
    create = sql.SQL("CREATE ROLE {} LOGIN CREATEROLE PASSWORD 'x'")
    server.execute(create.format(sql.Identifier(maker)))
    try:
        plan = restore_roles(saved, server.url("postgres", maker, "x"), saved.all)
        with psycopg.connect(server.url("postgres", maker, "x"), autocommit=True) as conn:
            conn.execute(sql.SQL("SET ROLE {}").format(sql.Identifier(saved.owner)))
        owner = attributes(saved.place, saved.owner)
        assert owner[:5] == (False,) * 5
        assert owner[5:] == saved.before[5:]
        with psycopg.connect(server.superuser_url(), autocommit=True) as conn:
            conn.execute(";".join(plan.refused).encode())
        assert attributes(saved.place, saved.owner) == saved.before
    finally:
        drop(saved.place, saved.all)
        drop(saved.place, {maker})


def test_globals_parser_ignores_statements_other_than_role_definitions() -> None:
    script = b"""\\restrict x
        SET client_encoding = 'LATIN1';
        CREATE ROLE "\xe9ve"; DROP DATABASE shop; ; COMMIT;
        ALTER ROLE "\xe9ve" WITH LOGIN; DROP TABLE t;
        ALTER ROLE "\xe9ve" IN DATABASE shop SET work_mem TO '1GB';
        COMMENT ON ROLE "\xe9ve" IS 'x; CREATE ROLE zoe;';
        GRANT SELECT ON TABLE t TO "\xe9ve";
        CREATE TABLESPACE fast LOCATION '/x';"""
    saved = parse_roles(script)
    [role] = saved.roles.values()
    assert (role.create_statement(), role.settings, saved.memberships) == ('CREATE ROLE "éve" LOGIN', {}, {})


def test_backslash_in_a_role_setting_value_cannot_inject_sql() -> None:
    saved = parse_roles(rb"CREATE ROLE a; ALTER ROLE a SET x TO E'\' , '; DROP ROLE b';")
    assert saved.roles["a"].settings == {"x": r"ALTER ROLE a SET x TO E'\\' , '; DROP ROLE b'"}


@pytest.mark.parametrize(
    ("granted", "options"),
    [
        ("GRANT a TO b GRANTED BY postgres", ""),
        ("GRANT a TO b WITH ADMIN OPTION, INHERIT TRUE GRANTED BY c", " WITH ADMIN OPTION, INHERIT TRUE"),
        ("GRANT a TO b WITH INHERIT FALSE, SET FALSE", " WITH INHERIT FALSE, SET FALSE"),
        (
            "GRANT a TO b WITH INHERIT TRUE; GRANT a TO b WITH ADMIN OPTION, INHERIT FALSE, SET FALSE",
            " WITH ADMIN OPTION, INHERIT TRUE",
        ),
    ],
)
def test_restored_role_memberships_keep_their_admin_inherit_and_set_options(
    granted: str, options: str
) -> None:
    membership = parse_roles(f"{granted};".encode()).memberships["a", "b"]
    assert membership.statement(with_options=True) == f'GRANT "a" TO "b"{options}'


def test_login_roles_count_as_privileged_through_membership_but_not_admin_option_alone() -> None:
    script = b"""
        CREATE ROLE rw; CREATE ROLE team; CREATE ROLE web LOGIN; CREATE ROLE bi LOGIN;
        CREATE ROLE creator LOGIN; CREATE ROLE root LOGIN SUPERUSER;
        GRANT rw TO team; GRANT team TO web; GRANT pg_write_all_data TO bi;
        GRANT rw TO creator WITH ADMIN OPTION, INHERIT FALSE, SET FALSE;"""
    assert logins_with_rights(script, ["rw"]) == ["bi", "web"]


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ({}, {"The; öwner", "reader", "maker", "clerk", "mapped", "boss"}),
        ({"no_owner": True}, {"reader", "maker", "clerk", "mapped"}),
        ({"missing_roles": "skip", "no_policies": True}, {"mapped"}),
    ],
)
def test_roles_required_by_a_sql_script_come_only_from_statements_that_will_run(
    flags: dict[str, Any], expected: set[str]
) -> None:
    script = """SET client_encoding = 'LATIN1';
        ALTER TABLE public.t OWNER TO "The; öwner";
        CREATE FUNCTION f() RETURNS void LANGUAGE sql AS $$ SELECT 1; GRANT ALL ON t TO in_a_body; $$;
        COPY public.t (n) FROM stdin;\nGRANT ALL ON t TO in_a_row;\n\\.
        CREATE POLICY p ON public.t TO clerk USING (true);
        CREATE USER MAPPING FOR mapped SERVER s;
        GRANT SELECT ON TABLE public.t TO reader;
        REVOKE ALL ON TABLE public.t FROM PUBLIC;
        ALTER DEFAULT PRIVILEGES FOR ROLE maker GRANT SELECT ON TABLES TO reader;
        ALTER EVENT TRIGGER audit OWNER TO boss;
    """
    assert script_roles([script.encode("latin1")], RestoreFlags.from_dict(flags)).required == expected
