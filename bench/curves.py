"""Growth curves as plain SVG, on log-log axes so that the slope shows how a cost scales.

The image is readable in light and dark mode. Lines differ in colour, dash pattern and marker, and each is
labelled at its end.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape

WIDTH, HEIGHT = 860, 300  # The size of one panel.
LEFT, RIGHT, TOP, BOTTOM = 70, 230, 44, 46  # The margins around a panel's axes.
LINE_HEIGHT = 16
STYLES = 6
COLOURS = {
    "light": ("#ffffff", "#1f2328", "#59636e", "#d8dee4",
              ("#0b57d0", "#b3261e", "#146c2e", "#8a4b00", "#6b2fb3", "#00696d")),
    "dark": ("#0d1117", "#e6edf3", "#9198a1", "#30363d",
             ("#7cacf8", "#f2a59d", "#6dd58c", "#e8b26a", "#c9a4f5", "#5fd4d8")),
}  # fmt: skip
DASHES = ("none", "7 3", "2 3", "9 3 2 3", "12 4", "4 2")
UNITS = ((10**6, "M"), (10**3, "k"))

Point = tuple[float, float]  # (rows, milliseconds); both must be positive.


@dataclass(frozen=True)
class Line:
    name: str
    points: Sequence[Point]


@dataclass(frozen=True)
class Panel:
    """One chart. `rows` is the label of the horizontal axis."""

    title: str
    rows: str
    lines: Sequence[Line]


def svg(title: str, description: str, panels: Sequence[Panel]) -> str:
    """Return an SVG document with the panels stacked vertically.

    `description` is the alternative text for screen readers. Raise `ValueError` if there is nothing to draw,
    or if a panel has more lines than there are line styles.
    """
    if not panels or any(not panel.lines or len(panel.lines) > STYLES for panel in panels):
        raise ValueError(f"each panel shows one to {STYLES} lines")
    height = HEIGHT * len(panels)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" '
        f'height="{height}" role="img" aria-labelledby="title description">',
        f'<title id="title">{escape(title)}</title>',
        f'<desc id="description">{escape(description)}</desc>',
        f"<style>{_style()}</style>",
        f'<rect class="paper" width="{WIDTH}" height="{height}"/>',
    ]
    for number, panel in enumerate(panels):
        parts += [f'<g transform="translate(0 {number * HEIGHT})">', *_panel(panel), "</g>"]
    return "\n".join([*parts, "</svg>\n"])


def described(panel: Panel) -> str:
    """Return a text description of the panel with the first and last point of each line."""
    told = []
    for line in panel.lines:
        (first, low), (last, high) = line.points[0], line.points[-1]
        told.append(f"{line.name}: {low:.3g} ms at {count(first)}, {high:.3g} ms at {count(last)}")
    return f"{panel.title}, by {panel.rows}. {'; '.join(told)}."


def count(value: float) -> str:
    """Format a number with a unit prefix, such as 1k, 10k or 1M."""
    for size, unit in UNITS:
        if value >= size:
            return f"{value / size:g}{unit}"
    return f"{value:g}"


def decades(values: Sequence[float]) -> tuple[int, int]:
    """Return the exponents of the powers of ten that enclose all values, at least one apart."""
    low, high = math.floor(math.log10(min(values))), math.ceil(math.log10(max(values)))
    return low, max(high, low + 1)


def spread_labels(wanted: Sequence[float], least: float, lowest: float) -> list[float]:
    """Return label positions that are close to `wanted` but do not overlap.

    Labels keep their order, are at least `least` apart, and are moved up so that none is below `lowest`, as
    far as there is space above. Smaller coordinates are higher in the image.
    """
    order = sorted(range(len(wanted)), key=lambda place: wanted[place])
    found = [0.0] * len(wanted)
    at = -math.inf
    for place in order:
        at = found[place] = max(wanted[place], at + least)
    limit = lowest
    for place in reversed(order):
        found[place] = min(found[place], limit)
        limit = found[place] - least
    return found


def _style() -> str:
    def of(theme: str) -> str:
        paper, ink, quiet, rule, lines = COLOURS[theme]
        own = " ".join(f".l{n}{{stroke:{c}}} .t{n}{{fill:{c}}}" for n, c in enumerate(lines))
        return (
            f".paper{{fill:{paper}}} text{{fill:{ink}}} .quiet{{fill:{quiet}}} .rule{{stroke:{rule}}} {own}"
        )

    fixed = (
        "text{font:13px system-ui,sans-serif} .title{font-weight:600} path,.line{fill:none;stroke-width:2}"
    )
    return f"{fixed} {of('light')} @media (prefers-color-scheme:dark){{{of('dark')}}}"


class _Scale:
    """A logarithmic mapping from values to coordinates between `start` and `end`."""

    def __init__(self, values: Sequence[float], start: float, end: float) -> None:
        self.low, self.high = decades(values)
        self._start, self._end = start, end

    def __call__(self, value: float) -> float:
        share = (math.log10(value) - self.low) / (self.high - self.low)
        return round(self._start + share * (self._end - self._start), 1)

    def ticks(self) -> Iterator[tuple[float, float]]:
        """Yield the value and coordinate of each power of ten."""
        for power in range(self.low, self.high + 1):
            yield 10.0**power, self(10.0**power)


def _panel(panel: Panel) -> Iterator[str]:
    points = [point for line in panel.lines for point in line.points]
    across = _Scale([point[0] for point in points], LEFT, WIDTH - RIGHT)
    up = _Scale([point[1] for point in points], HEIGHT - BOTTOM, TOP)
    yield f'<text class="title" x="{LEFT}" y="24">{escape(panel.title)}</text>'
    yield from _axes(panel, across, up)
    ends = [up(line.points[-1][1]) for line in panel.lines]
    labels = spread_labels(ends, LINE_HEIGHT, HEIGHT - BOTTOM)
    for style, (line, label) in enumerate(zip(panel.lines, labels, strict=True)):
        places = [(across(x), up(y)) for x, y in line.points]
        yield from _line(line.name, style, places, label)


def _axes(panel: Panel, across: _Scale, up: _Scale) -> Iterator[str]:
    bottom, right = HEIGHT - BOTTOM, WIDTH - RIGHT
    for value, y in up.ticks():
        yield f'<line class="rule" x1="{LEFT}" x2="{right}" y1="{y}" y2="{y}"/>'
        yield f'<text class="quiet" x="{LEFT - 8}" y="{y + 4}" text-anchor="end">{value:g} ms</text>'
    for value, x in across.ticks():
        yield f'<line class="rule" x1="{x}" x2="{x}" y1="{TOP}" y2="{bottom}"/>'
        yield f'<text class="quiet" x="{x}" y="{bottom + 18}" text-anchor="middle">{count(value)}</text>'
    middle, name = (LEFT + right) / 2, escape(panel.rows)
    yield f'<text class="quiet" x="{middle}" y="{bottom + 36}" text-anchor="middle">{name}</text>'


def _line(name: str, style: int, places: Sequence[Point], label: float) -> Iterator[str]:
    path = " L".join(f"{x} {y}" for x, y in places)
    yield f'<path class="l{style}" stroke-dasharray="{DASHES[style]}" d="M{path}"/>'
    for x, y in places:
        yield _mark(style, x, y)
    x, y = places[-1]
    yield f'<line class="l{style}" x1="{x + 7}" y1="{y}" x2="{x + 20}" y2="{label}"/>'
    yield f'<text class="t{style}" x="{x + 24}" y="{label + 4}">{escape(name)}</text>'


def _mark(style: int, x: float, y: float) -> str:
    """Return the marker for a data point: a circle, square or diamond, depending on the style."""
    shapes = (
        f'<circle class="t{style}" cx="{x}" cy="{y}" r="4"/>',
        f'<rect class="t{style}" x="{x - 3.5:g}" y="{y - 3.5:g}" width="7" height="7"/>',
        f'<rect class="t{style}" x="{x - 3.5:g}" y="{y - 3.5:g}" width="7" height="7" '
        f'transform="rotate(45 {x} {y})"/>',
    )
    return shapes[style % len(shapes)]
