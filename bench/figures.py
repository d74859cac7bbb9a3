"""The figures that docs/benchmarks.md shows for each benchmark, with their methods.

Each function takes one result, as saved by `bench.report.conclude`, and returns Markdown paragraphs.
Performance targets and diagnostic columns stay in the JSON.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from bench.report import format_range, markdown
from bench.shapes.growth import PARTIES

Result = Mapping[str, Any]
Row = dict[str, Any]
REPAIR_NOTE = (
    "Single rows belong to a table like pgbench's accounts, which fills the database. The stated WAL lies "
    "between the base backup and the checkpoint before the mistake."
)
REPAIR_COSTS = {
    "time (s)": "{:.1f} s",
    "writers' wait (round trips)": "Writers waited {:.0f} round trips",
    "writers' wait for the Undo (round trips)": "{:.0f} for the Undo",
    "longest wait of a writer of those rows / bare UPDATE": (
        "Writers of those rows waited {:.1f} times as long as the `UPDATE` took"
    ),
    "longest wait of a writer of other rows / bare UPDATE": "other writers {:.2f} times",
    "preview (s)": "{:.1f} s of that for the preview",
    "growth of the worker (MB)": "the worker grew by {:.0f} MB",
    "scratch space (MB)": "{:.0f} MB of scratch space",
    "growth of the server's disk (MB)": "{:.0f} MB on the server's disk",
}


def _rows(result: Result, title: str) -> list[Row]:
    """Return the rows, keyed by column, of the one section whose title contains `title`."""
    matches = [section for section in result["sections"] if title in section["title"]]
    if len(matches) != 1:
        raise ValueError(f"The {result['bench']} result has {len(matches)} tables titled {title!r}, not one.")
    (section,) = matches
    return [dict(zip(section["heads"], row, strict=True)) for row in section["rows"]]


def _ratio(time: float, baseline: float, row: Row) -> str:
    """Return the ratio of two median times, followed by the range of the rounds' ratios in `row`."""
    # A ratio of medians is always within that range. Only the rounding of stored times can move it outside.
    ratio = min(max(time / baseline, row["lowest"]), row["highest"])
    return f"{ratio:.2f} ({format_range(row['lowest'], row['highest'])})"


def _rounds(result: Result) -> str:
    facts = result["facts"]
    times = "once" if facts["rounds"] == 1 else f"{facts['rounds']} times"
    return f"Each method ran {times} on PostgreSQL {facts['server']}."


def _largest_runs(result: Result) -> dict[str, tuple[Row, Row]]:
    """Return the baseline's row and pgbr's for each job of `bench.sizes`, at its largest size."""
    runs: dict[str, list[Row]] = {}
    for row in _rows(result, "Jobs"):
        runs.setdefault(row["job"].capitalize(), []).append(row)
    return {job: (bare, ours) for job, (*_, bare, ours) in runs.items()}


def headline(result: Result) -> list[str]:
    """Return the README's summary of the result of `bench.sizes`."""
    rows = []
    peak = 0
    for job, (bare, ours) in _largest_runs(result).items():
        rows.append([job, bare["way"], f"{ours['seconds'] / bare['seconds']:.2f}"])
        peak = max(peak, ours["memory"])
    return [
        f"These [figures](docs/benchmarks.md) are for {ours['size'] / 1000:.1f} GB on "
        f"{result['machine']['cores']} cores. pgbr needed at most {peak} MB of memory.",
        markdown(["Job", "Baseline", "pgbr's time / baseline's"], rows),
    ]


def sizes(result: Result) -> list[str]:
    rows = []
    for job, (bare, ours) in _largest_runs(result).items():
        ratio = f"{ours['seconds'] / bare['seconds']:.2f}"
        rows.append([job, bare["way"], ours["seconds"], ratio, ours["memory"], ours["scratch"]])
    return [
        f"The database has {ours['size'] / 1000:.1f} GB of text, numbers, UUIDs, JSON and binary data, in "
        f"four tables with three indexes each. {_rounds(result)} Restores and migrations create a new "
        "database on the source server. The recovery is `pitr recover-server` to just after the base backup.",
        markdown(["Job", "Baseline", "pgbr (s)", "Ratio", "Memory (MB)", "Scratch space (MB)"], rows),
        "Memory is the peak of a new worker, and for the recovery also of the command. It leaves out "
        "PostgreSQL's servers and client tools.",
    ]


def distance(result: Result) -> list[str]:
    facts = result["facts"]
    rows = []
    for row in _rows(result, "Jobs"):
        ratio = _ratio(row["seconds"], row["baseline seconds"], row)
        rows.append([row["job"].capitalize(), row["seconds"], ratio, row["trips"], row["baseline trips"]])
    return [
        f"A proxy added {facts['delay']} ms to each round trip to a database with {facts['tables']} tables "
        f"of {facts['rows']} rows. {_rounds(result)} The baselines are those above. Round trips are summed "
        "over all connections, including parallel ones and WAL streaming. A worker's first backup takes "
        "longest, because it also dumps the roles.",
        markdown(["Job", "pgbr (s)", "Ratio", "Round trips", "Baseline's round trips"], rows),
    ]


def web_history(result: Result) -> list[str]:
    lines = [row for row in _rows(result, "Reading") if row["checkout"] == "this"]
    reading = [
        [row["way"], f"{row['size']:,} MB", f"{row['cpu']:.1f} s", f"{row['ratio']:.2f}", row["memory"]]
        for row in sorted(lines, key=lambda row: row["way"])
    ]
    largest = _rows(result, "first match")[-1]
    rounds = result["facts"]["rounds"]
    runs = "Each method ran once."
    if rounds > 1:
        runs = f"The search and the preview of twelve transactions ran {rounds} times, and the others once."
    return [
        "The workload imitates a web application with 86 tables and compressed articles, in which a bug "
        f"renames twelve users over the day. {runs} The ratio is to the CPU time of "
        "`pg_waldump` for the same WAL. pgbr's time includes the command, the worker and the "
        "temporary server.",
        markdown(["Method", "WAL", "CPU time", "Ratio", "Worker's growth (MB)"], reading),
        f"At {largest['size']:,} MB, the command printed the newest match after {largest['first']:.0f} s "
        f"of the search's {largest['total']:.0f} s.",
    ]


def repair_cost(result: Result) -> list[str]:
    cases: dict[str, list[str]] = {}
    for row in _rows(result, "Costs"):
        if row["what"] in REPAIR_COSTS:
            cases.setdefault(row["case"], []).append(REPAIR_COSTS[row["what"]].format(row["ours"]))
    rows = [[case, seconds, "; ".join(others)] for case, (seconds, *others) in cases.items()]
    method = f"{_rounds(result)} Each repair had a new worker, and checksums verified its rows."
    if any("of WAL" in case for case in cases):
        method += f" {REPAIR_NOTE}"
    return [method, markdown(["Repair", "Time", "Other costs"], rows)]


def _cpu_seconds(step: Row) -> float:
    return float(sum(step[party] for party in PARTIES))


def shapes(result: Result) -> list[str]:
    by_shape: dict[str, list[Row]] = {}
    for row in _rows(result, "Steps"):
        by_shape.setdefault(row["shape"], []).append(row)
    rows = []
    for shape, steps in by_shape.items():
        costliest = max(steps, key=_cpu_seconds)
        growth = max(step["cpu growth"] for step in steps)
        rows.append([shape, costliest["step"], round(_cpu_seconds(costliest), 1), costliest["trips"], growth])
    return [
        "The features that a shape can affect ran once at this size and once at a tenth of it, through "
        "commands, the API and pages. CPU time includes PostgreSQL's. The last column is the highest growth "
        "of any step's CPU time, without its fixed cost. Linear growth is 10, and one slow run can multiply "
        "the figure. On a distant server, each round trip adds the network's delay.",
        markdown(["Shape", "Costliest step", "CPU (s)", "pgbr's round trips", "Growth"], rows),
    ]


def idle(result: Result) -> list[str]:
    rows = [[row["what"].capitalize(), row["MB"], row["cpu"]] for row in _rows(result, "Idle")]
    rows.append(["Total", round(sum(row[1] for row in rows), 1), round(sum(row[2] for row in rows), 2)])
    return [
        f"`pgbr run` was observed for {result['facts']['seconds']:g} seconds with no jobs. Memory is the "
        "peak proportional set size (PSS), which divides shared pages among processes.",
        markdown(["Component", "Memory (MB)", "CPU (% of one core)"], rows),
    ]


# The heading and renderer of each benchmark that the page shows, in its order.
SECTIONS: dict[str, tuple[str, Callable[[Result], list[str]]]] = {
    "sizes": ("The main jobs", sizes),
    "distance": ("A distant database", distance),
    "web_history": ("Searching a web application", web_history),
    "repair_cost": ("The cost of a repair", repair_cost),
    "shapes": ("Unusual databases", shapes),
    "idle": ("Idle memory and CPU", idle),
}
