"""A change ends encryption, TLS or another protection only if the user says so. A name is never a secret."""

from dataclasses import replace

import pytest
from django.urls import reverse

from dashboard.resources.databases import DATABASES
from dashboard.resources.pitr import PITR
from dashboard.resources.schedules import SCHEDULES
from dashboard.resources.storages import STORAGES
from jobs.connections.conninfo import conninfo_for
from jobs.errors import InvalidValue
from jobs.models import ActivityEvent, Database, PitrServer, Storage
from schedules import services
from schedules.encryption import recipients_of
from schedules.models import Schedule
from tests import servers
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import NIGHTLY, SHOP, apply, call
from tests.dashboard.test_same_defaults import submit
from tests.pgbr.postgres.client.connection.certificates import Authority
from tests.pgbr.postgres.client.connection.test_tls import authority, place
from tests.schedules.conftest import PUBLIC_KEY

__all__ = ["apply", "authority", "call", "place"]

pytestmark = pytest.mark.slow


@pytest.fixture
def storages(tmp_path):
    """Return the tables of an encrypted and an unencrypted storage."""
    return (
        f'[storages.vault]\ntype = "local"\ndirectory = "{tmp_path}/vault"\nencrypt_to = ["{PUBLIC_KEY}"]\n'
        f'[storages.plain]\ntype = "local"\ndirectory = "{tmp_path}/plain"\n'
    )


@pytest.mark.parametrize("interface", ["page", "command", "api", "file"])
@pytest.mark.parametrize("kind", ["database", "schedule"])
def test_moving_to_an_unencrypted_storage_must_be_allowed(superuser, apply, call, storages, kind, interface):
    text = f'{storages}{SHOP}storage = "vault"\n{NIGHTLY}'
    assert apply(text).code == 0
    schedule, plain = Schedule.objects.get(), Storage.objects.get(name="plain")
    name = {"database": "shop", "schedule": "nightly"}[kind]

    def move(allowed):
        """Request the move. Return the answer, and how it must name the way to allow the move."""
        allow = {"accept": ["unencrypted"]} if allowed else {}
        if interface == "command":
            flags = ["--accept=unencrypted"] * allowed
            return call(f"edit_{kind}", name, "--storage=plain", *flags).err, "`--accept unencrypted`"
        if interface == "api":
            body = {"storage": "plain"} if kind == "database" else {"storages": ["plain"]}
            return client_for(superuser).patch(f"/{kind}s/{name}", body | allow).text, "`accept: unencrypted`"
        if interface == "file":
            line = 'accept = ["unencrypted"]\n' * allowed
            moved = text.replace('storage = "vault"\n', f'storage = "plain"\n{line}')
            said = apply(moved if kind == "database" else f'{text}storages = ["plain"]\n{line}')
            return said.err, "`accept: unencrypted`"
        url = reverse("admin:jobs_database_change", args=[schedule.database_id])
        entered = {"storage": plain.pk}
        if kind == "schedule":
            url = reverse("admin:schedules_schedule_edit", args=[schedule.pk])
            entered = {"storages__0__storage": plain.pk}
        box = "accept" if kind == "database" else "accept_unencrypted"
        return submit(superuser, url, **entered, **{box: True} if allowed else {}).text, f'name="{box}"'

    answer, advice = move(allowed=False)
    assert "would be stored unencrypted" in answer
    assert advice in answer
    assert recipients_of(Schedule.objects.get()) == [PUBLIC_KEY]
    move(allowed=True)
    assert recipients_of(Schedule.objects.get()) == []
    assert Schedule.objects.get().accept == []  # It covers only this change.
    assert ActivityEvent.objects.get(detail__accept=["unencrypted"]).object_name == name


def test_python_api_refuses_to_remove_the_only_encrypted_storage(superuser, apply, storages):
    apply(f'{storages}{SHOP}{NIGHTLY}storages = ["plain", "vault"]')
    schedule = Schedule.objects.get()
    plan = services.plan_of(schedule)
    plan = replace(plan, storages=plan.storages[:1])

    with pytest.raises(InvalidValue, match="would be stored unencrypted"):
        services.update(schedule, plan, by=superuser)

    assert recipients_of(services.update(schedule, replace(plan, seal_to=PUBLIC_KEY), by=superuser))


def test_wal_of_a_database_with_encrypted_dumps_is_not_stored_unencrypted(superuser, apply, storages):
    text = f'{storages}{SHOP}{NIGHTLY}storages = ["vault"]\n[pitr.shop]\n'

    assert "would be stored unencrypted" in apply(text).err

    assert not PitrServer.objects.exists()
    assert apply(f'{text}accept = ["unencrypted"]').code == 0


def test_file_that_omits_a_protection_keeps_it(superuser, apply, storages, authority):
    bucket = '[storages.s3]\nbucket = "backups"\ninstance_credentials = true\n'
    tables = {
        bucket: 'extend_locks = true\nkms_key_id = "alias/backups"\n',
        SHOP: f'protected = true\ntarget_only = true\nstorage = "plain"\nsslmode = "require"\n'
        f'ca_certificate = """{authority.pem}"""\n',
        NIGHTLY: "drill_days = 0\ndrill_every = 5\nrerun_failed = 1\ngive_way = false\n"
        'storages = ["plain"]\n',
        "[pitr.shop]\n": 'keep_days = 30\nsecond_storage = "vault"\nmax_retained_wal = "200GiB"\n',
    }
    storages = storages.replace(f'encrypt_to = ["{PUBLIC_KEY}"]\n', "")
    first = apply(storages + "".join(table + settings for table, settings in tables.items()))
    assert first.code == 0, first.err

    def stored():
        rows = (Storage.objects.get(name="s3"), Database.objects.get(), Schedule.objects.get())
        found = [
            resource.read(row) for resource, row in zip((STORAGES, DATABASES, SCHEDULES), rows, strict=True)
        ]
        return [*found, PITR.read(PitrServer.objects.get())]

    before = stored()
    said = apply(storages + "".join(tables))

    assert stored() == before
    assert "write protected = false to reset it" in said.err
    apply(storages + "".join(tables).replace(SHOP, f"{SHOP}protected = false\n"))
    assert not Database.objects.get().protected


def test_file_with_only_defaults_can_be_applied_again_without_a_message(superuser, apply, authority):
    text = f'{SHOP}ca_certificate = """{authority.pem}"""\n{NIGHTLY}[pitr.shop]\n'
    apply(text)

    said = apply(text)

    assert said.out.startswith("No changes")
    assert said.err == ""


def test_exported_file_turns_off_the_same_defaults_in_another_instance(superuser, apply, call, monkeypatch):
    apply(SHOP)
    off = ("--drill-days=0", "--rerun-failed=0", "--no-keep-tested", "--no-refresh-strict")
    assert call("add_schedule", "nightly", "--database=shop", "--cron=@daily", *off).err == ""
    exported = call("export_config").out.replace("PGBR_DATABASE_SHOP_URL", "SHOP_URL")
    Schedule.objects.all().delete()

    assert apply(exported).code == 0

    found = Schedule.objects.values_list(
        "drill_days", "rerun_failed", "give_way", "keep_proven", "refresh_strict"
    )
    assert found.get() == (None, 0, False, False, False)


def test_ca_file_refuses_another_certificate_and_a_server_without_tls(
    superuser, call, place, authority, tmp_path
):
    ca_file, secured = tmp_path / "ca.pem", place.server.superuser_url("secured")
    ca_file.write_text(Authority().pem)
    without_tls = servers.private(17)
    try:
        for url in (secured, without_tls.create_database("open")):
            refused = call("add_database", "shop", "--url=-", f"--ca-file={ca_file}", stdin=url)
            assert "--sslmode MODE" in refused.err
            assert call("add_database", "shop", "--url=-", stdin=f"{url}?sslrootcert={ca_file}").code == 2
            assert not Database.objects.exists()
        said = call("add_database", "open", "--url=-", f"--ca-file={ca_file}", "--sslmode=prefer", stdin=url)
        assert said.code == 0, said.err
    finally:
        servers.discard(without_tls)

    ca_file.write_text(authority.pem)
    assert call("add_database", "shop", "--url=-", f"--ca-file={ca_file}", stdin=secured).code == 0
    assert Database.objects.get(name="shop").sslmode == "verify-full"


def test_new_url_without_a_tls_mode_keeps_that_of_the_old_url(superuser, call):
    url = "postgresql://app:{}@127.0.0.1:1/shop"
    call("add_database", "shop", "--url=-", "--no-check", stdin=f"{url.format('old')}?sslmode=require")

    call("edit_database", "shop", "--url=-", "--no-check", stdin=url.format("new"))

    found = conninfo_for(Database.objects.get())
    assert (found.password, found.options.get("sslmode")) == ("new", "require")


@pytest.mark.parametrize("name", ["postgresql://app:hunter2@db/shop", "host=db password=hunter2"])
def test_connection_string_is_refused_as_a_name_and_not_repeated(superuser, apply, call, storages, name):
    apply(storages + SHOP + NIGHTLY)
    call("add_channel", "ops", "--address=http://127.0.0.1:1/hook")
    requests = [
        ("edit_database", "shop", "--rename", name),
        ("edit_schedule", "nightly", "--rename", name),
        ("edit_storage", "plain", "--rename", name),
        ("edit_channel", "ops", "--rename", name),
        ("add_database", name, "--url=postgresql://app@127.0.0.1:1/crm", "--no-check"),
        ("add_team", name),
        ("create_token", name),
    ]

    for request in requests:
        said = call(*request)
        assert said.code == 2, request
        assert "cannot be a URL" in said.err
        assert "hunter2" not in said.out + said.err

    assert refusal(client_for(superuser).patch("/databases/shop", {"name": name}))[2] == "name"
    assert "hunter2" not in str(list(ActivityEvent.objects.values()))


@pytest.mark.parametrize("stricter", ["?sslmode=verify-full&sslrootcert=system", "?sslrootcert=system"])
def test_stricter_url_replaces_the_tls_mode_that_was_kept(superuser, call, stricter):
    url = "postgresql://app:secret@127.0.0.1:1/shop"
    call("add_database", "shop", "--url=-", "--no-check", stdin=f"{url}?sslmode=require")
    call("edit_database", "shop", "--url=-", "--no-check", stdin=url)

    assert call("edit_database", "shop", "--url=-", "--no-check", stdin=url + stricter).code == 0

    assert conninfo_for(Database.objects.get()).options["sslmode"] == "verify-full"


def test_new_schedule_on_an_unencrypted_storage_must_be_allowed(superuser, apply, call, storages):
    apply(f'{storages}{SHOP}storage = "vault"\n')
    arguments = ("add_schedule", "hourly", "--database=shop", "--cron=@hourly", "--storage=plain")

    assert "--accept unencrypted" in call(*arguments).err
    assert not Schedule.objects.exists()
    assert call(*arguments, "--accept=unencrypted").code == 0


def test_export_allows_what_is_already_unencrypted(superuser, apply, call, storages):
    allowed = 'accept = ["unencrypted"]\n'
    schedule = f'{NIGHTLY}storages = ["plain"]\n{allowed}'
    apply(f'{storages}{SHOP}storage = "vault"\n{schedule}[pitr.shop]\nstorage = "plain"\n{allowed}')
    exported = call("export_config").out.replace("PGBR_DATABASE_SHOP_URL", "SHOP_URL")
    PitrServer.objects.all().delete()
    Database.objects.all().delete()

    assert apply(exported).code == 0
    assert PitrServer.objects.get().storage.name == "plain"


def test_defaults_that_cannot_work_are_off_without_a_message(superuser, apply, call):
    apply(SHOP)
    added = call("add_schedule", "rows", "--database=shop", "--cron=@daily", "--data-only")
    edited = call("edit_schedule", "rows", "--rerun-failed=0")

    assert added.err + edited.err == ""
    assert Schedule.objects.get().drill_days is None
