from __future__ import annotations

from datetime import datetime, timedelta
from io import StringIO
from typing import Any
from unittest import mock

import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.auth.tokens import PasswordResetTokenGenerator
from django.core.management import CommandError, call_command
from django.test import Client

from dashboard.accounts.login_link import format_link_lifetime

PASSWORD = "a-long-passphrase"


def run(*arguments: str) -> str:
    output = StringIO()
    call_command("login_link", *arguments, stdout=output, stderr=StringIO())
    return output.getvalue().strip()


def path_of(link: str) -> str:
    assert link.startswith(f"{settings.BASE_URL}/login/")
    return link.removeprefix(settings.BASE_URL)


def use(link: str, client: Client | None = None, password: str = PASSWORD) -> Any:
    client = client or Client()
    page = client.get(path_of(link), follow=True)
    form = {"new_password1": password, "new_password2": password}
    return client.post(page.redirect_chain[-1][0] if page.redirect_chain else path_of(link), form)


def test_first_login_link_creates_the_superuser_and_logs_in(db: None) -> None:
    link = run()
    admin = User.objects.get()
    assert (admin.username, admin.is_superuser, admin.has_usable_password()) == ("admin", True, False)
    client = Client()
    assert use(link, client).headers["Location"] == "/admin/"
    assert client.get("/admin/").status_code == 200
    assert User.objects.get().check_password(PASSWORD)


def test_login_link_redirects_to_a_password_form_url_without_the_token(db: None) -> None:
    link = run()
    page = Client().get(path_of(link), follow=True)
    token = link.rstrip("/").rpartition("/")[2]
    assert token not in page.redirect_chain[-1][0]


def test_login_link_works_only_once(db: None) -> None:
    link = run()
    use(link)
    page = Client().get(path_of(link), follow=True)
    assert "This link is no longer valid" in page.content.decode()
    use(link, password="another-passphrase")
    assert User.objects.get().check_password(PASSWORD)


def test_login_link_lifetime_is_shown_as_three_days() -> None:
    assert format_link_lifetime() == "3 days"


def test_login_link_expires_after_its_lifetime(db: None) -> None:
    link = run()
    later = datetime.now() + timedelta(seconds=settings.PASSWORD_RESET_TIMEOUT + 60)
    with mock.patch.object(PasswordResetTokenGenerator, "_now", return_value=later):
        page = Client().get(path_of(link), follow=True)
    assert "This link is no longer valid" in page.content.decode()


def test_a_weak_password_is_refused_with_the_reason(db: None) -> None:
    response = use(run(), password="short")
    assert "at least 10 characters" in response.content.decode()
    assert not User.objects.get().has_usable_password()


def test_running_login_link_twice_before_use_creates_only_one_user(db: None) -> None:
    run()
    use(run())
    assert User.objects.count() == 1


def test_login_link_command_after_setup_names_the_admin_instead_of_giving_a_link(db: None) -> None:
    use(run())
    said = run()
    assert "as admin" in said
    assert "/login/" not in said
    assert "--user admin" in said


def test_a_named_user_gets_a_reset_link(user: User) -> None:
    client = Client()
    use(run("--user", "ada"), client)
    user.refresh_from_db()
    assert user.check_password(PASSWORD)
    assert client.get("/admin/").status_code == 200


def test_login_link_is_refused_for_unknown_and_inactive_users(user: User) -> None:
    with pytest.raises(CommandError, match="Users: ada"):
        run("--user", "bob")
    link = run("--user", "ada")
    User.objects.update(is_active=False)
    with pytest.raises(CommandError, match="inactive"):
        run("--user", "ada")
    assert "This link is no longer valid" in Client().get(path_of(link), follow=True).content.decode()


def test_login_link_does_not_promote_an_ordinary_user_named_admin(db: None) -> None:
    User.objects.create_user("admin", password=PASSWORD)
    with pytest.raises(CommandError, match="user add-superuser"):
        run()
    assert not User.objects.filter(is_superuser=True).exists()


def test_login_page_mentions_login_link_until_the_first_user_is_set_up(db: None) -> None:
    assert "user login-link" in Client().get("/admin/login/").content.decode()
    use(run())
    assert "user login-link" not in Client().get("/admin/login/").content.decode()


def test_wrong_password_message_does_not_use_djangos_staff_wording(user: User) -> None:
    answer = Client().post("/admin/login/", {"username": user.username, "password": "wrong"})
    assert "Incorrect username or password" in answer.content.decode()
    assert "staff" not in answer.content.decode()


def test_a_new_login_link_ends_the_older_ones(user: User) -> None:
    old, opened = run("--user", "ada"), Client()
    form = opened.get(path_of(old))["Location"]
    new = run("--user", "ada")
    assert "This link is no longer valid" in Client().get(path_of(old), follow=True).content.decode()
    assert "This link is no longer valid" in opened.get(form).content.decode()
    assert use(new).status_code == 302
