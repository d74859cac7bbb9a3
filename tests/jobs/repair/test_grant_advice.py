"""The GRANT that a refused repair advises must work, and must give no more than it says."""

import re

import psycopg
import pytest

from jobs import services
from jobs.models import Database
from jobs.pitr.setup import preflight
from jobs.pitr.setup.options import PitrSettings
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import base_backups, sources

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = """
CREATE ROLE sales; CREATE TABLE orders (id int PRIMARY KEY); ALTER TABLE orders OWNER TO sales;
CREATE ROLE web; CREATE TABLE visits (id int PRIMARY KEY); ALTER TABLE visits OWNER TO web;
GRANT SELECT ON orders, visits TO PUBLIC
"""
PREVIEW = (
    "enqueue_repair",
    "shop",
    "--from",
    "latest",
    "--table",
    "orders",
    "--table",
    "visits",
    "--preview",
)


@pytest.fixture
def major():
    return 17


@pytest.fixture
def admin(superuser, major):
    with sources.started() as start:
        source = start(major)
        with psycopg.connect(source.superuser_url(), dbname="shop", autocommit=True) as session:
            session.execute(TABLES)
            shop = services.register(superuser, "shop", source.url("shop"), by=superuser)
            services.enqueue_backup(shop, {}, by=superuser)
            base_backups.start_queued().result()
            yield session


@pytest.mark.parametrize(
    ("major", "roles"),
    [
        pytest.param(17, "CREATE ROLE readers ROLE app; ALTER ROLE app SET role readers", id="default-role"),
        pytest.param(17, "GRANT app TO sales", id="cycle"),
        pytest.param(17, "GRANT pg_execute_server_program TO sales", id="server-programs"),
        pytest.param(15, "ALTER ROLE sales CREATEROLE", id="createrole"),
        pytest.param(17, "ALTER ROLE app NOINHERIT", id="noinherit"),
    ],
)
def test_harmful_or_ineffective_grant_is_not_advised(admin, call, roles):
    assert 'GRANT "sales", "web" TO "app";' in call(*PREVIEW).err
    admin.execute(roles)
    refused = call(*PREVIEW)
    assert refused.code == 2
    assert "with the owner's URL" in refused.err
    assert "GRANT" not in refused.err
    findings = preflight.inspect(Database.objects.get(), PitrSettings(), None).findings
    assert any("is not a member of" in each.title and "sales" in each.title for each in findings)


def test_recovery_check_names_the_role_that_the_login_switches_to(admin):
    admin.execute("CREATE ROLE readers ROLE app; ALTER ROLE app SET role readers; GRANT sales, web TO app")
    findings = preflight.inspect(Database.objects.get(), PitrSettings(), None).findings
    assert "The role readers is not a member of app, sales and web" in [each.title for each in findings]


def test_recovery_check_has_a_remedy_for_each_owner(admin):
    admin.execute("GRANT pg_execute_server_program TO sales")
    findings = preflight.inspect(Database.objects.get(), PitrSettings(), None).findings
    (remedy,) = [each.remedy for each in findings if "is not a member of" in each.title]
    assert remedy.startswith("For sales, add the database again under another name with the owner's URL.")
    assert remedy.endswith('GRANT "web" TO "app";')


def test_repair_with_the_role_of_one_of_two_owners_is_accepted_after_the_advice(admin, call):
    admin.execute("GRANT sales TO app")
    advice = call(*PREVIEW, "--role", "sales").err
    assert "omit `--role`" in advice
    admin.execute(re.search("GRANT [^;]*;", advice)[0])
    assert "Omit `--role`" in call(*PREVIEW, "--role", "sales").err
    assert call(*PREVIEW).code == 0


def test_role_without_inheritance_keeps_its_option_after_the_advice(admin, call):
    admin.execute("ALTER ROLE app NOINHERIT; ALTER TABLE visits OWNER TO sales")
    advice = call(*PREVIEW, "--role", "sales").err
    assert "omit `--role`" not in advice
    admin.execute(re.search("GRANT [^;]*;", advice)[0])
    assert call(*PREVIEW, "--role", "sales").code == 0
