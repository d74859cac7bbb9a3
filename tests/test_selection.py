"""pytest runs a small project in a real Git repository, whose tests write down that they ran."""

import os
import shutil
import subprocess
import sys
from textwrap import dedent

import pytest

from tests.debian import program
from tests.environment import CHECKOUT
from tests.selection import costs, recording
from tests.selection.costs import SECONDS_PER_MINUTE, Case, Cost

pytestmark = pytest.mark.slow

FILES = {
    ".gitignore": "/var/\n/ran\n__pycache__/\n",
    "pytest.ini": "[pytest]\npythonpath = .\nmarkers =\n slow\n exhaustive\n",
    "conftest.py": """
        def pytest_runtest_call(item):
            with open("ran", "a") as file:
                file.write(item.name.removeprefix("test_") + "\\n")
        """,
    "jobs/backup/dump.py": "LEVEL = 1\n",
    "jobs/repair/rows.py": "TEMPLATE = 'common/list.html'\nSCRIPT = 'plan.sql'\n",
    "jobs/plan.sql": "SELECT 1\n",
    "templates/common/list.html": "{% include 'common/item.html' %}\n",
    "templates/common/item.html": "<li>\n",
    "pgbr/sizes.py": "MB = 1\n",
    "docs/page.md": "Text\n",
    "tests/always.txt": "quick tests/test_basics.py::test_smoke\nmerge   test_contract\n",
    "tests/tiers.txt": "all tests/test_basics.py::test_sweep\n",
    "tests/test_basics.py": """
        def test_tiny(): ...
        def test_cheap(): ...
        def test_smoke(): ...
        def test_contract(): ...
        def test_sweep(): ...
        """,
    "tests/jobs/backup/test_dumps.py": """
        import pytest
        START, LIMIT = 0, 1
        def helper(): return LIMIT
        def test_compression(): helper()


        def test_encryption(): ...
        """,
    "tests/jobs/repair/test_reverts.py": "def test_revert(): ...\n",
    "tests/web/test_pages.py": "def test_download():\n    if False:\n        from pgbr import sizes\n",
}
MINUTE = Cost(SECONDS_PER_MINUTE)
COSTS = {
    "tests/test_basics.py": {
        "test_tiny": Cost(0.01),
        "test_cheap": Cost(0.5),
        "test_smoke": Cost(5),
        "test_contract": Cost(5),
        "test_sweep": Cost(0.01, ci_cases=0),
    },
    "tests/jobs/backup/test_dumps.py": {"test_compression": MINUTE, "test_encryption": MINUTE},
    "tests/jobs/repair/test_reverts.py": {"test_revert": MINUTE},
    "tests/web/test_pages.py": {"test_download": MINUTE},
}
QUICK = {"tiny", "smoke"}
ALWAYS = QUICK | {"cheap", "contract"}
EXPENSIVE = {"compression", "encryption", "revert", "download"}
DUMPS = "tests/jobs/backup/test_dumps.py"


class Project:
    def __init__(self, root):
        self.root = root
        self.output = ""

    def append(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / path).open("a") as file:
            file.write(dedent(text))

    def replace(self, path, old, new):
        (self.root / path).write_text((self.root / path).read_text().replace(old, new))

    def git(self, *arguments):
        command = [program("git", "git"), "-c", "user.name=test", "-c", "user.email=test@example.org"]
        return subprocess.check_output([*command, *arguments], cwd=self.root, env={}, text=True)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--quiet", "--allow-empty", "--message=Change")

    def run(self, options, status=0):
        """Run pytest, and return the names of the tests that ran."""
        (self.root / "ran").write_text("")
        plugins = ["--disable-plugin-autoload", "-pxdist.plugin", "-ptests.selection.plugin"]
        result = subprocess.run(
            [sys.executable, "-m", "pytest", "--import-mode=importlib", *plugins, *options.split()],
            cwd=self.root,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(CHECKOUT)},
            capture_output=True,
            text=True,
        )
        self.output = result.stdout + result.stderr
        assert result.returncode == status, self.output
        return set((self.root / "ran").read_text().split())


@pytest.fixture
def project(tmp_path):
    made = Project(tmp_path / "my project")
    for path, text in FILES.items():
        made.append(path, text)
    costs.write(made.root, COSTS)
    made.git("init", "--quiet")
    made.git("add", "tests")  # No test comes with a line of the product.
    made.git("commit", "--quiet", "--message=Add tests")
    made.commit()
    made.append("tests/base.txt", made.git("rev-parse", "HEAD"))
    return made


def test_quick_tier_needs_no_git_and_imports_no_file_without_a_quick_test(project):
    shutil.rmtree(project.root / ".git")
    project.append(DUMPS, "raise SystemError\n")
    project.append("tests/test_new.py", "import pytest\ndef test_new(): ...\n")
    project.append("tests/test_new.py", "@pytest.mark.slow\ndef test_long(): ...\n")

    assert project.run("--tier quick") == QUICK | {"new"}


@pytest.mark.parametrize(
    ("path", "text", "nearest"),
    [
        ("jobs/repair/rows.py", "X = 1", "revert"),
        ("jobs/repair/größe neu.py", "X = 1", "revert"),
        ("jobs/backup/dump.py", "ENCRYPTED = True", "encryption"),
        ("pgbr/sizes.py", "X = 1", "download"),
        ("templates/common/item.html", "<b>", "revert"),
        ("jobs/plan.sql", ";", "revert"),
        ("tests/web/conftest.py", "X = 1", "download"),
    ],
)
def test_a_budget_for_one_expensive_test_goes_to_the_nearest(project, path, text, nearest):
    project.append(path, text)

    assert project.run("--tier merge --minutes 1.5") == ALWAYS | {nearest}


@pytest.mark.parametrize("edit", ["LEVEL = 1\n", "", "LEVEL = 2\nX = 1"])
def test_the_test_that_came_with_a_changed_line_is_nearest_even_after_a_move(project, edit):
    project.replace("jobs/backup/dump.py", "1", "2")
    project.replace("tests/jobs/repair/test_reverts.py", "...", "pass")
    project.commit()
    project.git("mv", "jobs/backup/dump.py", "jobs/backup/moved.py")
    project.commit()
    (project.root / "jobs/backup/moved.py").write_text(edit)

    assert project.run("--tier merge --minutes 1.5 --since HEAD") == ALWAYS | {"revert"}


def test_a_large_change_does_not_crowd_out_a_small_one(project):
    for number in range(5):
        project.append(f"jobs/backup/new_{number}.py", "compression = encryption = 1\n" * 100)
    (project.root / "pgbr/sizes.py").unlink()

    assert "download" in project.run("--tier merge --minutes 2.5")


def test_a_fresh_clone_makes_the_same_choice_in_parallel_and_reports_the_rest(project, tmp_path):
    project.append("jobs/repair/rows.py", "X = 1")
    uncommitted = project.run("--tier merge --minutes 2.5")
    project.commit()
    project.commit()
    project.git("clone", "--quiet", ".", tmp_path / "clone")
    clone = Project(tmp_path / "clone")

    assert clone.run("--tier merge --minutes 2.5 -n 2") == uncommitted
    assert "Left out, of other files: 2 tests, about 2.0 minutes." in clone.output
    listed = (clone.root / "var/left-out.txt").read_text().splitlines()
    assert {line.rpartition("::test_")[2] for line in listed} == EXPENSIVE - uncommitted | {"sweep"}


def test_changed_tier_adds_only_the_tests_of_files_changed_since_the_commit(project):
    project.append("jobs/backup/dump.py", "X = 1")
    project.commit()
    project.append("jobs/repair/rows.py", "X = 1")
    project.append("docs/page.md", "A download")

    assert project.run("--tier changed --since HEAD") == QUICK | {"revert"}
    assert project.run("--tier changed") == QUICK | {"revert", "compression", "encryption"}


@pytest.mark.parametrize(
    ("old", "new", "edited"),
    [
        ("...", "assert LIMIT", {"encryption"}),
        ("0, 1", "0, 2", {"compression"}),
        (
            "def helper",
            "@pytest.fixture(autouse=True)\ndef clean(): ...\ndef helper",
            {"compression", "encryption"},
        ),
        ("def test_encryption()", "class TestKeys:\n    def test_method(self)", {"method"}),
        ("test_encryption", "test_keys", {"keys"}),
        ("...", "...  # A comment", set()),
    ],
)
def test_edited_tests_run_beyond_the_budget(project, old, new, edited):
    project.replace(DUMPS, old, new)

    assert project.run("--tier merge --minutes 0") == ALWAYS | edited


def test_a_new_row_in_another_modules_table_edits_the_tests_that_it_parametrizes(project):
    project.append("tests/codecs.py", "CODECS = ['gzip']\n")
    # In this project, `tests` cannot be imported, because it is the package of the plugin.
    project.append(
        DUMPS, "import pytest\nCODECS = ['zstd']\nif False:\n    from tests.codecs import CODECS\n"
    )
    project.append(DUMPS, "@pytest.mark.parametrize('codec', CODECS)\ndef test_codec(codec): ...\n")
    project.commit()
    project.replace("tests/codecs.py", "gzip", "zstd")

    assert project.run("--tier merge --minutes 0 --since HEAD") == ALWAYS | {"codec[zstd]"}


def test_edited_tests_add_at_most_twenty_minutes_and_no_exhaustive_test(project):
    project.replace("tests/test_basics.py", "test_sweep(): ...", "test_sweep(): pass")
    for number in range(30):
        project.append(DUMPS, f"def test_new_{number}(): ...\n")

    added = project.run("--tier merge --minutes 2.5") - ALWAYS

    assert len(added) == 22
    assert all(name.startswith("new_") for name in added)
    assert "Left out, new or edited: 8 tests" in project.output
    assert "Left out, exhaustive and edited: 1 test," in project.output


def test_a_shared_fixture_is_charged_once_for_its_file(project):
    shared = Cost(2, fixtures=SECONDS_PER_MINUTE)
    costs.write(project.root, COSTS | {DUMPS: {"test_compression": shared, "test_encryption": shared}})
    project.append("jobs/backup/dump.py", "X = 1")

    assert project.run("--tier merge --minutes 1.5") == ALWAYS | {"compression", "encryption"}


@pytest.mark.parametrize(("tier", "exhaustive"), [("ci", set()), ("all", {"sweep"})])
def test_parts_have_each_test_once_even_if_tests_are_added_between_them(project, tier, exhaustive):
    project.append("tests/test_new.py", "def test_new(): ...\n")
    first = project.run(f"--tier {tier} --part 1/2")
    project.append("tests/web/test_pages.py", "def test_a(): ...\ndef test_b(): ...\n")
    second = project.run(f"--tier {tier} --part 2/2") - {"a", "b"}

    assert first | second == ALWAYS | EXPENSIVE | exhaustive | {"new"}
    assert first & second == set()
    assert len(first & EXPENSIVE) == 2


@pytest.mark.parametrize("processes", [0, 2])
def test_recording_separates_shared_fixtures_and_keeps_what_it_did_not_measure(project, processes):
    (project.root / "tests/web/test_pages.py").unlink()
    half_failing = "@pytest.mark.parametrize('n', [0, 1])\ndef test_encryption(n): assert n"
    project.replace(DUMPS, "def test_encryption(): ...", half_failing)
    source = """
        import pytest, time
        @pytest.fixture(scope="module")
        def server(): time.sleep(2)
        @pytest.mark.parametrize("n", [1, pytest.param(2, marks=pytest.mark.exhaustive)])
        def test_timed(server, n): time.sleep(0.1)
        """
    project.append("tests/test_new.py", source)

    project.run(f"--tier ci --record-costs -n {processes}", status=1)

    table = costs.read(project.root)
    timed = table["tests/test_new.py"]["test_timed"]
    assert 0.1 <= timed.seconds < 2 <= timed.fixtures
    assert (timed.ci_cases, timed.cases, timed.estimated) == (1, 2, False)
    assert table[DUMPS]["test_compression"].seconds < MINUTE.seconds
    assert table[DUMPS]["test_encryption"].seconds == MINUTE.seconds
    assert "tests/web/test_pages.py" not in table


def test_recording_charges_a_shared_fixture_once_for_all_cases(project):
    source = """
        import pytest, time
        @pytest.fixture(scope="module")
        def server(): time.sleep(0.5)
        @pytest.fixture(scope="class", autouse=True)
        def like_pytest_django(): ...
        def test_one(server): ...
        @pytest.mark.parametrize("n", range(5))
        def test_five(server, n): ...
        """
    project.append("tests/test_new.py", source)

    project.run("--tier ci --record-costs")

    recorded = costs.read(project.root)["tests/test_new.py"]
    assert recorded["test_five"].fixtures == recorded["test_one"].fixtures >= 0.5


def test_recording_on_a_faster_machine_keeps_the_tables_scale(project):
    cases = [Case(f"{DUMPS}::test_compression[{number}]", Cost(6), "ci") for number in range(20)]
    cases.append(Case(f"{DUMPS}::test_encryption", Cost(1), "ci"))

    recording.update(project.root, cases, {case.node_id: (2, 0) for case in cases})

    assert [cost.seconds for cost in costs.read(project.root)[DUMPS].values()] == [6, 6]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--tier merge --since missing", "cannot find the commit 'missing'"),
        ("--tier all --part 9/8", "there is no part 9/8"),
        (f"--record-costs {DUMPS}::test_encryption[1]", "recorded for whole functions"),
    ],
)
def test_an_invalid_selection_is_refused_before_any_test_runs(project, options, message):
    assert project.run(options, status=pytest.ExitCode.USAGE_ERROR) == set()
    assert message in project.output


@pytest.mark.parametrize("path", ["tests/costs.txt", "tests/always.txt"])
def test_a_merge_conflict_is_refused_with_its_line(project, path):
    (project.root / path).write_text("# A comment\n<<<<<<< HEAD\n")

    assert project.run("--tier quick", status=pytest.ExitCode.USAGE_ERROR) == set()
    assert f"{path}:2" in project.output


@pytest.mark.parametrize("path", ["tests/base.txt", "tests/always.txt"])
def test_a_file_from_windows_is_read_or_its_encoding_is_named(project, path):
    text = (project.root / path).read_text()
    (project.root / path).write_text(text, encoding="utf-8-sig", newline="\r\n")
    assert project.run("--tier merge --minutes 0") == ALWAYS

    (project.root / path).write_text(text, encoding="utf-16")
    project.run("--tier merge", status=pytest.ExitCode.USAGE_ERROR)
    assert f"{path} is in UTF-16" in project.output
