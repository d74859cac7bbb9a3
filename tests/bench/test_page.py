"""The benchmark page is generated from the stored results, between two markers."""

from __future__ import annotations

import json
from dataclasses import dataclass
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


def test_benchmark_results_replace_only_the_text_between_the_page_markers(tmp_path: Path) -> None:
    rows = [
        ["5 MB", "bare", "bare", 1.5, 1, 1, 1],
        ["5 MB", "ours", "bare", 1.6, 0.89, 0.85, 1.1],
        ["5 MB", "only small", "bare", 3, 2, 2, 2],
        ["50 MB", "bare", "bare", 15, 1, 1, 1],
        ["50 MB", "ours", "bare", 12, 0.8, 0.7, 0.9],
    ]
    heads = ["size", "way", "baseline", "seconds", "ratio", "lowest", "highest"]
    result = stored("idle") | {
        "bench": "speed",
        "facts": {"server": "17.1", "rounds": 3, "tables": "3 MB and 30 MB"},
        "sections": [{"title": "Comparisons", "heads": heads, "rows": rows}],
    }
    (tmp_path / "speed.json").write_text(json.dumps(result))
    file = tmp_path / "page.md"
    file.write_text(f"by hand\n\n{page.BEGIN}\nof the last time\n{page.END}\n\nby hand, too\n")
    for _ in range(2):  # again, it is the same page
        page.write(tmp_path, file)
        text = file.read_text()
        assert text.startswith("by hand\n")
        assert text.endswith("\nby hand, too\n")
        assert "of the last time" not in text
        assert "| Method | 5 MB | Ratio | 50 MB | Ratio |\n" in text
        assert "| bare | 1.50 s | baseline | 15.00 s | baseline |" in text
        assert text.count("| ours | 1.60 s | 1.07 (0.85 to 1.10, within noise) | 12.00 s |") == 1
        assert "| 12.00 s | 0.80 (0.70 to 0.90) |" in text
        assert "| only small | 3.00 s | 2.00 (2.00 to 2.00) |  |  |" in text
        assert "3 MB and 30 MB" in text
        assert f"(`speed`, {result['at'][:10]}, {result['machine']['load']})" in text


def test_published_benchmark_page_matches_the_stored_results() -> None:
    text = page.PAGE.read_text(encoding="utf-8")
    results = [stored(file.stem) for file in page.RESULTS.glob("*.json")]
    assert text == page.replace_between_markers(text, page.rendered(results))
    assert {result["bench"] for result in results} >= set(SECTIONS)
    assert {result["bench"] for result in results} <= {bench.name for bench in SUITE}


def test_each_machine_is_stated_once_with_its_benchmarks_and_their_dates() -> None:
    machine = stored("idle")["machine"]
    runs = [("idle", 1, 3), ("fleet", 1, 96), ("memory", 1, 3), ("scale", 2, 3)]
    results = [
        stored(name) | {"at": f"2026-03-0{day}", "machine": machine | {"cores": cores}}
        for name, day, cores in runs
    ]
    groups = page.rendered(results).split("Measured on ")[1:]
    assert [group.split()[0] for group in groups] == ["96", "3"]
    assert [group.split("`")[1::2] for group in groups] == [["fleet"], ["idle", "memory", "scale"]]
    assert "`memory`, 2026-03-01" in groups[1]
    assert "`scale`, 2026-03-02" in groups[1]


def test_benchmark_page_without_markers_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    file = tmp_path / "page.md"
    file.write_text("by hand")
    with pytest.raises(ValueError, match="lacks"):
        page.write(page.RESULTS, file)
    assert file.read_text() == "by hand"


def test_benchmark_page_has_its_markers_and_every_benchmark_has_a_module() -> None:
    assert page.replace_between_markers(page.PAGE.read_text(encoding="utf-8"), "")
    names = [bench.name for bench in SUITE]
    assert len(names) == len(set(names))
    for bench in SUITE:
        assert Path(f"{bench.module.replace('.', '/')}.py").exists(), bench
