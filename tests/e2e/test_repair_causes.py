"""A user reverts a script whose preview has a merged value, a blocking row, and audit rows."""

from playwright.sync_api import expect

from tests.e2e.flows import PATIENCE, see_completed, see_preview
from tests.e2e.test_repair import confirm, inspect, table_line
from tests.e2e.test_transaction_runs import shop as shop
from tests.e2e.walking import LOOKS, log_in
from tests.jobs.pitr.recovering import complete_queued

TEAMS = """
CREATE TABLE users (id serial PRIMARY KEY, name text UNIQUE);
CREATE TABLE posts (id serial PRIMARY KEY, user_id int REFERENCES users ON DELETE CASCADE, title text);
CREATE TABLE teams (id int PRIMARY KEY, name text, settings jsonb);
CREATE TABLE audit_log (id serial PRIMARY KEY, action text, object_id int);
INSERT INTO users (name) VALUES ('ann'), ('mei');
INSERT INTO posts (user_id, title) SELECT 1, 'Post ' || n FROM generate_series(1, 98) n;
INSERT INTO teams VALUES (1, 'Harbour', '{"owner": "ann", "theme": "light", "limits": {"seats": 25}}')
"""
MISTAKE = """
DELETE FROM users WHERE name = 'ann'; INSERT INTO audit_log (action, object_id) VALUES ('user.deleted', 1);
UPDATE teams SET settings = jsonb_set(settings - 'owner', '{limits,seats}', '24')
"""


def test_row_in_the_way_is_reverted_too_and_a_later_key_and_the_audit_row_stay(open_page, shop):
    shop.run(TEAMS)
    shop.back_up()
    mistake = shop.commit(MISTAKE)
    shop.run("INSERT INTO users (name) VALUES ('ann')")
    shop.run("""UPDATE teams SET settings = settings || '{"theme": "dark"}'""")
    shop.store()
    page = open_page(*LOOKS[0])
    log_in(page)
    page.goto(f"/admin/jobs/repair/?server={shop.server.pk}&transaction={mistake}")

    def run_queued_job():
        expect(page.get_by_text("Cancel …")).to_be_visible(timeout=PATIENCE)
        complete_queued()

    page.get_by_role("button", name="Preview").click()
    run_queued_job()
    see_preview(page)
    expect(page.get_by_role("heading", name="1 conflict, which blocks 98 rows")).to_be_visible()
    table_line(page, "teams").click()
    expect(page.get_by_role("cell", name="limits.seats old 25 current 24")).to_be_visible()
    inspect(page, "causes")

    page.get_by_role("button", name="Also revert the transaction that wrote it").click()
    run_queued_job()
    see_preview(page)
    expect(page.locator("#conflicts")).to_have_count(0)
    confirm(page, "shop", "Apply")
    run_queued_job()
    see_completed(page)
    assert shop.run("SELECT count(*) FROM posts JOIN users u ON u.id = user_id WHERE name = 'ann'") == [98]
    assert shop.run("SELECT settings FROM teams") == [
        {"owner": "ann", "theme": "dark", "limits": {"seats": 25}}
    ]
    assert shop.run("SELECT action FROM audit_log") == ["user.deleted"]
