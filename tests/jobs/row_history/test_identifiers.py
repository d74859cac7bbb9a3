"""The search for UUIDs and network addresses, which PostgreSQL does not store as text."""

import re
import shlex

import pytest
from django.urls import reverse

from jobs.row_history.identifiers import read_identifier
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.test_jobs import history as history
from tests.jobs.row_history.test_search import found_rows

ID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
BARE = ID.replace("-", "")
UUIDS = f"""
CREATE DOMAIN ref AS uuid;
CREATE TABLE links (id int PRIMARY KEY, target ref);
INSERT INTO links VALUES (1, '{ID}'), (2, gen_random_uuid());
CREATE TABLE defaults AS SELECT 1 AS id;
ALTER TABLE defaults ADD owner uuid DEFAULT '{ID}';
CREATE TABLE things (id int PRIMARY KEY, one uuid, many ref[], note text, data jsonb);
INSERT INTO things (id, many) VALUES (1, ARRAY[gen_random_uuid(), '{ID}']),
    (2, array_fill(gen_random_uuid(), ARRAY[500]) || '{ID}'::uuid),
    (3, ARRAY(SELECT gen_random_uuid() FROM generate_series(1, 500)) || '{ID}'::uuid),
    (10, array_fill(gen_random_uuid(), ARRAY[500]));
INSERT INTO things (id, note) VALUES (4, 'see {ID.upper()}'), (5, '/files/{BARE}.png'), (11, '{ID[:-1]}2');
INSERT INTO things (id, data) VALUES (6, '{{"id": "{ID}"}}');
INSERT INTO things (id, one, note) VALUES (7, '{ID}', repeat('compressed ', 500)), (12, '{ID[:-1]}2', '')
"""
ADDRESSES = r"""
CREATE DOMAIN address AS inet;
CREATE TABLE hosts (id int PRIMARY KEY, ip address, net cidr, many inet[], data json);
INSERT INTO hosts (id, ip) VALUES (1, '10.1.0.5'), (2, '10.1.0.5/24'), (3, '10.1.0.50'), (4, '110.1.0.5'),
    (5, '2001:db8::1/64'), (6, '2001:db8::10'), (7, '::ffff:10.9.9.9');
INSERT INTO hosts (id, net) VALUES (8, '10.1.0.0/24'), (9, '10.1.0.0/16'), (10, '10.1.0.5/32');
INSERT INTO hosts (id, many) VALUES (11, '{::1,10.1.0.5/8}');
INSERT INTO hosts (id, data) VALUES (12, '"10.1.0.0\/24"'), (13, '"2001:db8::1"'), (14, '"2001:db8::12"');
CREATE TABLE cards (id int PRIMARY KEY, mac macaddr);
INSERT INTO cards VALUES (15, '08:00:2b:01:02:03'), (16, '08:00:2b:01:02:04')
"""


@pytest.mark.parametrize("typed", [ID.upper(), BARE, f"{{{ID}}}", f"urn:uuid:{ID}"])
def test_the_spellings_of_a_uuid_are_one_search(typed):
    assert read_identifier(typed).printed == ID


@pytest.mark.parametrize("typed", ["norway", "42", "10.1.0", "10.1.0.5/33", "12:30", ID[:-1], f"id {ID}"])
def test_other_texts_stay_ordinary_searches(typed):
    assert read_identifier(typed) is None


@pytest.mark.slow
def test_a_uuid_is_found_in_every_stored_form(repairs, history):
    shop = repairs.start(UUIDS)
    shop.run("DELETE FROM links; DELETE FROM defaults; DELETE FROM things")

    expected = [("deleted", "public.defaults", 1), ("deleted", "public.links", 1)]
    expected += [("deleted", "public.things", number) for number in range(1, 8)]
    assert found_rows(history("--search", f" {{{BARE.upper()}}} ", "--json")) == expected


@pytest.mark.slow
def test_an_address_is_found_with_the_prefix_length_that_was_typed_or_with_any(repairs, history):
    shop = repairs.start(ADDRESSES)
    shop.run("DELETE FROM hosts; DELETE FROM cards")

    for typed, expected in {
        "10.1.0.5": [1, 2, 10, 11],
        "10.1.0.5/32": [1, 10],
        "10.1.0.0/24": [8, 12],
        "2001:0DB8:0:0:0:0:0:1": [5, 13],
        "::ffff:a09:909": [7],
        "08-00-2B-01-02-03": [15],
    }.items():
        found = found_rows(history("--search", typed, "--json"))
        assert [number for _, _, number in found] == expected, typed


@pytest.mark.slow
def test_a_uuid_key_is_marked_and_leads_to_the_revert(repairs, history, client):
    shop = repairs.start(f"""
        CREATE TABLE stock (id uuid PRIMARY KEY, amount int);
        INSERT INTO stock VALUES ('{ID}', 5), (gen_random_uuid(), 6)
    """)
    shop.run("UPDATE stock SET amount = 0 WHERE amount = 5")
    shop.run("UPDATE stock SET amount = 7 WHERE amount = 6")
    said = history("--search", BARE)

    client.force_login(shop.user)
    answer = client.post(f"{reverse('history-new')}?database={shop.database.pk}", {"search": ID})
    complete_queued()
    assert re.search(rf'<mark><bdi class="value">{ID}</bdi>\s*</mark>', client.get(answer.url).text)

    preview = repairs.repair(*shlex.split(re.search(r"repair shop (.*)`", said.out)[1]))
    repairs.repair(f"--apply={preview.id}")
    assert shop.run("SELECT amount FROM stock ORDER BY 1") == [5, 7]
