"""A superuser's settings for the temporary server, in every interface."""

import json
from pathlib import Path

import pytest
from django.urls import reverse

from dashboard.health.pitr_problems import server_path
from jobs.models import PitrServer
from jobs.pitr.importing.importer import import_servers
from jobs.pitr.setup.enable import write_description
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import SHOP, apply
from tests.dashboard.management.conftest import call
from tests.jobs.pitr import stored
from tests.jobs.pitr.enabling import add, unreachable_url
from tests.jobs.pitr.recorded import recorded_server

__all__ = ["apply", "call"]

PRELOAD = {"shared_preload_libraries": "a, b"}
FORM = {"keep_days": 7, "base_backup_cron": "0 2 * * 0", "timezone": "UTC", "max_retained_bytes": "10GB"}


@pytest.fixture(params=["enabled", "disabled"])
def server(request, superuser):
    """Return a server whose source is gone."""
    database = add(superuser, "shop", unreachable_url())
    return recorded_server(superuser, "shop", database=database, enabled=request.param == "enabled")


def saved(server):
    row = PitrServer.objects.get()
    assert row.enabled == server.enabled
    return row.recovery_settings


def test_enable_pitr_adds_keeps_and_removes_recovery_settings(server, call):
    def change(*arguments):
        return call("enable_pitr", "shop", *arguments, *([] if server.enabled else ["--no-enable"]))

    change("--recovery-setting", "shared_preload_libraries=a, b", "--recovery-setting", "X.y = 'a=''b'")
    assert saved(server) == PRELOAD | {"x.y": "a='b"}
    assert change("--json").objects[0]["recovery_settings"] == PRELOAD | {"x.y": "a='b"}
    assert change("--reset-recovery-setting", "x.Y").code == 0
    assert saved(server) == PRELOAD
    assert "shared_preload_libraries = 'a, b'" in call("pitr_status", "shop").out
    for wrong in ("work_mem", "=1", "restore_command=true", "a b=1", "work_mem=1\n2"):
        assert change("--recovery-setting", wrong).err.startswith("--recovery-setting: ")
    assert "only its recovery settings" in call("enable_pitr", "shop", "--no-enable", "--keep-days", "1").err
    assert saved(server) == PRELOAD


def test_api_patch_replaces_recovery_settings_and_refuses_invalid_ones(server, superuser):
    api, path = client_for(superuser), "/pitr/servers/shop"
    api.patch(path, {"recovery_settings": {"work_mem": "8MB"}})
    assert api.patch(path, {"recovery_settings": PRELOAD}).json()["recovery_settings"] == PRELOAD
    assert api.patch(path, {"keep_days": 9}).status_code == (200 if server.enabled else 409)
    for wrong in ({"restore_command": "true"}, None, {"a": "\0"}):
        assert refusal(api.patch(path, {"recovery_settings": wrong}))[0] == 422
    assert saved(server) == PRELOAD


def test_recovery_settings_round_trip_through_the_pitr_settings_form(server, superuser, client):
    client.force_login(superuser)
    url = reverse("pitr-settings", args=[server.pk])
    assert url in client.get(server_path(server)).text
    wanted = PRELOAD | {"x.y": " <b>' "}

    client.post(url, FORM | {"recovery_settings": "shared_preload_libraries=a, b\r\n\r\nx.y = ' <b>'' '"})
    assert saved(server) == wanted
    page = client.get(url)
    assert 'name="recovery_settings"' in page.text
    assert client.post(
        url, FORM | {"recovery_settings": page.context["form"].initial["recovery_settings"]}
    ).url
    assert "x.y = &#x27; &lt;b&gt;" in client.get(server_path(server)).text
    assert "cannot be a recovery setting" in client.post(url, FORM | {"recovery_settings": "port=1"}).text
    assert saved(server) == wanted


def test_config_file_sets_exports_and_removes_recovery_settings(superuser, apply, call):
    line = 'recovery_settings = { shared_preload_libraries = "a, b", "x.y" = "1" }\n'
    assert apply(f"{SHOP}[pitr.shop]\n{line}").code == 0
    assert PitrServer.objects.get().recovery_settings == PRELOAD | {"x.y": "1"}
    assert '"x.y" = "1"' in call("export_config").out
    said = apply(f'{SHOP}[pitr.shop]\nrecovery_settings = {{ port = "1" }}\n')
    assert "recovery_settings: port cannot be" in said.err
    assert apply(f"{SHOP}[pitr.shop]\n").code == 0
    assert PitrServer.objects.get().recovery_settings == {}
    assert "recovery_settings" not in call("export_config").out


def test_import_ignores_recovery_settings_in_the_storage_but_they_can_be_set_later(superuser, tmp_path, call):
    storage = stored.folder_storage(tmp_path)
    server = stored.make_server(superuser, storage)
    write_description(server)
    stored.put_wal(server, 1, 2, 2)
    (file,) = Path(storage.folder).rglob("server.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"recovery_settings": PRELOAD}))
    server.delete()

    import_servers(storage, by=superuser)

    imported = PitrServer.objects.get()
    assert imported.recovery_settings == {}
    assert call("enable_pitr", imported.name, "--recovery-setting", "shared_preload_libraries=a, b").code == 0
    assert saved(imported) == PRELOAD
