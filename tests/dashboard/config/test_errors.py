"""Reading a file: encodings and error messages."""

from __future__ import annotations

from pathlib import Path

import pytest
from django.contrib.auth.models import User

from dashboard.resources.channels import CHANNELS
from jobs.access.roles import Role, set_role
from jobs.models import ActivityEvent, Database, NotificationTarget
from tests.dashboard.config.conftest import NIGHTLY, PASSWORD, SHOP, Apply
from tests.dashboard.management.conftest import Call


def test_config_file_gives_the_same_result_in_any_encoding_and_line_ending(
    apply: Apply, example: str
) -> None:
    text = example.replace("shop nightly", "nächtlich")
    assert apply(text).code == 0

    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"):
        assert apply(text.replace("\n", "\r\n").encode(encoding)).out.startswith("No changes"), encoding


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            f'[databases.shop]\nurl = "postgresql://a:{PASSWORD}@h/d"',
            "databases.shop.url: This is a sec",
        ),
        (f"[databases.shop]\nurl = postgresql://a:{PASSWORD}@h/d", "line 2: url: This is not valid TOML"),
        (f'[databases.shop]\nurl.env = "postgresql://a:{PASSWORD}@h/d"', "name of an environment variable"),
        (f'[databases.shop]\nurl.file = "postgresql://a:{PASSWORD}@h/d"', "cannot be read"),
        ('[databases.shop]\nurl = { env = "UNSET_URL" }', "UNSET_URL is not set"),
        ('[databases.shop]\nurl = { file = "\\u0000" }', "cannot be read"),
        ("\n[databases.shop]", "databases.shop.url: This setting is required"),
        ("[database.shop]", "database: Unknown key. Did you mean databases?"),
        ('[[databases]]\nname = "shop"', "such as [databases.NAME]"),
        (SHOP + 'name = "x"', "databases.shop.name: Remove this key"),
        (SHOP + 'storage = { env = "X" }', "Only secrets are references"),
        (SHOP + 'storage = "\\u0000"', "databases.shop.storage: The text contains a NUL"),
        (SHOP + "storage = \u201cdisk\u201d", "typographic quotes"),
        (SHOP + "concurrency_limit = " + "9" * 30, "databases.shop.concurrency_limit"),
        (SHOP + 'concurrency_limit = "7"', "must be a whole number. Write it without quotes."),
        ('[storages.disk]\ndirectory = "/mnt"', "type is local or sftp, and `type` is s3"),
        (SHOP + "concurrency_limit = " + "9" * 5000, "too many digits"),
        (SHOP + 'discovery.schedule = "none"', "databases.shop.discovery.schedule: There is no"),
        (SHOP.replace("shop", '" shop"'), "Remove the spaces"),
        (
            SHOP + NIGHTLY + "keep.dayly = 1",
            "schedules.nightly.keep.dayly: Unknown key. Did you mean daily",
        ),
        (SHOP + NIGHTLY + "options.exclude_table = []", "Did you mean exclude_tables?"),
        (SHOP + NIGHTLY.replace('"shop"', '"shpo"'), "Did you mean 'shop'?"),
        (SHOP + NIGHTLY.replace("30 2", "61 2"), "schedules.nightly.cron"),
        (f"```toml\n{SHOP}```", "Markdown code fence"),
        ("a = " + "[" * 5000, "nested too deeply"),
        ("a." * 100_000 + "a = 1", "more than 100 parts"),
        ("#" * 3_000_000, "larger than the limit"),
        (b"\n# caf\xe9", "not valid UTF-8 in line 2"),
    ],
    ids=lambda value: repr(value[-30:]),
)
def test_invalid_config_file_reports_the_cause_and_changes_nothing(
    apply: Apply, text: str | bytes, message: str
) -> None:
    said = apply(text)

    assert (said.code, said.out) == (2, "")
    assert message in said.err
    assert not any(model.objects.exists() for model in (User, Database, ActivityEvent))


def test_all_config_errors_are_reported_together_without_follow_on_errors(apply: Apply) -> None:
    other = NIGHTLY.replace("nightly", "other").replace("shop", "wiki") + 'timezone = "Mars"'
    text = SHOP + 'protectd = true\nsslmode = "yes"\n' + NIGHTLY + SHOP.replace("shop", "wiki") + other

    (printed,) = apply(text, "--json").objects

    assert [error["key"] for error in printed["errors"]] == [
        "databases.shop.protectd", "databases.shop.sslmode", "schedules.other.timezone",
    ]  # fmt: skip


def test_empty_config_file_gets_a_warning(apply: Apply) -> None:
    assert "pgbr.toml defines nothing" in apply("").err


def test_apply_config_rejects_a_missing_file(db: None, call: Call, tmp_path: Path) -> None:
    said = call("apply_config", str(tmp_path / "none.toml"))

    assert said.code == 2
    assert "none.toml: The file cannot be read: No such file" in said.err


def test_config_file_affects_only_one_user_who_must_have_the_admin_role(
    apply: Apply, user: User, superuser: User
) -> None:
    assert apply(SHOP, "--user", "ada").code == 0

    assert "nor the user root has a database" in apply(NIGHTLY).err
    assert apply(SHOP.replace("shop", "wiki"), "--prune").code == 0
    assert set(Database.objects.values_list("name", "user")) == {("shop", user.pk), ("wiki", superuser.pk)}
    set_role(user, Role.OPERATOR)
    assert "requires the Admin role" in apply(SHOP, "--user", "ada").err


def test_config_error_for_an_unset_optional_secret_suggests_removing_the_line(
    apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOOK", "https://hooks.test/ops")
    channel = '[channels.ops]\ntype = "webhook"\naddress.env = "HOOK"\n'

    said = apply(channel + 'secret.env = "UNSET"')

    assert "is empty. To keep the stored value, remove this line. A new webhook" in said.err
    assert "remove this line" not in apply(channel.replace("HOOK", "UNSET")).err
    assert apply(channel).code == 0
    assert CHANNELS.read(NotificationTarget.objects.get())["secret"]
