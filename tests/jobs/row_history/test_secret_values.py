"""Password hashes and tokens are masked in pages and in commands' text, and JSON keeps them."""

import json

import pytest

from dashboard.management.base import JobCommand
from jobs.models import RestoreJob
from jobs.repair.engine.model.secret_values import SecretMask
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.test_jobs import history as history

WAIT_FOR = JobCommand.wait_for
# Each has "zzz", which no page contains. Only its form gives the hash away, and only their names the tokens.
OLD_HASH, NEW_HASH, LATER_HASH = (f"$2b$12$zzz{letter * 50}" for letter in "abc")
TABLES = f"""
CREATE TABLE users (id int PRIMARY KEY, name text, credential text, api_key text, profile jsonb);
CREATE TABLE authtoken_token (key text PRIMARY KEY, user_id int);
INSERT INTO users SELECT n, 'Ada', '{OLD_HASH}', 'zzz1', '{{"access_token": "zzz2"}}'
FROM generate_series(1, 2) n;
INSERT INTO authtoken_token VALUES (repeat('zzz3', 10), 1)
"""
MISTAKE = f"""
UPDATE users SET credential = '{NEW_HASH}', api_key = 'zzz4', profile = '{{}}';
DELETE FROM authtoken_token
"""


def newest_page(user):
    row = RestoreJob.objects.latest("created_at")
    return browser(user).get(row.kind.url(row.id)).content.decode()


@pytest.mark.slow
def test_histories_searches_previews_and_conflicts_mask_secrets(repairs, history, call, monkeypatch):
    shop = repairs.start(TABLES)
    mistake = shop.commit(MISTAKE)
    shop.commit(f"UPDATE users SET credential = '{LATER_HASH}' WHERE id = 2")

    for options in (["--table=users"], ["--table=authtoken_token"], ["--search=Ada"], ["--search=2b$12"]):
        for text in (history(*options).out, newest_page(shop.user)):
            assert "[secret 1]" in text
            assert "zzz" not in text
    assert "credential: '[secret 1]' -> '[secret 2]'" in history("--table=users").out
    assert OLD_HASH in history("--table=users", "--json").out

    monkeypatch.setattr(JobCommand, "wait_for", WAIT_FOR)  # `history` made it run the job.
    preview = str(repairs.repair(f"--transaction={mistake}", "--preview").id)
    printed = call("job", "wait", preview, "--verbosity", "2").out
    assert "conflict" in printed
    assert "*[secret" in printed
    for text in (printed, call("job", "wait", preview).out, newest_page(shop.user)):
        assert "[secret" in text
        assert "zzz" not in text
    samples = json.dumps(call("job", "wait", preview, "--json").objects[0]["samples"])
    assert OLD_HASH in samples
    assert "zzz3" in samples


@pytest.mark.parametrize(
    "secret",
    [
        "pbkdf2_sha256$870000$c2FsdA$aGFzaA+/aGFzaA==",
        "$argon2id$v=19$m=65536,t=3,p=4$c2FsdA$aGFzaA",
        "scrypt:32768:8:1$salt$0a1b2c",
        "SCRAM-SHA-256$4096:c2FsdA==$aGFzaA==:aGFzaA==",
        "md5" + "0a" * 16,
        "{SSHA}aGFzaA==",
        "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln",
        "q7Zr2LwX9kPb4NvT1yHc8GdJ5mFs3AeU",
    ],
)
def test_secret_is_recognized_by_its_form_within_any_text(secret):
    assert SecretMask().value("public.log", "line", f"was {secret} before") == "was [secret 1] before"


@pytest.mark.parametrize(
    ("column", "value"),
    [
        ("password_changed_at", "2026-01-01 10:00:00"),
        ("has_password", "t"),
        ("input_tokens", "512"),
        ("passenger", "Ada"),
        ("commit_hash", "0a" * 20),
        ("key", "theme"),
        ("id", "5f3c1a2e-0b7d-4c1e-9a55-3d2f6e8b9c10"),
        ("slug", "Annual-Report-2024-Northern-Region-Final"),
    ],
)
def test_ordinary_value_is_not_masked(column, value):
    assert SecretMask().value("public.settings", column, value) == value


@pytest.mark.parametrize("column", ["pass", "pw_hash", "passhash", "secret_data"])
def test_secret_is_recognized_by_its_column(column):
    assert SecretMask().value("public.users", column, "5f4dcc3b") == "[secret 1]"


def test_only_a_long_key_of_a_session_is_a_secret():
    assert SecretMask().value("public.chat_sessions", "session_id", "41") == "41"
    assert SecretMask().value("public.sessions", "session_id", "0a" * 16) == "[secret 1]"
