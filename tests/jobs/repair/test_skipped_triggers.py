"""Triggers and rules do not fire during a repair, so it stops if their values or checks would be wrong."""

import pytest

from jobs.runtime.risk_log import RiskStop
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_copied_values import patience as patience
from tests.jobs.repair.test_manual_keys import make_mistake
from tests.jobs.repair.test_risky_rows import risks_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patience")]

STOPPED = {"skipped-triggers": False}
BANK = """
CREATE TABLE accounts (uid int PRIMARY KEY, name text, balance int);
CREATE TABLE charges (uid int PRIMARY KEY, account int, amount int, memo text, note text);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    UPDATE public.accounts SET balance = balance - OLD.amount WHERE uid = OLD.account AND OLD.memo <> 'void';
    UPDATE public.accounts SET balance = balance + NEW.amount WHERE uid = NEW.account AND NEW.memo <> 'void';
    RETURN NULL;
END $$;
CREATE TRIGGER books AFTER INSERT OR UPDATE OR DELETE ON charges FOR EACH ROW EXECUTE FUNCTION book();
INSERT INTO accounts VALUES (1, 'Ann', 0), (2, 'Bo', 0);
INSERT INTO charges VALUES (1, 1, 10, ''), (2, 2, 20, '')
"""
WRONG_BALANCES = """SELECT uid FROM accounts a
WHERE balance <> (SELECT COALESCE(sum(amount), 0) FROM charges WHERE account = a.uid AND memo <> 'void')"""
LATER_CHARGE = "INSERT INTO charges VALUES (3, 2, 5, '')"


@pytest.mark.parametrize(
    ("mistake", "later", "policy"),
    [
        ("UPDATE charges SET memo = 'void'", "UPDATE charges SET amount = 500", {}),
        (
            "UPDATE charges SET amount = 1000 WHERE uid = 1",
            "UPDATE charges SET account = 2",
            {"adjust_columns": ("accounts.balance",)},
        ),
        ("DELETE FROM charges", LATER_CHARGE, {"keep_columns": ("balance",)}),
        ("DELETE FROM charges", "SELECT", {"keep_tables": ("accounts",)}),
        ("DELETE FROM charges", "SELECT", {"keep_tables": ("charges",)}),
    ],
    ids=["other-input", "other-account", "kept-total", "kept-totals", "kept-rows"],
)
def test_revert_stops_instead_of_leaving_a_total_wrong(shop, mistake, later, policy):
    shop.run(BANK)
    changes = shop.mistake(mistake)
    shop.run(later)
    with pytest.raises(RiskStop, match=r"public\.accounts"):
        shop.repair(changes, **policy)
    assert shop.ask(WRONG_BALANCES) == []
    shop.repair(changes, accept=["skipped-triggers"], **policy)
    assert shop.ask(WRONG_BALANCES) != []


@pytest.mark.parametrize(
    ("later", "policy"),
    [
        ("UPDATE charges SET note = 'seen'; UPDATE accounts SET name = 'New'", {}),
        (LATER_CHARGE, {"adjust_columns": ("accounts.balance",)}),
        ("SELECT", {"keep_columns": ("balance",)}),
    ],
    ids=["other-columns", "adjusted", "nothing-to-keep"],
)
def test_later_writes_that_leave_the_totals_right_are_no_risk(shop, later, policy):
    shop.run(BANK)
    changes = shop.mistake("UPDATE charges SET amount = amount * 100")
    shop.run(later)
    assert shop.repair(changes, **policy).risks == []
    assert shop.ask(WRONG_BALANCES) == []
    assert shop.reverse().risks == []
    assert shop.ask(WRONG_BALANCES) == []


LINES = """
CREATE TABLE lines (uid int PRIMARY KEY, price int, quantity int, total int);
CREATE FUNCTION multiply() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN NEW.total := NEW.price * NEW.quantity; RETURN NEW; END';
CREATE TRIGGER multiplies BEFORE INSERT OR UPDATE ON lines FOR EACH ROW EXECUTE FUNCTION multiply();
INSERT INTO lines VALUES (1, 10, 1)
"""


def test_revert_and_redo_stop_if_another_input_of_a_derived_column_has_changed(shop):
    shop.run(LINES)
    changes = shop.mistake("UPDATE lines SET price = 0")
    shop.run("UPDATE lines SET quantity = 5")
    with pytest.raises(RiskStop, match=r"public\.lines\.total"):
        shop.repair(changes)
    shop.run("UPDATE lines SET quantity = 1")
    shop.repair(changes)
    shop.reverse()
    shop.run("UPDATE lines SET quantity = 5")
    with pytest.raises(RiskStop, match=r"public\.lines\.total"):
        shop.reverse()
    assert shop.ask("SELECT price, quantity, total FROM lines") == [(0, 5, 0)]


BOOKINGS = """
CREATE TABLE bookings (uid int PRIMARY KEY, room int, guest text);
CREATE FUNCTION one_guest() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT count(*) FROM public.bookings WHERE room = NEW.room) > 1 THEN RAISE 'overbooked'; END IF;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER once AFTER INSERT OR UPDATE ON bookings FOR EACH ROW EXECUTE FUNCTION one_guest();
INSERT INTO bookings VALUES (1, 7, 'Ann')
"""


def test_rows_return_past_a_checking_trigger_only_if_that_is_accepted(shop):
    shop.run(BOOKINGS)
    assert shop.repair(shop.mistake("UPDATE bookings SET guest = ''")).risks == []
    changes = shop.mistake("DELETE FROM bookings")
    shop.run("INSERT INTO bookings VALUES (2, 7, 'Bo')")
    with pytest.raises(RiskStop, match="skipped-checks"):
        shop.repair(changes)
    shop.run("UPDATE bookings SET room = 8")
    shop.repair(changes, accept=["skipped-checks"])
    assert shop.ask("SELECT room, guest FROM bookings ORDER BY 1") == [(7, "Ann"), (8, "Bo")]


TICKETS = """
CREATE TABLE tickets (uid int PRIMARY KEY); INSERT INTO tickets VALUES (1), (2);
CREATE TABLE totals (uid int PRIMARY KEY, n int); INSERT INTO totals VALUES (1, 2);
CREATE VIEW counted AS TABLE totals; CREATE MATERIALIZED VIEW listed AS TABLE tickets;
"""
TRIGGER = """
CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {}; RETURN NULL; END $$;
CREATE TRIGGER runs AFTER DELETE ON tickets FOR EACH ROW EXECUTE FUNCTION run('totals')
"""


@pytest.mark.parametrize(
    ("keeper", "risks"),
    [
        ("CREATE RULE r AS ON DELETE TO tickets DO ALSO UPDATE totals SET n = n - 1", ["skipped-triggers"]),
        (TRIGGER.format("UPDATE public.counted SET n = n - 1"), ["skipped-triggers"]),
        (TRIGGER.format("EXECUTE format('UPDATE public.%I SET n = 0', TG_ARGV[0])"), ["skipped-triggers"]),
        (TRIGGER.format("REFRESH MATERIALIZED VIEW public.listed"), ["stale-views"]),
        (TRIGGER.format("PERFORM pg_notify('tickets', 'gone')"), []),
        (TRIGGER.format("IF NOT EXISTS (SELECT FROM public.totals) THEN RAISE 'from tickets'; END IF"), []),
    ],
    ids=["rule", "view", "argument", "refresh", "notification", "permission"],
)
def test_other_ways_to_keep_a_total_are_found(shop, keeper, risks):
    shop.run(TICKETS + keeper)
    report = shop.preview(shop.mistake("DELETE FROM tickets"), includes_trigger_writes=False)
    assert sorted({risk.name for risk in report.risks if "tickets" in risk.message}) == risks


def test_period_does_not_take_a_later_charge_out_of_its_total(repairs):
    shop = repairs.start(BANK)
    options = [*make_mistake(shop, "backup", "DELETE FROM charges WHERE uid = 1", "accounts"), "--until=now"]
    shop.run(LATER_CHARGE)
    assert "`--table public.charges`" in repairs.attempt(*options).error
    options.append("--table=charges")
    job = repairs.attempt(*options)
    assert (risks_of(job), "`--table" in job.error) == (STOPPED, False)
    shop.run("DELETE FROM charges WHERE uid = 3")
    assert risks_of(repairs.repair(*options)) == {}
    assert (shop.run(WRONG_BALANCES), shop.run("SELECT count(*) FROM charges")) == ([], [2])


def test_period_does_not_double_a_total_without_a_key(repairs):
    counter = TRIGGER.format("UPDATE public.totals SET n = n - 1")
    shop = repairs.start(f"{TICKETS} ALTER TABLE totals DROP uid CASCADE; {counter}")
    options = make_mistake(shop, "backup", "DELETE FROM tickets WHERE uid = 1", "tickets", "totals")
    assert risks_of(repairs.attempt(*options, "--until=now"))["skipped-triggers"] is False
    repairs.repair(*options, "--until=now", "--only=deleted,inserted")
    assert shop.run("SELECT n FROM totals") == [2]


def test_revert_stops_if_the_trigger_was_disabled_during_the_mistake(repairs):
    shop = repairs.start(BANK)
    shop.run("ALTER TABLE charges DISABLE TRIGGER books")
    mistake = shop.commit("DELETE FROM charges")
    shop.run("ALTER TABLE charges ENABLE TRIGGER books; UPDATE accounts SET balance = 0")
    job = repairs.attempt(*each(mistake))
    assert (risks_of(job), "`--table" in job.error) == (STOPPED, False)
    assert shop.run(WRONG_BALANCES) == []


def test_later_input_of_a_column_that_the_mistake_left_alone_is_no_risk(shop):
    shop.run(LINES.replace("NEW.price * NEW.quantity", "COALESCE(NEW.total, NEW.price * NEW.quantity)"))
    changes = shop.mistake("UPDATE lines SET price = 0")
    shop.run("UPDATE lines SET quantity = 5")
    assert shop.repair(changes).risks == []
    assert shop.ask("SELECT price, quantity, total FROM lines") == [(10, 5, 10)]
