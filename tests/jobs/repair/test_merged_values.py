"""A later edit of another key or line of a value is kept, and the mistake is taken out of that value."""

import hashlib
import json
from itertools import combinations, product
from random import Random

import pytest
from psycopg import sql

from jobs.repair.engine import operations
from jobs.repair.engine.merging import lines
from jobs.repair.engine.merging.values import merge_value
from jobs.repair.engine.merging.versions import Versions
from jobs.repair.engine.model.report import HasConflicts
from jobs.repair.engine.model.secret_values import SecretMask
from jobs.repair.engine.writing import unlocked
from jobs.runtime.risk_log import RiskStop
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import form_of, job_of, plain, run_printed
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import boxes, text
from tests.jobs.repair.test_questions import answer, questions

CARD = "BEGIN:VCARD\r\nFN:Ann\r\nTEL:555 0100\r\nORG:Acme\r\nEMAIL:ann@old.example\r\nEND:VCARD\r\n"
WITHOUT_TEL = CARD.replace("TEL:555 0100\r\n", "")
ACCOUNTS = """
CREATE TABLE accounts (uid int PRIMARY KEY, name text, settings jsonb);
INSERT INTO accounts VALUES (1, 'Acme', '{"plan": "pro", "theme": "light", "seats": 5, "motto": "unchanged"}')
"""
SETTINGS = "SELECT settings - 'motto' FROM accounts"


def setting(**values):
    return f"UPDATE accounts SET settings = settings || '{json.dumps(values)}'"


def edited(shop, definition, old, wrong, later):
    """Return the changes of a mistake in a row with these columns, which is then edited again."""
    old, wrong, later = (", ".join(map(sql.quote, values)) for values in (old, wrong, later))
    names = ", ".join(column.split()[0] for column in definition.split(", "))
    shop.run(f"CREATE TABLE cards (uid int PRIMARY KEY, {definition}); INSERT INTO cards VALUES (1, {old})")
    changes = shop.mistake(f"UPDATE cards SET ({names}) = ROW({wrong})")
    shop.run(f"UPDATE cards SET ({names}) = ROW({later})")
    return changes


@pytest.mark.parametrize(
    ("old", "new", "live", "expected"),
    [
        ("a\nb\nc\nd", "a\nc\nd", "a\r\nc\r\nD", "a\r\nb\r\nc\r\nD"),
        ("One\n\nTwo\n\nThree", "Wrong\n\nTwo\n\nThree", "Wrong\n\n2\n\nThree", "One\n\n2\n\nThree"),
        ("# To do\n- a\n- b\n- c", "# To do\n- b\n- c", "# To do\n- b\n- C", "# To do\n- a\n- b\n- C"),
        ('{"b":1,"a":2}', '{"a": 2, "b": 0}', '{"a": 3, "b": 0}', '{"b":1,"a":3}'),
        ('{"a":1,"b":2}', '{"a":0,"b":2}', '{"b":2,"a":0}\n', '{"b":2,"a":1}\n'),
        ('{"a": "é", "b": 1}', r'{"a": "\u00e9", "b": 0}', '{"a": "e", "b": 0}', '{"a": "e", "b": 1}'),
        ('{"a": 1}', "{}", '{"b": 2}', '{"a": 1, "b": 2}'),
    ],
    ids=[
        "a browser saves with CRLF",
        "neighbouring paragraphs",
        "a Markdown list",
        "the mistake went through jsonb",
        "a later edit only reorders keys",
        "the mistake only spelled a string differently",
        "no version has a comma",
    ],
)
def test_value_is_merged(old, new, live, expected):
    assert merge_value(Versions(old, new, live)) == (expected, [])


@pytest.mark.parametrize(
    ("old", "new", "live"),
    [
        pytest.param("a\nb\nc\nd", "a\nB\nc\nd", "a\nB\nC\nd", id="adjacent lines"),
        pytest.param("a\nx\nx\nb", "a\nx\nb", "a\ny\nb", id="one of two equal lines"),
        pytest.param("a\nb\nc\nd", "a\nc\nd", "a\nc\nd\nb", id="a line that is back elsewhere"),
        pytest.param("a\nb\nc\nd", "a\nX\nb\nc\nd", "a\nb\nc\nd\nX", id="a wrong line that has moved"),
        pytest.param("a\nb\nN=30\nc", "a\nb\nc", "N=60\na\nb\nc", id="a setting that was entered again"),
        pytest.param('{"tv":1,"pen":1}', '{"pen":1}', '{"book":1}', id="an object that was replaced"),
        pytest.param("a\n", "", "\nb", id="an emptied text"),
        pytest.param("a:\n  b: 1\nc: 2\nd: 3", "c: 2\nd: 3", "c: 2\nd: 4", id="YAML"),
        pytest.param("<a>\n1\n<b/>\n2\n</a>", "<a>\n<b/>\n2\n</a>", "<a>\n<b/>\n3\n</a>", id="XML"),
        pytest.param('s:7:"a\nb\nc\nd";', 's:7:"a\nB\nc\nd";', 's:7:"a\nB\nc\nD";', id="PHP"),
        pytest.param(*(f"{'A' * 64}\n{end}" for end in ("a\nb\nc", "A\nb\nc", "A\nb\nC")), id="Base64"),
        pytest.param("[\n1,\n2,\n3\n]", "[\n0,\n2,\n3\n]", "[\n0,\n2,\n4\n]", id="an array on several lines"),
        pytest.param('{"a":1,"b":1}', '{"a":0,"b":1}', '{"a":0,"b":1,"b":2}', id="a duplicate key"),
        pytest.param('{"a":1,"b":1}', '{"a":0,"b":1}', '{"a":0,"b":2,   "c":3}', id="an irregular layout"),
        pytest.param('{"a":1}', '{"a":0}', '{"a":' * 5000 + "1" + "}" * 5000, id="very deep nesting"),
    ],
)
def test_value_is_a_conflict(old, new, live):
    merge = merge_value(Versions(old, new, live))
    assert merge.clashes
    assert merge.text == live


@pytest.mark.parametrize("column_type", ["jsonb", "json", "text", "varchar(40)"])
def test_old_key_returns_beside_a_later_one_and_undo_keeps_a_further_edit(shop, column_type):
    values = [[json.dumps({"plan": plan, "theme": theme})] for plan, theme in ("ax", "bx", "by")]
    changes = edited(shop, f"body {column_type}", *values)
    assert reasons(shop.preview(changes)) == {("cards", "changed later in body"): 1}

    (sample,) = shop.preview(changes, merge_values=True).samples
    assert [(part.path, part.old, part.current) for part in sample.parts] == [(["plan"], '"a"', '"b"')]
    shop.repair(changes, merge_values=True)
    assert shop.ask("SELECT body::text FROM cards") == ['{"plan": "a", "theme": "y"}']
    shop.run("""UPDATE cards SET body = '{"plan": "a", "theme": "z"}'""")
    shop.reverse()
    assert shop.ask("SELECT body::text FROM cards") == ['{"plan": "b", "theme": "z"}']


def md5(value):
    return hashlib.md5(value.encode(), usedforsecurity=False).hexdigest()


@pytest.mark.parametrize(
    "measure", [md5, len, lambda card: f'"{md5(f"salt{card}")}"'], ids=["MD5", "length", "salted ETag"]
)
@pytest.mark.parametrize("is_updated_by_mistake", [True, False])
def test_text_with_a_checksum_is_not_merged_and_keeping_it_is_reported(shop, measure, is_updated_by_mistake):
    later = WITHOUT_TEL.replace("old", "newer")
    wrong_tag = measure(WITHOUT_TEL if is_updated_by_mistake else CARD)
    values = [CARD, measure(CARD)], [WITHOUT_TEL, wrong_tag], [later, measure(later)]
    changes = edited(shop, "body text, tag text", *values)

    report = shop.repair(changes, merge_values=True, keep_columns=("body", "tag"))

    assert shop.ask("SELECT body FROM cards") == [later]
    assert [(risk.name, risk.count) for risk in report.risks] == [("kept-mistake", 1)]


@pytest.mark.parametrize("later", ["Quite another text\nof two lines", CARD.replace("old", "new")])
def test_keeping_a_value_that_was_replaced_or_corrected_is_no_risk(shop, later):
    changes = edited(shop, "body text", [CARD], [WITHOUT_TEL], [later])
    assert shop.repair(changes, keep_columns=("body",)).risks == []


@pytest.mark.parametrize(
    ("wrong", "later"),
    [
        ('{"members": [], "plan": 0}', '{"members": ["di"], "plan": 0}'),
        (
            '{"members": ["ann", "eve"], "plan": 0}',
            '{"members": ["ann", "eve", "a", "b", "c", "d"], "plan": 0}',
        ),
        (None, '{"theme": 1}'),
    ],
)
def test_keeping_json_that_still_lacks_or_has_a_member_is_reported(shop, wrong, later):
    changes = edited(shop, "body jsonb", ['{"members": ["ann"], "plan": 1}'], [wrong], [later])
    report = shop.repair(changes, merge_values=True, keep_columns=("body",))
    assert [risk.name for risk in report.risks] == ["kept-mistake"]


def test_text_is_not_merged_if_a_later_edit_has_rendered_its_mistake(shop):
    old, wrong, later = (
        "The old start\nmiddle\nend",
        "The wrong start\nmiddle\nend",
        "The wrong start\nmiddle\nnew",
    )
    values = [old, f"<p>{old}</p>"], [wrong, f"<p>{old}</p>"], [later, f"<p>{later}</p>"]
    changes = edited(shop, "body text, html text", *values)
    assert reasons(shop.preview(changes, merge_values=True)) == {("cards", "changed later in body"): 1}


def test_repair_stops_if_a_trigger_computes_a_column_from_a_merged_value(shop):
    shop.run("""CREATE TABLE items (uid int PRIMARY KEY, data jsonb, total int);
        CREATE FUNCTION multiply() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            NEW.total := (NEW.data -> 'count')::int * (NEW.data -> 'price')::int; RETURN NEW; END $$;
        CREATE TRIGGER multiply BEFORE INSERT OR UPDATE ON items FOR EACH ROW EXECUTE FUNCTION multiply();
        INSERT INTO items VALUES (1, '{"count": 2, "price": 10}')""")
    changes = shop.mistake("""UPDATE items SET data = data || '{"price": 0}'""")
    shop.run("""UPDATE items SET data = data || '{"count": 3}'""")
    before = shop.state()
    with pytest.raises(RiskStop, match="merged values in 1 row"):
        shop.repair(changes, merge_values=True)
    assert shop.state() == before


def test_result_that_is_too_long_for_its_column_is_a_conflict(shop):
    changes = edited(shop, "body varchar(9)", ["aaaa\nb\nc"], ["b\nc"], ["b\ncccc"])
    assert reasons(shop.preview(changes, merge_values=True)) == {("cards", "changed later in body"): 1}


@pytest.mark.parametrize("step", ["lock_out_writers", "write_rows"])
@pytest.mark.parametrize("key", ["seats", "plan"])
def test_write_between_the_merge_and_the_lock_is_not_lost(shop, monkeypatch, key, step):
    if step == "lock_out_writers":
        monkeypatch.setattr(unlocked, "ATTEMPTS", 0)
    shop.run(ACCOUNTS)
    changes = shop.mistake(setting(plan="free"))
    shop.run(setting(theme="dark"))
    lock = getattr(operations, step)

    def write_first(*arguments):
        shop.run(setting(**{key: 9}))
        return lock(*arguments)

    monkeypatch.setattr(operations, step, write_first)
    if key == "plan":
        with pytest.raises(HasConflicts):
            shop.repair(changes, merge_values=True)
    else:
        shop.repair(changes, merge_values=True)
    assert shop.ask(SETTINGS) == [{"plan": "pro", "theme": "dark", "seats": 5} | {key: 9}]


def test_merge_counts_the_contents_only_of_changed_lines(monkeypatch):
    counted, contents = [], lines._contents
    monkeypatch.setattr(lines, "_contents", lambda section: counted.append(section) or contents(section))
    old = "".join(f"line {number}\n" for number in range(1000))
    wrong = old.replace("line 100\n", "wrong\n")
    merge = merge_value(Versions(old, wrong, wrong.replace("line 500", "later")))
    assert merge.text == old.replace("line 500", "later")
    assert len(counted) < 10


def test_parts_of_secrets_are_masked(shop):
    key = "-----BEGIN RSA PRIVATE KEY-----\nhunter{}\n-----END RSA PRIVATE KEY-----"
    values = []
    for number in (1, 2):
        codes = {f"hunter{number}": f"hunter{number}"}
        values.append([json.dumps({"smtp": {"password": codes}}), json.dumps(codes), key.format(number)])
    changes = edited(shop, "body jsonb, backup_codes jsonb, pem text", *values, values[1])
    (sample,) = shop.preview(changes, merge_values=True).samples
    assert "hunter1" in repr(sample.parts)
    assert "hunter" not in repr(SecretMask().sample(sample).parts)


@pytest.mark.slow
def test_page_shows_the_returning_line_and_can_turn_merging_off(reader):
    shop = reader.repairs.start(f"""CREATE TABLE cards (id int PRIMARY KEY, name text, card text);
        INSERT INTO cards VALUES (1, 'Ann', '{CARD}')""")
    mistake = shop.commit(f"UPDATE cards SET card = '{WITHOUT_TEL}'")
    shop.run("UPDATE cards SET card = replace(card, 'old', 'new')")
    page = reader.preview(mistake)

    shown = plain(form_of(page))
    assert "Restores card of the card Ann" in shown
    assert "1 to restore, 1 merged with later edits" in shown
    assert "line 3 old TEL:555 0100 current none" in shown
    assert "ORG:Acme" not in shown
    assert "line 3: TEL:555 0100 -> (none)" in reader.printed(page)
    assert "555 0100" not in json.dumps(job_of(page).repair)

    whole = reader.press(page, merge_values=[])
    assert list(questions(whole)) == ["card"]
    assert list(boxes(whole, "merge_values").values()) == [("on", False)]
    reader.apply(page)
    assert shop.run("SELECT card FROM cards") == [CARD.replace("old", "new")]


@pytest.mark.slow
def test_job_that_keeps_a_wrong_text_is_not_green(reader):
    shop = reader.repairs.start(f"""CREATE TABLE cards (id int PRIMARY KEY, name text, card text);
        INSERT INTO cards VALUES (1, 'Ann', '{CARD}')""")
    mistake = shop.commit(f"UPDATE cards SET name = 'wrong', card = '{WITHOUT_TEL}'")
    shop.run("UPDATE cards SET card = replace(card, 'Acme', 'Apex')")
    page = reader.preview(mistake)
    done = reader.apply(reader.press(page, **answer(page, "card", "Restore")))
    assert "still has the mistake" in text(done)
    assert "Completed" not in plain(done.text.partition("<h1")[2].partition("</h1>")[0]).title()


@pytest.mark.slow
def test_advice_keeps_only_the_keys_that_were_changed_again(reader):
    shop = reader.repairs.start(ACCOUNTS)
    mistake = shop.commit(setting(plan="free", theme="none"))
    shop.run(setting(theme="dark"))
    page = reader.preview(mistake)

    question = plain(questions(page)["settings"])
    assert 'Acme theme "light" "none" "dark"' in question
    assert "Restore the other keys of settings" in question
    assert "unchanged" not in question
    done = run_printed(reader.repairs, reader.printed(page))
    assert shop.run(SETTINGS) == [{"plan": "pro", "theme": "dark", "seats": 5}]
    assert done.found_risks == []


@pytest.mark.slow
def test_set_and_period_merge_by_default_and_the_option_turns_that_off(repairs):
    shop = repairs.start(ACCOUNTS)
    (start,) = shop.run("SELECT now()::text")
    first = shop.commit(setting(plan="free"))
    (end,) = shop.run("SELECT now()::text")
    shop.run(setting(theme="dark"))
    second = shop.commit(setting(plan="none", seats=0))
    shop.run(setting(logo="a.png"))
    damaged = shop.run(SETTINGS)

    assert repairs.attempt(*each(first, second), "--no-merge-values").status == "failed"
    done = repairs.repair(*each(first, second))
    assert shop.run(SETTINGS) == [{"plan": "pro", "theme": "dark", "seats": 5, "logo": "a.png"}]
    assert done.repair["result"]["tables"][0]["merged"] == 1
    assert repairs.call("undo_restore", str(done.id), "--yes").code == 0
    assert shop.run(SETTINGS) == damaged

    shop.run(setting(plan="free"))
    repairs.repair(f"--at={start}", f"--until={end}", "--table=accounts")
    assert shop.run(SETTINGS) == [{"plan": "pro", "theme": "dark", "seats": 0, "logo": "a.png"}]


@pytest.mark.slow
def test_key_that_was_changed_between_the_transactions_of_a_set_is_a_conflict(repairs):
    shop = repairs.start(ACCOUNTS)
    first = shop.commit(setting(plan="free", seats=0))
    shop.run(setting(plan="gold"))
    second = shop.commit(setting(theme="none"))

    stopped = repairs.attempt(*each(first, second))
    assert "--keep-column public.accounts.settings" in stopped.error
    repairs.repair(f"--apply={stopped.id}", "--keep-column=public.accounts.settings")
    assert shop.run(SETTINGS) == [{"plan": "gold", "theme": "light", "seats": 5}]


def shared_lines(ours, theirs):
    """Return the matches that all longest common subsequences have, by trying every one."""
    for size in range(min(len(ours), len(theirs)), -1, -1):
        alignments = []
        for ones, others in product(*(combinations(range(len(side)), size) for side in (ours, theirs))):
            if [ours[one] for one in ones] == [theirs[other] for other in others]:
                alignments.append(set(zip(ones, others, strict=True)))
        if alignments:
            return dict(set.intersection(*alignments))
    raise AssertionError


def test_lines_are_aligned_only_where_all_shortest_edits_agree():
    random = Random(1)  # noqa: S311  # Reproducible, not secret.
    pairs = [("bacdc", "cdbbbcbd")]  # Both texts need their c, but not with each other.
    for _ in range(500):
        pairs.append([random.choices("abc", k=random.randint(1, 6)) for _ in range(2)])
    for ours, theirs in pairs:
        assert lines._certain_matches(ours, theirs) == shared_lines(ours, theirs), (ours, theirs)
