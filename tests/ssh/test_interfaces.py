"""Setting up, keeping and removing a tunnel in the form, the API, commands and configuration files."""

from __future__ import annotations

import io
import re
import sys
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.core.management.base import CommandError
from django.test import Client

from dashboard.config.export import export_account
from dashboard.health.doctor.connectivity import check_servers
from dashboard.resources.databases import DATABASES
from jobs.connections.conninfo import conninfo_for, set_connection, tunnel_key_line
from jobs.databases.registration import register
from jobs.errors import Forbidden, InvalidValue
from jobs.models import ActivityEvent, Database
from pgbr.util.ssh.host_keys import normalize_host_key
from pgbr.util.ssh.keys import generate_private_key, public_key
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.config.conftest import NIGHTLY, SHOP, Apply
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.resources import assert_writes_nothing, limited_to
from tests.sshd import Sshd, users_key
from tests.workers import database_url

KEY = users_key()
KEY_TEXT = KEY.splitlines()[3]
FINGERPRINT = normalize_host_key(public_key(generate_private_key()))
URL = "postgresql://app:first-secret@db.test/shop"
NEW_URL = URL.replace("first", "second")
TUNNEL = {"ssh": "me@127.0.0.1:1", "ssh_key": KEY, "ssh_host_key": FINGERPRINT}
ADD_PAGE = "/admin/jobs/database/add/"


@pytest.fixture
def shop(superuser: User) -> Database:
    return register(superuser, "shop", URL, by=superuser, **TUNNEL)


@pytest.fixture
def browser(client: Client, superuser: User) -> Client:
    client.force_login(superuser)
    return client


def page_of(row: Database) -> str:
    return f"/admin/jobs/database/{row.pk}/change/"


def tunnel() -> dict[str, str] | None:
    login = conninfo_for(Database.objects.get()).ssh
    return login and {"ssh": str(login.address), "ssh_key": login.private_key, "ssh_host_key": login.host_key}


def run_on_terminal(monkeypatch: pytest.MonkeyPatch, typed: str, *arguments: str) -> str:
    """Run a command on a terminal where the user types `typed`, and return its stderr."""
    terminal, err = io.StringIO(typed), io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stdin", terminal)
    call_command(*arguments, stdout=io.StringIO(), stderr=err)
    return err.getvalue()


@pytest.mark.parametrize("way", ["form", "form without the fields", "api", "command", "file", "python"])
def test_changing_the_database_password_keeps_the_ssh_tunnel_in_every_interface(
    way: str, shop: Database, browser: Client, call: Call, apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    if way.startswith("form"):
        shown = TUNNEL | {"ssh_key": "", "ssh_login": "keep"} if way == "form" else {}
        browser.post(page_of(shop), {"name": "shop", "password": "second-secret", **shown})
    elif way == "api":
        client_for(shop.user).patch("/databases/shop", {"url": NEW_URL})
    elif way == "command":
        assert "already exists" in call("add_database", "shop", "--url", "-", stdin=NEW_URL).err
        call("edit_database", "shop", "--url", "-", "--no-check", stdin=NEW_URL)
    elif way == "file":
        monkeypatch.setenv("SHOP_URL", NEW_URL)
        said = apply(SHOP + 'discovery.schedule = "nightly"\n' + NIGHTLY)  # This saves the database twice.
        assert (said.out + said.err).count("shop.ssh keeps its value") == 1
    else:
        set_connection(shop, NEW_URL)
        shop.save()
    assert conninfo_for(Database.objects.get()).password == "second-secret"
    assert tunnel() == TUNNEL


@pytest.mark.parametrize("way", ["form", "api", "command", "file"])
def test_ssh_tunnel_can_be_removed_by_form_api_command_or_config_file(
    way: str, shop: Database, browser: Client, call: Call, apply: Apply
) -> None:
    if way == "form":
        form = {"name": "shop", "ssh": "", "ssh_login": "keep", "ssh_host_key": FINGERPRINT}
        assert "tunnel was removed" in browser.post(page_of(shop), form, follow=True).text
    elif way == "api":
        assert (
            client_for(shop.user).patch("/databases/shop", {"ssh": ""}).json()["authorized_keys_line"] is None
        )
    elif way == "command":
        assert "--unset ssh" in call("edit_database", "shop", "--ssh", "").err
        call("edit_database", "shop", "--unset", "ssh", "--no-check")
    else:
        apply(SHOP + 'ssh = ""\n')
    assert tunnel() is None
    assert Database.objects.values_list("ssh_host_key", "sealed_ssh_key").get() == ("", "")
    assert TUNNEL["ssh"] in str(ActivityEvent.objects.filter(action="change").values())


def test_lists_and_pages_show_the_tunnel_but_not_its_key(shop: Database, browser: Client, call: Call) -> None:
    for text in (
        browser.get("/admin/jobs/database/").text,
        call("list_databases").out,
        client_for(shop.user, "viewer").get("/databases/shop").text,
    ):
        assert "via 127.0.0.1:1" in text
        assert KEY_TEXT not in text
    page = browser.get(page_of(shop)).text + browser.get(f"/admin/jobs/database/{shop.pk}/overview/").text
    assert "through an SSH tunnel" in page
    assert public_key(KEY) in page
    assert KEY_TEXT not in page


def test_api_generates_an_ssh_key_restricted_to_forwarding_to_the_database(superuser: User) -> None:
    body = {"name": "shop", "url": URL, "ssh": TUNNEL["ssh"]}
    api = client_for(superuser)
    assert refusal(api.post("/databases", body))[2] == "ssh_host_key"
    made = api.post("/databases", body | {"ssh_host_key": FINGERPRINT})
    assert made.json()["authorized_keys_line"].startswith(
        'restrict,port-forwarding,permitopen="db.test:5432"'
    )
    assert "PRIVATE" not in made.text


def test_ssh_tunnel_settings_round_trip_through_config_export_and_apply(
    shop: Database, apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, first = shop.user, export_account(shop.user).text
    assert KEY_TEXT not in first
    monkeypatch.setenv("PGBR_DATABASE_SHOP_URL", URL)
    monkeypatch.setenv("PGBR_DATABASE_SHOP_SSH_KEY", "\ufeff" + KEY.replace("\n", "\r\n").strip())
    shop.delete()
    assert apply(first).code == 0
    assert (export_account(owner).text, tunnel()) == (first, TUNNEL)
    assert apply(first, "--json").objects[0]["changed"] is False


def test_config_file_without_an_ssh_key_generates_one_only_on_the_first_apply(
    superuser: User, apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = f'{SHOP}ssh = "me@bastion.test:22"\nssh_host_key = "256 {FINGERPRINT} root (ED25519)"\n'
    assert "generated SSH key" in str(apply(text, "--json").objects[0]["warnings"])
    first, again = tunnel(), apply(text, "--json").objects[0]
    assert (again["changed"], again["warnings"], tunnel()) == (False, [], first)

    monkeypatch.setenv("PGBR_DATABASE_SHOP_URL", DATABASES.read(Database.objects.get())["url"])
    again = apply(export_account(superuser).text, "--json").objects[0]
    assert (again["changed"], again["warnings"], tunnel()) == (False, [], first)


@pytest.mark.parametrize(
    ("changes", "field", "words"),
    [
        ({"ssh": "bastion.test"}, "ssh", "has no user"),
        ({"ssh": ""}, "ssh", "needs an SSH server"),
        ({"ssh_key": public_key(KEY)}, "ssh_key", "public key"),
        ({"ssh_host_key": "yes"}, "ssh_host_key", "must be a fingerprint"),
        ({"url": ""}, "url", "needs the URL"),
        ({"url": "postgresql://app@%2Ftmp/shop"}, "url", "Unix socket"),
    ],
)
def test_invalid_ssh_tunnel_setting_is_refused_with_the_field_name(
    superuser: User, changes: dict[str, str], field: str, words: str
) -> None:
    with pytest.raises(InvalidValue, match=words) as caught:
        DATABASES.create({"name": "shop", "url": URL} | TUNNEL | changes, by=superuser)
    assert caught.value.field == field


def test_api_token_limited_to_a_database_cannot_change_its_ssh_tunnel(shop: Database) -> None:
    assert_writes_nothing(DATABASES, shop, DATABASES.read(shop), shop.user)
    for changes in ({"ssh": ""}, {"ssh_key": KEY}, {"ssh_host_key": public_key(KEY)}):
        with pytest.raises(Forbidden):
            DATABASES.update(shop, changes, by=limited_to(shop))


def test_api_requires_the_database_url_again_when_the_ssh_server_changes(shop: Database) -> None:
    api, moved = client_for(shop.user), {"ssh": "me@127.0.0.1:2"}
    assert api.patch("/databases/shop", {"ssh": "you@127.0.0.1:1"}).status_code == 200
    assert refusal(api.patch("/databases/shop", moved))[2] == "url"
    assert api.patch("/databases/shop", {"ssh": ""}).status_code == 200
    assert refusal(api.patch("/databases/shop", TUNNEL | {"url": " "}))[2] == "url"
    assert tunnel() is None
    assert api.patch("/databases/shop", TUNNEL | moved | {"url": URL}).status_code == 200


def test_stored_ssh_key_that_cannot_be_decrypted_can_be_replaced(shop: Database, browser: Client) -> None:
    Database.objects.update(sealed_ssh_key="damaged")
    assert "replace the key" in browser.post(page_of(shop), {"name": "shop"}).text
    DATABASES.update(shop, {"ssh_key": KEY}, by=shop.user)
    assert tunnel() == TUNNEL


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--ssh", "me@bastion.test"], "--generate-ssh-key"),
        (["--generate-ssh-key"], "needs an SSH server"),
        (["--ssh", "", "--generate-ssh-key", "--ssh-host-key", FINGERPRINT], "The server is empty"),
        (["--ssh", "bastion.test", "--generate-ssh-key"], "has no user"),
        (["--ssh", "me@bastion.test", "--ssh-key-file", "/missing"], "cannot be read"),
        (["--ssh", "me@bastion.test", "--ssh-key-file", "-"], "Only one"),
    ],
)
def test_add_database_refuses_incomplete_or_invalid_ssh_options(
    superuser: User, call: Call, arguments: list[str], words: str
) -> None:
    said = call("add_database", "shop", "--url", "-", *arguments, stdin=URL)
    assert (said.code, words in said.err, Database.objects.count()) == (2, True, 0), said


@pytest.mark.slow
def test_commands_set_up_a_tunnel_and_confirm_a_new_host_key(
    superuser: User, sshd: Sshd, call: Call, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text("\ufeff" + KEY.strip(), newline="\r\n")
    add = [
        "add_database",
        "shop",
        "--url",
        "-",
        "--ssh",
        sshd.address,
        "--ssh-key-file",
        str(tmp_path / "key"),
    ]
    assert f"--ssh-host-key {sshd.host_key}" in call(*add, stdin=database_url()).err
    with pytest.raises(CommandError, match="not confirmed"):
        run_on_terminal(monkeypatch, f"{database_url()}\nno\n", *add)
    rejected = call(*add, "--ssh-host-key", sshd.host_key, stdin=database_url())
    assert not Database.objects.exists()
    sshd.authorize(re.findall(r"restrict,.* pgbr", rejected.err)[0])
    assert run_on_terminal(monkeypatch, f"{database_url()}\nyes\n", *add).count("Type yes") == 1
    assert Database.objects.get().checked_at

    line = call("edit_database", "shop", "--generate-ssh-key").out.splitlines()[-1]
    assert next(check_servers([])).remedy.endswith(f"authorized_keys of {sshd.address}: {line}")
    sshd.authorize(line)
    sshd.replace_host_key()
    assert f"database edit shop --user {superuser} --unset ssh-host-key`" in next(check_servers([])).remedy
    assert "did not log in" in DATABASES.test(Database.objects.get(), by=superuser)["error"]
    assert sshd.host_key in run_on_terminal(
        monkeypatch, "yes\n", "edit_database", "shop", "--unset", "ssh-host-key"
    )
    assert DATABASES.test(Database.objects.get(), by=superuser)["ok"]


def test_add_database_prints_a_generated_key_without_connecting(superuser: User, call: Call) -> None:
    options = ["--ssh", TUNNEL["ssh"], "--generate-ssh-key", "--ssh-host-key", FINGERPRINT]
    said = call("add_database", "shop", "--url", "-", *options, stdin=URL)
    assert said.out.splitlines()[-1] == tunnel_key_line(Database.objects.get()) != ""


@pytest.mark.slow
@pytest.mark.parametrize(
    "typed", [{"url": URL}, {"host": URL}, {"host": "db.test", "login": "app", "password": "first-secret"}]
)
def test_form_keeps_secrets_across_ssh_host_key_confirmation_without_showing_them(
    browser: Client, sshd: Sshd, typed: dict[str, str]
) -> None:
    form: dict[str, Any] = {"name": "shop", "ssh": sshd.address, "ssh_login": "key", "ssh_key": KEY} | typed
    page = browser.post(ADD_PAGE, form).text
    assert f"Trust <code>{sshd.host_key}" in page
    assert "first-secret" not in page
    assert KEY_TEXT not in page
    form = {name: value for name, value in form.items() if value not in (URL, KEY, "first-secret")}
    form |= dict(re.findall(r'name="(\w+_kept)" value="([^"]+)"', page))
    assert browser.post(ADD_PAGE, form | {"ssh_host_key_confirmed": sshd.host_key}).status_code == 302
    assert conninfo_for(Database.objects.get()).password == "first-secret"
    assert tunnel() == {"ssh": sshd.address, "ssh_key": KEY, "ssh_host_key": sshd.host_key}
