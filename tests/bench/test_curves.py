from __future__ import annotations

import re
from xml.etree import ElementTree  # nosec B405  # reads only what the test has made

import pytest

from bench.curves import STYLES, Line, Panel, count, decades, described, spread_labels, svg

SPACE = "{http://www.w3.org/2000/svg}"
FLAT = Line("claim & run", [(1e3, 2.0), (1e4, 2.0), (1e6, 2.0)])
STEEP = Line("reads all", [(1e3, 0.3), (1e4, 3.0), (1e6, 300.0)])
PANEL = Panel("The queue", "finished jobs", [FLAT, STEEP])


def drawn(*panels: Panel) -> ElementTree.Element:
    return ElementTree.fromstring(svg("Growth", "How costs grow.", panels or (PANEL,)))  # noqa: S314  # nosec B314


def path_of(picture: ElementTree.Element, style: int) -> list[tuple[float, float]]:
    (found,) = (each for each in picture.iter(f"{SPACE}path") if each.get("class") == f"l{style}")
    numbers = [float(number) for number in re.findall(r"[\d.]+", found.get("d") or "")]
    return list(zip(numbers[::2], numbers[1::2], strict=True))


def test_chart_draws_a_constant_cost_as_a_horizontal_line() -> None:
    assert len({y for _, y in path_of(drawn(), 0)}) == 1


def test_log_log_chart_draws_linear_growth_as_a_straight_line() -> None:
    (x1, y1), (x2, y2), (x3, y3) = path_of(drawn(), 1)
    assert x1 < x2 < x3
    assert y1 > y2 > y3, "upwards is smaller"
    assert (y1 - y2) / (x2 - x1) == pytest.approx((y2 - y3) / (x3 - x2), rel=0.02)


def test_chart_has_a_title_and_description_for_screen_readers() -> None:
    picture = drawn()
    assert picture.get("role") == "img"
    named = {each.get("id"): each.text for each in picture if each.get("id")}
    assert [named[name] for name in (picture.get("aria-labelledby") or "").split()] == [
        "Growth",
        "How costs grow.",
    ]
    words = described(PANEL)
    assert words.startswith("The queue, by finished jobs.")
    assert "claim & run: 2 ms at 1k, 2 ms at 1M" in words
    assert "reads all: 0.3 ms at 1k, 300 ms at 1M" in words


def test_chart_lines_have_labels_and_distinct_dash_patterns() -> None:
    picture = drawn()
    assert {"claim & run", "reads all"} <= {each.text for each in picture.iter(f"{SPACE}text")}
    assert len({each.get("stroke-dasharray") for each in picture.iter(f"{SPACE}path")}) == 2


def test_chart_defines_colours_for_light_and_dark_mode() -> None:
    style = next(drawn().iter(f"{SPACE}style")).text or ""
    light, dark = style.split("@media (prefers-color-scheme:dark)")
    for each in (".paper", "text", ".rule", *(f".l{number}" for number in range(STYLES))):
        assert each in light
        assert each in dark


def test_chart_points_are_within_the_svg_bounds() -> None:
    picture = drawn(PANEL, PANEL)
    _, _, width, height = (float(number) for number in (picture.get("viewBox") or "").split())
    assert height == 2 * float(drawn().get("height") or 0)
    for style in (0, 1):
        for x, y in path_of(drawn(), style):
            assert 0 < x < width
            assert 0 < y < height / 2


def test_chart_panel_with_no_lines_or_too_many_is_refused() -> None:
    for lines in ([], [FLAT] * (STYLES + 1)):
        with pytest.raises(ValueError, match="lines"):
            svg("Growth", "", [Panel("The queue", "jobs", lines)])


@pytest.mark.parametrize(
    ("values", "expected"),
    [([2.0, 30.0], (0, 2)), ([1.0, 10.0], (0, 1)), ([5.0], (0, 1)), ([10.0], (1, 2)), ([0.02], (-2, -1))],
)
def test_an_axis_goes_from_one_power_of_ten_to_another(
    values: list[float], expected: tuple[int, int]
) -> None:
    assert decades(values) == expected


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        ([10, 100], [10, 100]),  # room enough
        ([50, 52, 51], [50, 70, 60]),  # in the order of what they name
        ([95, 99], [90, 100]),  # none below the lowest
        ([99, 99, 99], [80, 90, 100]),
    ],
)
def test_chart_labels_are_moved_so_that_they_do_not_overlap(
    wanted: list[float], expected: list[float]
) -> None:
    assert spread_labels(wanted, 10, 100) == expected


@pytest.mark.parametrize(("value", "text"), [(100, "100"), (1000, "1k"), (1500, "1.5k"), (10**6, "1M")])
def test_chart_counts_are_abbreviated_with_k_and_m(value: int, text: str) -> None:
    assert count(value) == text
