"""An object that is created with no options is stored the same, whichever interface creates it."""

import pytest
from django.db import transaction
from django.forms.models import model_to_dict
from django.urls import reverse

from jobs import services
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage
from jobs.models import Database, NotificationTarget, PitrServer, Storage
from jobs.pitr.setup.options import PitrSettings
from pgbr.crypto import age
from pgbr.env import SmtpServer
from schedules import nightly
from schedules import services as schedule_services
from schedules.models import Schedule
from schedules.retention import Policy
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import apply, call
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.jobs.pitr.conftest import make_source, shop, source
from tests.jobs.pitr.streamed import run

__all__ = ["apply", "call", "make_source", "shop", "source"]

pytestmark = pytest.mark.slow

URL = "postgresql://app:secret@127.0.0.1:1/shop"
CRON = "30 3 * * *"


def submit(user, url, /, **entered):
    """Submit a page's form as it is shown, with only the `entered` fields filled in."""
    client = browser(user)
    page = client.get(url).text.replace('_form"', '_form" class="backup-form"')
    return client.post(url, Form(page).sent(**entered))


def stored_by_each(interfaces, read):
    """Create the object through each interface in turn, and return what `read` finds after each."""
    found = {}
    for name, create in interfaces.items():
        with transaction.atomic():
            create()
            found[name] = read()
            transaction.set_rollback(True)
    return found


def columns(model, *ignored):
    return model_to_dict(model.objects.get(), exclude=["id", "managed_by", *ignored])


def assert_same(found, expected):
    first = next(iter(found.values()))
    assert {name: first[name] for name in expected} == expected
    assert found == dict.fromkeys(found, first)


def test_database(superuser, call, apply, monkeypatch):
    monkeypatch.setenv("SHOP_URL", URL)
    interfaces = {
        "form": lambda: submit(superuser, reverse("admin:jobs_database_add"), name="shop", url=URL),
        "command": lambda: call("add_database", "shop", "--url=-", "--no-check", stdin=URL),
        "api": lambda: client_for(superuser).post("/databases", {"name": "shop", "url": URL}),
        "file": lambda: apply('[databases.shop]\nurl = { env = "SHOP_URL" }'),
        "python": lambda: services.register(superuser, "shop", URL, by=superuser),
    }

    found = stored_by_each(interfaces, lambda: columns(Database, "sealed_url"))

    assert_same(found, {"name": "shop", "sslmode": "", "protected": False})


@pytest.mark.parametrize(
    ("encryption", "drill_days"), [("none", 7), ("stored key", 7), ("offline key", None)]
)
def test_schedule(superuser, call, apply, encryption, drill_days):
    database = services.register(superuser, "shop", URL, by=superuser)
    if encryption != "none":
        key = age.generate_key()
        stored = [key] if encryption == "stored key" else []
        set_encryption(default_storage(), [age.public_key(key)], stored, by=superuser)
    values = {"name": "nightly shop", "database": "shop", "cron": CRON}
    page = f"{reverse('admin:schedules_schedule_add')}?database={database.pk}"
    plan = schedule_services.Plan("nightly shop", CRON)
    interfaces = {
        "form": lambda: submit(superuser, page, preset="custom", cron=CRON),
        "button": lambda: nightly.ensure_schedule(database, "UTC", by=superuser),
        "command": lambda: call("add_schedule", "nightly shop", "--database=shop", f"--cron={CRON}"),
        "api": lambda: client_for(superuser).post("/schedules", values),
        "file": lambda: apply(f'[schedules."nightly shop"]\ndatabase = "shop"\ncron = "{CRON}"'),
        "python": lambda: schedule_services.create(database, plan, by=superuser),
    }

    found = stored_by_each(interfaces, lambda: columns(Schedule))

    # The one intended difference: the dashboard shows a retention policy, and the others keep every backup.
    for name, row in found.items():
        policy = Policy(**{rule: row.pop(rule) for rule in vars(Policy())})
        assert policy == (nightly.POLICY if name in ("form", "button") else Policy())
    safe = {"rerun_failed": 3, "give_way": True, "keep_proven": True, "refresh_strict": True}
    assert_same(found, safe | {"drill_days": drill_days})


@pytest.mark.parametrize("is_superuser", [True, False])
def test_channel(superuser, user, call, apply, settings, monkeypatch, is_superuser):
    settings.SMTP_SERVER = SmtpServer("127.0.0.1")
    owner, address = superuser if is_superuser else user, "ops@example.com"
    monkeypatch.setenv("ADDRESS", address)
    page, account = reverse("admin:jobs_notificationtarget_add"), f"--user={owner.username}"
    interfaces = {
        "form": lambda: submit(owner, page, name="ops", address=address),
        "command": lambda: call("add_channel", "ops", f"--address={address}", account),
        "api": lambda: client_for(owner).post("/channels", {"name": "ops", "address": address}),
        "file": lambda: apply('[channels.ops]\naddress = { env = "ADDRESS" }', account),
    }

    found = stored_by_each(interfaces, lambda: columns(NotificationTarget, "sealed_address"))

    events = ["failed", "shrunk", "overdue", "recovered", "no_worker", "storage", "destructive"]
    assert_same(found, {"kinds": [*events, "mass_change"] if is_superuser else events, "enabled": True})


def test_storage(superuser, call, apply, tmp_path):
    directory = str(tmp_path / "disk")
    values = {"name": "disk", "type": "local", "directory": directory}
    interfaces = {
        "form": lambda: submit(
            superuser, reverse("admin:jobs_storage_add"), name="disk", kind="folder", folder=directory
        ),
        "command": lambda: call("add_storage", "disk", f"--directory={directory}", "--no-check"),
        "api": lambda: client_for(superuser).post("/storages", values),
        "file": lambda: apply(f'[storages.disk]\ntype = "local"\ndirectory = "{directory}"'),
    }

    found = stored_by_each(
        interfaces, lambda: model_to_dict(Storage.objects.get(name="disk"), exclude=["id", "managed_by"])
    )

    assert_same(found, {"folder": directory, "extend_locks": False})


def test_server(superuser, shop, source, call, apply):
    default_storage()
    interfaces = {
        "form": lambda: submit(superuser, reverse("pitr-enable", args=[shop.pk]), step="go"),
        "command": lambda: call("enable_pitr", "shop"),
        "api": lambda: client_for(superuser).post("/pitr/servers", {"database": "shop"}),
        "file": lambda: apply("[pitr.shop]"),
    }

    def read():
        run(source, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        return PitrSettings.of(PitrServer.objects.get()).columns()

    assert_same(stored_by_each(interfaces, read), {"keep_days": 7, "drill_cron": "0 4 * * 0"})
