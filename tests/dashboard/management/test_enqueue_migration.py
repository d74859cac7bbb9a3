from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User

from dashboard.management.arguments import given_options
from dashboard.management.commands import enqueue_migration
from dashboard.pages.restore.forms import RestoreOptionsForm
from jobs.access.secrets import decrypt
from jobs.models import MigrationJob, QueuedJob
from tests import servers
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.targets import DDL, MakeTarget, Target
from tests.dashboard.management.targets import make_target as make_target
from tests.servers import PASSWORDS, RESTORER


@pytest.fixture
def shop(make_target: MakeTarget) -> Target:
    return make_target("shop", DDL)


def parsed(*arguments: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """The flags of the dump and of the restore that the command makes of its arguments."""
    command = enqueue_migration.Command()
    parser = command.create_parser("manage.py", "enqueue_migration")
    options = vars(parser.parse_args(["--from=x", "--to=y", *arguments]))
    dumped = given_options(enqueue_migration.DUMP_OPTIONS, options, enqueue_migration.DUMP_PREFIX)
    return dumped, dict(command.choices(options).flags)


def test_enqueue_migration_separates_dump_options_from_restore_options() -> None:
    assert parsed("--dump-table", "a*", "--table", "b*", "--no-dump-large-objects", "--no-analyze") == (
        {"tables": ["a*"], "large_objects": False},
        {"tables": ["b*"], "analyze": False},
    )


def test_jobs_option_auto_or_0_is_stored_as_the_default() -> None:
    assert parsed("--jobs", "auto") == parsed("--jobs", "0") == ({}, {})
    form = RestoreOptionsForm(
        {"jobs": "auto", "analyze": "on", "exit_on_error": "on", "advance_sequences": "on"}
    )
    assert form.is_valid(), form.errors
    assert form.cleaned_data["given"] == {}


def test_enqueue_migration_accepts_registered_databases_by_name(
    call: Call, shop: Target, make_target: MakeTarget
) -> None:
    target = make_target("new home")

    said = call(
        "enqueue_migration", "--from", "shop", "--to", "new home", "--dump-exclude-table", "x", "--json"
    )

    (printed,) = said.objects
    assert (said.code, printed["queue"], printed["database"]) == (0, "migration", "new home")
    payload = QueuedJob.objects.get().payload
    assert (payload["mode"], payload["target_name"]) == ("empty", target.name)
    assert payload["source_database_id"] == str(shop.row.id)
    assert payload["flags"]["dump"] == {"exclude_tables": ["x"]}
    assert MigrationJob.objects.get().target_database == target.row


def test_enqueue_migration_reads_urls_from_stdin_and_stores_them_encrypted(
    call: Call, shop: Target, make_target: MakeTarget, superuser: User
) -> None:
    target = make_target("elsewhere")
    source_url, target_url = (each.server.url(each.name, RESTORER) for each in (shop, target))

    said = call("enqueue_migration", "--from", "-", "--to", "-", stdin=f"{source_url}\n{target_url}\n")

    assert said.code == 0, said
    row = MigrationJob.objects.get()
    assert decrypt(row.source_sealed_url, "") == source_url
    assert decrypt(row.target_sealed_url, "") == target_url
    shown = (
        said.out + said.err + str(QueuedJob.objects.values().get()) + str(MigrationJob.objects.values().get())
    )
    assert PASSWORDS[RESTORER] not in shown
    assert "re%3Astorer" not in shown
    assert "is visible to" not in said.err


def test_enqueue_migration_warns_about_a_password_on_the_command_line(call: Call, shop: Target) -> None:
    said = call("enqueue_migration", "--to", "shop", "--from", "postgresql://u:hunter2@127.0.0.1:1/x")

    assert "The password in --from is visible to all users" in said.err
    assert (said.code, "hunter2" in said.err) == (2, False)


def test_enqueue_migration_requires_yes_to_replace_a_database_with_data(
    call: Call, shop: Target, make_target: MakeTarget
) -> None:
    target = make_target("elsewhere", DDL)
    migrate = ["enqueue_migration", "--from", "shop", "--to", "elsewhere"]

    refused = call(*migrate)
    assert (refused.code, f"{target.name} at" in refused.err, "Pass --yes" in refused.err) == (2, True, True)
    checked = call(*migrate, "--check")
    assert (checked.code, checked.out.startswith("replace: ")) == (0, True)
    assert not QueuedJob.objects.exists()

    assert call(*migrate, "--yes", "--staged").code == 0
    payload = QueuedJob.objects.get().payload
    assert (payload["mode"], payload["flags"]["staged"]) == ("replace", True)


def test_enqueue_migration_rejects_a_target_that_is_the_source_database(call: Call, shop: Target) -> None:
    url = shop.server.url(shop.name, RESTORER).replace("127.0.0.1", "localhost")

    said = call("enqueue_migration", "--from", "shop", "--to", "-", "--yes", stdin=url)

    assert (said.code, "the same database" in said.err) == (2, True)
    assert not QueuedJob.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--from", "nosuch", "--to", "shop"], "There is no database named 'nosuch'"),
        (["--from", "shop", "--to", "postgresql://nobody"], "has no user"),
        (["--from", "shop", "--to", "Host=db.test;Password=x"], "has no user"),
        (
            ["--from", "shop", "--to", "shop", "--as", "copy", "--dump-jobs", "4"],
            "require a staged migration",
        ),
        (
            ["--from", "shop", "--to", "shop", "--as", "copy", "--dump-data-only", "--dump-schema-only"],
            "`--dump-data-only` and `--dump-schema-only`",
        ),
    ],
)
def test_enqueue_migration_with_invalid_arguments_explains_why_and_queues_nothing(
    call: Call, shop: Target, arguments: list[str], expected: str
) -> None:
    said = call("enqueue_migration", *arguments)

    assert said.code == 2
    assert expected in said.err
    assert not QueuedJob.objects.exists()


@pytest.mark.slow
def test_migration_enters_the_maintenance_database_only_on_request(
    call: Call, shop: Target, request: pytest.FixtureRequest
) -> None:
    server = servers.private(17)
    request.addfinalizer(lambda: servers.discard(server))

    def check(*options: str) -> tuple[str, str]:
        target = server.superuser_url("postgres")
        said = call("enqueue_migration", "--from", "shop", "--to", target, "--check", "--json", *options)
        assert said.objects, said.err
        return said.objects[0]["mode"], said.objects[0]["target_name"]

    assert check() == ("new", shop.name)
    assert check("--mode", "new") == ("new", shop.name)
    assert check("--mode", "empty") == ("empty", "postgres")
