"""The judge of the drawn reverts accepts a correct revert, which is written out in SQL, and no other."""

from contextlib import nullcontext

import pytest

from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.model.table_counts import TableReport
from tests import servers
from tests.exact_values import session_at
from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.judge import Answer, judge
from tests.jobs.repair.drawn.model import Change, Task, difference

BEFORE = """
INSERT INTO things (uid, id, "a numeric", note) VALUES (1, 1, 1.0, NULL), (2, 2, 2, NULL);
INSERT INTO visits (uid) VALUES (3)
"""
MISTAKE = """UPDATE things SET "a numeric" = 5; INSERT INTO visits (uid) VALUES (3)"""
LATER = "UPDATE things SET note = '' WHERE id = 1"
CONFLICTING = """UPDATE things SET "a numeric" = 6 WHERE id = 2"""
REVERT = """
UPDATE things SET "a numeric" = CASE id WHEN 1 THEN 1.0 ELSE 2 END WHERE "a numeric" = 5;
DELETE FROM visits WHERE ctid = (SELECT max(ctid) FROM visits);
"""
DONE, REFUSED = Answer(is_refused=False), Answer(is_refused=True)
MISCOUNTED = Answer(False, RepairReport([TableReport("public.things", updated=2)]))


@pytest.fixture(scope="module")
def database():
    server = servers.get(17)
    with session_at(server.create_database("drawn_judge")) as session:
        tables.create_tables(session)
        yield session
    server.drop_database("drawn_judge")


@pytest.fixture
def judge_attempts(database):
    """Yield a function that judges attempts after later writes. An attempt is its SQL and its answer."""

    def run(later, *attempts):
        database.execute(BEFORE)
        before = tables.snapshot(database)
        database.execute(MISTAKE)
        changes = difference(before, tables.snapshot(database))
        database.execute(later)

        def attempt(skip_conflicts):
            statements, answer = attempts[skip_conflicts]
            database.execute(statements)
            return answer

        return judge(database, Task(changes), attempt)

    with database.transaction(force_rollback=True):
        yield run


def test_judge_accepts_an_exact_revert(judge_attempts):
    assert len(judge_attempts(LATER, (REVERT, DONE)).changes) == 3


def test_judge_accepts_a_refusal_followed_by_a_revert_of_the_other_rows(judge_attempts):
    assert len(judge_attempts(CONFLICTING, ("", REFUSED), (REVERT, DONE)).conflicts) == 1


@pytest.mark.parametrize(
    ("later", "statements", "answer", "complaint"),
    [
        pytest.param(LATER, "", DONE, "things lacks", id="nothing reverted"),
        pytest.param(
            LATER, REVERT + "UPDATE things SET note = NULL", DONE, "things lacks", id="later write lost"
        ),
        pytest.param(LATER, REVERT.replace("1.0", "1.00"), DONE, "things lacks", id="scale changed"),
        pytest.param(
            LATER, REVERT + "DELETE FROM visits", DONE, "visits lacks", id="both duplicates deleted"
        ),
        pytest.param(LATER, REVERT + "DELETE FROM nodes", DONE, "audit should not", id="trigger fired"),
        pytest.param(
            LATER, REVERT + "ALTER TABLE nodes ENABLE TRIGGER audit", DONE, "Triggers", id="ALWAYS lost"
        ),
        pytest.param(
            LATER, REVERT + "SELECT nextval('members_id_seq')", DONE, "without need", id="sequence moved"
        ),
        pytest.param(LATER, REVERT, MISCOUNTED, "report counts", id="wrong counts"),
        pytest.param(LATER, "", REFUSED, "was refused", id="needless refusal"),
        pytest.param(CONFLICTING, REVERT, DONE, "not refused", id="conflict missed"),
        pytest.param(CONFLICTING, REVERT, REFUSED, "things lacks", id="rows changed by a refusal"),
    ],
)
def test_judge_rejects_a_faulty_revert(judge_attempts, later, statements, answer, complaint):
    with pytest.raises(AssertionError, match=complaint):
        judge_attempts(later, (statements, answer))


@pytest.mark.parametrize(
    ("next_key", "complaint"), [(2, "went back"), (3, "hand out 5 again"), (5, "hand out 5 again"), (6, "")]
)
def test_judge_requires_a_sequence_to_pass_the_keys_that_return(database, next_key, complaint):
    deleted = Change("members", {"uid": "1", "id": "5", "points": None, "nickname": None}, None)

    def attempt(_):
        database.execute("INSERT INTO members (uid, id) VALUES (1, 5)")
        database.execute(f"ALTER SEQUENCE members_id_seq RESTART {next_key}")
        return DONE

    with database.transaction(force_rollback=True):
        database.execute("ALTER SEQUENCE members_id_seq RESTART 3")
        with pytest.raises(AssertionError, match=complaint) if complaint else nullcontext():
            judge(database, Task([deleted]), attempt)
