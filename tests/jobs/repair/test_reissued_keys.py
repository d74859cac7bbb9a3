"""After a restore or a restart of a sequence, a key that was issued again names a stranger."""

import pytest

from jobs import services
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_set_rule import download

pytestmark = pytest.mark.slow
SITE = """
CREATE TABLE users (id serial PRIMARY KEY, name text, plan text DEFAULT 'free');
CREATE TABLE posts (title text PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO users (name) SELECT translate(md5(n::text), '0123456789', '') FROM generate_series(1, 100) n;
"""
AUTHORS = "SELECT title || ': ' || name FROM posts JOIN users ON id = user_id ORDER BY 1"


def dump(shop):
    services.enqueue_backup(shop.database, {}, by=shop.user)
    return base_backups.start_queued().result()


def sign_up(*names):
    return ";".join(f"INSERT INTO users (name) VALUES ('{name}')" for name in names)


@pytest.mark.parametrize(("mode", "kind"), [("replace", "time"), ("new", "period"), ("replace", "backup")])
def test_post_does_not_pass_to_the_user_who_got_its_authors_id_after_a_restore(repairs, mode, kind):
    shop = repairs.start(SITE)
    backup = dump(shop)
    # Only the WAL shows that the highest restored key was not issued again, if its row was edited.
    edited = 99 if kind == "backup" else 100
    shop.run(
        f"{sign_up('ann', 'bob')}; INSERT INTO posts VALUES ('ann', 101), ('bob', 102), ('old', {edited})"
    )
    origin = [f"--from={dump(shop).id}"] if kind == "backup" else [f"--at={shop.store()}"]
    if kind == "period":
        origin += ["--until=now", "--only=deleted"]
    if mode == "new":
        shop.source.drop_database("shop")
    said = repairs.call("enqueue_restore", str(backup.id), "--into=shop", f"--mode={mode}", "--yes")
    assert said.code == 0, said.err
    complete_queued()
    shop.run(f"{sign_up('stranger')}; UPDATE users SET name = 'renamed' WHERE id = {edited}")

    preview = repairs.repair(*origin, "--table", "users", "posts", "--preview")
    shop.run(" ".join(preview.repair["result"]["sequence_statements"]))
    repairs.repair(*origin, "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["old: renamed"]
    job = repairs.repair(*origin, "--table", "users", "posts", "--skip-conflicts")

    assert shop.run(AUTHORS) == ["bob: bob", "old: renamed"]
    for lines in (download(preview), download(job)):
        assert sorted((line["name"], line["title"]) for line in lines) == [("", "ann"), ("ann", "")]


@pytest.mark.parametrize(
    "restart",
    ["ALTER SEQUENCE users_id_seq RESTART", "SELECT setval('users_id_seq', 1, false)"],
    ids=["restart", "setval"],
)
def test_posts_return_only_to_their_own_authors_after_the_users_were_deleted_too(repairs, restart):
    shop = repairs.start(
        SITE + "UPDATE users SET name = 'cy' WHERE id = 3; INSERT INTO posts VALUES ('a', 1), ('cy', 3)"
    )
    posts = shop.commit("DELETE FROM posts")
    users = shop.commit("DELETE FROM users")
    shop.run(restart)
    shop.run(f"{sign_up('new', 'newer')}; SELECT setval('users_id_seq', 500)")
    for selection in (each(posts), [*each(posts, users), "--table=posts"]):
        assert "taken the key of its parent" in repairs.attempt(*selection).error

    repairs.repair(*each(users), "--skip-conflicts")
    shop.run("UPDATE users SET plan = 'pro'")
    repairs.repair(*each(posts), "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_stranger_gets_no_old_value_or_child_unless_the_keys_are_trusted(repairs):
    shop = repairs.start(
        SITE + "UPDATE users SET plan = 'pro'; INSERT INTO posts VALUES ('a', 99), ('b', 100)"
    )
    mistake = shop.commit("UPDATE users SET plan = 'free' WHERE id > 98; DELETE FROM posts")
    shop.run("DELETE FROM users WHERE id = 100; SELECT setval('users_id_seq', max(id)) FROM users")
    shop.run(f"{sign_up('stranger')}; UPDATE users SET name = 'renamed' WHERE id = 99")
    stopped = repairs.attempt(*each(mistake))
    assert sorted(line["id"] or line["user_id"] for line in download(stopped)) == ["100", "100"]
    assert "--trust-keys" in str(stopped.warnings)
    repairs.repair(f"--apply={stopped.id}", "--trust-keys")
    assert shop.run(AUTHORS) == ["a: renamed", "b: stranger"]


def test_setval_inside_the_mistake_protects_children_whose_parents_are_not_selected(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 1)")
    mistake = shop.commit("DELETE FROM posts; DELETE FROM users; SELECT setval('users_id_seq', 1, false)")
    shop.run(sign_up("stranger"))
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == []
