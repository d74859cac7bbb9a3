"""In a shell, samples have the key, a title and the changed columns, within the terminal's width."""

import json
import re

import pytest

from dashboard.management import sample_text
from jobs.repair.engine.model.samples import Sample
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow

HASH = "5f4dcc3b5aa765d61d8327deb882cf99" * 2
BIO = "Has worked on the harbour for many years. " * 5
SETTINGS = [f"setting_{number}" for number in range(20)]
USERS = f"""
CREATE TABLE users (id int PRIMARY KEY, hashed_password text DEFAULT '{HASH}', login text,
    {", ".join(f"{name} text DEFAULT 'the default value'" for name in SETTINGS)},
    bio text DEFAULT '{BIO}Retired.', status text DEFAULT 'active');
INSERT INTO users (id, login) VALUES (1, 'ada'), (2, 'mei'), (3, 'tom');
CREATE TABLE flags (id int PRIMARY KEY, name text, {", ".join(f"{name} text" for name in SETTINGS)});
INSERT INTO flags VALUES (1, 'A name that is much longer than a narrow terminal is wide, and then some more')
"""
MISTAKE = f"""
UPDATE users SET status = 'locked' WHERE id = 1; UPDATE users SET bio = '{BIO}Fired.' WHERE id = 2;
DELETE FROM users WHERE id = 3; UPDATE flags SET {", ".join(f"{name} = 'enabled'" for name in SETTINGS)}
"""


def sample_lines(printed, table):
    """Return the heading and the rows of a table's samples."""
    block = re.search(rf"Sample rows of public\.{table}\b.*\n((?:.+\n)+)", printed)[1]
    return [line for line in block.splitlines() if line.startswith(("ACTION", "insert", "update"))]


def test_samples_fit_the_terminal_while_json_and_downloads_keep_everything(repairs, monkeypatch, tmp_path):
    shop = repairs.start(USERS)
    mistake = shop.commit(MISTAKE)
    shop.run("UPDATE users SET status = 'banned' WHERE id = 1")
    job = str(repairs.repair(f"--transaction={mistake}", "--preview").id)

    for width in (40, 80, 120):
        monkeypatch.setenv("COLUMNS", str(width))
        printed = repairs.call("wait_job", job).out
        lines = [*sample_lines(printed, "users"), *sample_lines(printed, "flags")]
        assert len(lines) == 6
        assert max(map(len, lines)) <= width
        assert HASH[:8] not in printed
    head, *rows = sample_lines(printed, "users")
    assert head.split() == ["ACTION", "id", "login", "bio", "status"]
    assert re.search(r"1 +ada .*active -> banned", "\n".join(rows))
    assert re.search(r"2 +mei .*Retired\. -> .*Fired\.", "\n".join(rows))  # These differ only at the end.
    assert re.search(r"3 +tom", "\n".join(rows))

    assert "`--verbosity 2`" in printed
    whole = repairs.call("wait_job", job, "--verbosity", "2").out
    samples = json.dumps(repairs.call("wait_job", job, "--json").objects[0]["samples"])
    monkeypatch.chdir(tmp_path)
    repairs.call("job", "skipped-rows", job)
    (download,) = tmp_path.glob("skipped-rows-*.csv")
    assert HASH not in whole
    assert HASH in samples
    assert HASH in download.read_text()
    for output in (whole, samples, download.read_text()):
        assert SETTINGS[-1] in output
        assert f"{BIO}Retired." in output


def test_wide_rows_are_fitted_in_few_attempts(monkeypatch):
    columns = [f"column_{number}" for number in range(100)]
    samples = [Sample("public.wide", "insert", columns, ["a long enough value"] * 100, None, columns[:1])] * 5
    attempts, table = [], sample_text._table

    def counting(*arguments, **options):
        attempts.append(arguments)
        return table(*arguments, **options)

    monkeypatch.setattr(sample_text, "_table", counting)
    monkeypatch.setenv("COLUMNS", "300")
    head = sample_text.format_samples(samples, is_whole=False)[2]
    assert 280 < len(head) <= 300
    assert len(attempts) <= 20


def test_samples_of_many_tables_are_printed_only_on_request():
    samples = [Sample(f"t{number}.users", "insert", ["id"], ["1"], None, ["id"]) for number in range(250)]
    brief, whole = ("\n".join(sample_text.format_samples(samples, is_whole=one)) for one in (False, True))
    assert (brief.count("Sample rows of"), whole.count("Sample rows of")) == (20, 250)
    assert "230 more tables" in brief
