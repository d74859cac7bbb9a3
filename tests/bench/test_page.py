"""The benchmark page is generated from the stored results, between two markers."""

from __future__ import annotations

import json
import shutil
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from bench import page
from bench.figures import SECTIONS
from bench.report import Aim, Section, at_least, at_most, conclude, ratio_with_range
from bench.suite import SUITE


@dataclass(frozen=True)
class Row:
    way: str
    from_enqueueing: float


@pytest.fixture
def results(tmp_path: Path) -> Path:
    """Write one benchmark's results and return their directory."""
    sections = [Section("Each way", [Row("bare", 1.5), Row("ours", 1.6)], "Seconds.")]
    aims = [at_most("ours / bare", 1.0667, 1.05, "x", "1 to 1.1"), at_least("jobs", 12, 10)]
    conclude("backup", sections, aims, tmp_path / "backup.json", database="5 MB")
    return tmp_path


def test_performance_target_reports_whether_it_is_met() -> None:
    assert at_most("a", 1.05, 1.05, "x") == Aim("a", "<= 1.05x", "1.05x", met=True)
    assert at_most("a", 1.06, 1.05).met is False
    assert at_least("a", 2, 2, " ms", "1 to 3") == Aim("a", ">= 2 ms", "2 ms (1 to 3)", met=True)
    assert at_least("a", 1.99, 2).met is False


def test_ratio_is_that_of_the_median_times() -> None:
    assert ratio_with_range([1, 3, 4], [2, 1, 5]) == (1.5, 0.5, 3)


def test_printed_benchmark_results_match_the_saved_json(
    capsys: pytest.CaptureFixture[str], results: Path
) -> None:
    printed = capsys.readouterr().out
    content = json.loads((results / "backup.json").read_text())
    assert "| ours | 1.6 |" in printed
    assert "| method | from enqueueing |\n| --- | --: |\n| bare | 1.5 |" in printed
    assert "Seconds." in printed
    assert "ours / bare: 1.067x (1 to 1.1), target <= 1.05x: MISSED" in printed
    assert content["facts"] == {"database": "5 MB"}
    assert content["sections"][0]["heads"] == ["way", "from enqueueing"]
    assert [aim["met"] for aim in content["aims"]] == [False, True]


def stored(name: str) -> Any:
    return json.loads((page.RESULTS / f"{name}.json").read_text())


def test_benchmark_results_replace_only_the_text_between_the_markers(tmp_path: Path) -> None:
    rows = [[5, "backup", "bare", 1.0, 0, 0], [5, "backup", "pgbr", 9.0, 900, 0]]
    rows += [[1500, "backup", "bare", 15.0, 0, 0], [1500, "backup", "pgbr", 12.0, 180, 7]]
    heads = ["size", "job", "way", "seconds", "memory", "scratch"]
    result = stored("sizes") | {"sections": [{"title": "Jobs", "heads": heads, "rows": rows}]}
    (tmp_path / "sizes.json").write_text(json.dumps(result))
    file, readme = tmp_path / "page.md", tmp_path / "README.md"
    for each in (file, readme):
        each.write_text(f"by hand\n\n{page.BEGIN}\nof the last time\n{page.END}\n\nby hand, too\n")
    for _ in range(2):  # The second time changes nothing.
        page.write(tmp_path, file, readme)
        for each in (file, readme):
            assert each.read_text().startswith("by hand\n")
            assert each.read_text().endswith("\nby hand, too\n")
            assert "of the last time" not in each.read_text()
        assert file.read_text().count("| Backup | bare | 12.0 | 0.80 | 180 | 7 |") == 1
        assert f"`sizes` on {result['at'][:10]}" in file.read_text()
        assert readme.read_text().count("| Backup | bare | 0.80 |") == 1
        assert "at most 180 MB" in readme.read_text()


def test_published_figures_match_the_stored_results(tmp_path: Path) -> None:
    copies = [Path(shutil.copy(each, tmp_path)) for each in (page.PAGE, page.README)]
    page.write(page.RESULTS, *copies)
    assert copies[0].read_text() == page.PAGE.read_text()
    assert copies[1].read_text() == page.README.read_text()


def test_only_the_results_that_the_page_shows_are_stored() -> None:
    assert {file.stem for file in page.RESULTS.iterdir()} == set(SECTIONS)
    saved = {page.result_file(bench.name) for bench in SUITE}
    assert {file for file in saved if file.parts[0] != "var"} == set(page.RESULTS.iterdir())


def test_command_on_the_page_runs_all_of_its_benchmarks() -> None:
    assert f'make bench ONLY="{" ".join(SECTIONS)}"' in page.PAGE.read_text()


def test_page_does_not_hide_a_second_machine() -> None:
    machine = stored("idle")["machine"]
    runs = [("idle", 3), ("sizes", 96), ("distance", 3)]
    results = [stored(name) | {"machine": machine | {"cores": cores}} for name, cores in runs]
    groups = page.rendered(results).split("Measured on ")[1:]
    assert [group.split()[0] for group in groups] == ["96", "3"]
    assert [group.split("`")[1::2] for group in groups] == [["sizes"], ["distance", "idle"]]


def test_benchmark_page_without_markers_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    file = tmp_path / "page.md"
    file.write_text("by hand")
    with pytest.raises(ValueError, match="lacks"):
        page.write(page.RESULTS, file, file)
    assert file.read_text() == "by hand"


def test_benchmark_page_has_its_markers_and_every_benchmark_has_a_module() -> None:
    assert page.replace_between_markers(page.PAGE.read_text(encoding="utf-8"), "")
    names = [bench.name for bench in SUITE]
    assert len(names) == len(set(names))
    for bench in SUITE:
        assert find_spec(bench.module), bench
