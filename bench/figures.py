"""The figures that docs/benchmarks.md shows for each benchmark, with their methods.

Each function takes one result, as saved by `bench.report.conclude`, and returns Markdown paragraphs.
Performance targets, diagnostic columns and the benchmarks of pgbr's internals stay in the JSON.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from bench.report import format_range, markdown

Result = Mapping[str, Any]
Row = dict[str, Any]
REPAIR_COSTS = {
    "time (s)": "{:.1f} s",
    "writers' wait (round trips)": "Writers waited {:.0f} round trips",
    "writers' wait for the Undo (round trips)": "{:.0f} for the Undo",
    "writers' wait / bare UPDATE": "Writers waited {:.1f} times as long as the `UPDATE` took",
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


def _by(column: str, rows: list[Row]) -> dict[str, Row]:
    return {row[column]: row for row in rows}


def _ratio(time: float, baseline: float, row: Row) -> str:
    """Return the ratio of two median times, followed by the range of the rounds' ratios in `row`."""
    # A ratio of medians is always within that range. Only the rounding of stored times can move it outside.
    ratio = min(max(time / baseline, row["lowest"]), row["highest"])
    return f"{ratio:.2f} ({format_range(row['lowest'], row['highest'])})"


def _seconds(seconds: float) -> str:
    """Format a time with at least three digits, so that readers can check its ratio."""
    return f"{seconds:.{3 if seconds < 1 else 2}f} s"


def _comparison(result: Result) -> str:
    """Return a table with a row for each method, and its time and ratio at each size."""
    rows = [row for row in _rows(result, "Comparisons") if not row["way"].endswith("source CPU")]
    sizes = list(dict.fromkeys(row["size"] for row in rows))
    cells: dict[str, dict[str, list[str]]] = {}
    times = {(row["size"], row["way"]): row["seconds"] for row in rows}
    for row in rows:
        baseline = times[row["size"], row["baseline"]]
        ratio = "baseline" if row["way"] == row["baseline"] else _ratio(row["seconds"], baseline, row)
        cells.setdefault(row["way"], {})[row["size"]] = [_seconds(row["seconds"]), ratio]
    return markdown(
        ["Method", *(head for size in sizes for head in (size, "Ratio"))],
        [[way, *(cell for size in sizes for cell in at.get(size, ["", ""]))] for way, at in cells.items()],
    )


def _rounds(result: Result) -> str:
    facts = result["facts"]
    times = "once" if facts["rounds"] == 1 else f"{facts['rounds']} times"
    return f"Each method ran {times} on PostgreSQL {facts['server']}."


def sizes(result: Result) -> list[str]:
    runs: dict[str, list[Row]] = {}
    for row in _rows(result, "Jobs"):
        runs.setdefault(row["job"], []).append(row)
    times = []
    resources = []
    for job, (_, small, *_, bare, ours) in runs.items():
        ratio = f"{ours['seconds'] / bare['seconds']:.2f}"
        seconds = [round(bare["seconds"]), round(ours["seconds"])]
        times.append([job.capitalize(), bare["way"], *seconds, ratio])
        megabytes = [
            ours["memory"],
            small["memory"],
            ours["tools"],
            bare["tools"],
            ours["scratch"],
        ]
        resources.append([job.capitalize(), *megabytes])
    at_small = f"at {small['size'] / 1000:.1f} GB"
    heads = [
        "Job",
        "pgbr's memory",
        f"The same {at_small}",
        "Its tools",
        "Baseline's tools",
        "Scratch space",
    ]
    return [
        f"The database has {ours['size'] / 1000:.1f} GB of text, numbers, UUIDs, JSON and binary data, in "
        f"four tables with three indexes each. {_rounds(result)} A single run does not show how much of a "
        "difference is noise. The recovery is `pitr recover-server` to just after the base backup.",
        markdown(["Job", "Baseline", "Baseline (s)", "pgbr (s)", "Ratio"], times),
        "These are the peaks in MB. pgbr's memory is that of a new worker, and for the recovery also of the "
        "command. Tools are programs such as `pg_dump`. PostgreSQL servers are not counted.",
        markdown(heads, resources),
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


def speed(result: Result) -> list[str]:
    return [
        "The database has four tables with three indexes each. Without the indexes, they take "
        f"{result['facts']['tables']}. {_rounds(result)} pgbr's time includes the roles, row counts, "
        "checksums, manifest and pre-flight checks. Tuned sessions have `maintenance_work_mem=512MB` and "
        "`synchronous_commit=off`.",
        _comparison(result),
    ]


def tables(result: Result) -> list[str]:
    return [
        f"Each table has a primary key and {result['facts']['rows']} rows. {_rounds(result)}",
        _comparison(result),
    ]


def fleet(result: Result) -> list[str]:
    facts = result["facts"]
    rows = [
        [
            row["databases"],
            row["at once"],
            f"{row['seconds']:.2f} s",
            f"{row['baseline seconds']:.2f} s",
            _ratio(row["seconds"], row["baseline seconds"], row),
            row["connections"],
            "" if row["gap"] is None else f"{row['gap']:.2f} s",
        ]
        for row in _rows(result, "Fleets")
    ]
    heads = ["Databases", "At a time", "pgbr", "`xargs pg_dump`", "Ratio", "Connections", "Longest gap"]
    return [
        f"Each database has {facts['tables']} tables of {facts['rows']:,} rows, and all are on one server. "
        "pgbr's time runs from enqueueing all backups for a new worker until the last one completes. "
        "Connections are pgbr's to the source server, per backup. With a concurrency limit of one, the gap "
        f"is the time from one backup's completion to the next one's start. {_rounds(result)}",
        markdown(heads, rows),
    ]


def pitr(result: Result) -> list[str]:
    facts = result["facts"]
    (busy,) = _rows(result, "Streaming")
    (quiet,) = _rows(result, "Idle server")
    return [
        f"For {facts['seconds']} seconds, pgbench with {facts['clients']} clients ran {busy['tps']:,} "
        "transactions per second "
        f"and wrote {busy['wal rate']} MB of WAL per second. That is {busy['ratio']:.2f} "
        "times its rate without streaming, on the same cores. WAL was in the storage at most "
        f"{busy['longest lag']} s after the server flushed it. The worker's memory grew by "
        f"{busy['growth']} MB, of which "
        f"{max(busy['late growth'], 0)} MB came in the second half.",
        f"In {quiet['seconds']} idle seconds, pgbr uploaded {quiet['bytes']:,} bytes in "
        f"{quiet['objects']} objects.",
    ]


def large(result: Result) -> list[str]:
    facts, lines, requests = result["facts"], _rows(result, "Sizes"), _rows(result, "Requests")
    rows = [
        [
            row["way"],
            f"{row['seconds']:.1f} s",
            f"{row['space']:,.1f} MB",
            f"{row['memory']:.0f} MB" if row["memory"] else "",
        ]
        for row in lines
        if row["server"] == lines[-1]["server"]
    ]
    return [
        f"The source had {lines[-1]['server']:,} MB and ran PostgreSQL {facts['server']}. The storage was a "
        f"directory. Before the incrementals, {facts['changed']}% of each table's rows were updated at "
        f"random. Each backup ran once. A table of 10 MB was recovered {facts['rounds']} times. Space is a "
        "backup's stored size, or a recovery's peak scratch space. Memory is the worker's peak, without "
        "its temporary server and client tools.",
        markdown(["Method", "Time", "Space", "Memory"], rows),
        f"With an S3 bucket as the storage, a server of {requests[0]['server']:,} MB caused these requests "
        "for base backups. The downloads include WAL.",
        markdown(
            ["Operation", "Writes", "Reads", "Downloaded"],
            [[row["way"], row["writes"], row["reads"], f"{row['downloaded']:,.1f} MB"] for row in requests],
        ),
    ]


def pgbackrest(result: Result) -> list[str]:
    facts, times = result["facts"], _by("way", _rows(result, "Methods"))
    ratios = {
        row["of"]: _ratio(times[row["of"]]["seconds"], times[row["to"]]["seconds"], row)
        for row in _rows(result, "Ratios")
    }
    rows = [
        [
            row["way"],
            f"{row['seconds']:.2f} s",
            ratios.get(row["way"], "baseline"),
            f"{row['stored']} MB" if row["stored"] else "",
        ]
        for row in times.values()
    ]
    return [
        f"pgbr and {facts['rival']} backed up a server with {facts['size']} to a directory, with zstd level "
        "3, both cores and syncing to disk. A recovery includes the replay to the same time, the promotion "
        f"and a clean shutdown. {_rounds(result)} Incrementals are not compared.",
        markdown(["Method", "Time", "Ratio", "Stored"], rows),
    ]


def repair(result: Result) -> list[str]:
    lines, (ratio,) = _rows(result, "Deleted rows"), _rows(result, "Ratios")
    largest = {row["way"]: row["seconds"] for row in lines}
    rows = [
        [f"{row['rows']:,}", row["way"], f"{row['seconds']:.1f} s", f"{row['blocked']:.2f} s", row["peak"]]
        for row in lines
        if row["rows"] == lines[-1]["rows"]
    ]
    return [
        "A `DELETE` emptied a table with a primary key, a second index and a foreign key. pgbr reverted it, "
        "and recovered the table to just before it from the same base backup. Meanwhile, a writer inserted "
        "rows one by one and timed its longest wait. Memory is the peak of a new worker that also streams "
        f"the WAL, without the temporary server. Each method ran "
        f"{result['facts']['rounds']} times on PostgreSQL {result['facts']['server']}.",
        markdown(["Deleted rows", "Method", "Time", "Writer blocked", "Worker memory (MB)"], rows),
        f"For {lines[-1]['rows']:,} rows, the ratio of the revert's time to the recovery's was "
        f"{_ratio(largest[ratio['of']], largest[ratio['to']], ratio)}.",
    ]


def row_history(result: Result) -> list[str]:
    lines = _rows(result, "Reading")
    reading = [
        [row["way"], f"{row['cpu']:.1f} s", f"{row['ratio']:.2f}", row["memory"] or ""]
        for row in lines
        if row["size"] == lines[-1]["size"]
    ]
    return [
        f"pgbench wrote {lines[-1]['size']:,} MB of WAL at scale {result['facts']['scale']}, and a quiet "
        "table had one update per 10 MB. Each method ran once. `pg_waldump` printed uncompressed files to "
        "`/dev/null`. pgbr's time includes the command, the worker, the temporary server, and reading from "
        "a local storage. Both histories had a condition. Memory leaves out the temporary server.",
        markdown(["Method", "CPU time", "Ratio", "Worker's growth (MB)"], reading),
    ]


def web_history(result: Result) -> list[str]:
    lines = [row for row in _rows(result, "Reading") if row["checkout"] == "this"]
    reading = [
        [row["way"], f"{row['size']:,} MB", f"{row['cpu']:.1f} s", f"{row['ratio']:.2f}", row["memory"]]
        for row in sorted(lines, key=lambda row: row["way"])
    ]
    largest = _rows(result, "first match")[-1]
    return [
        "The workload imitates a web application with 86 tables and compressed articles, in which a bug "
        "renames twelve users over the day. Each method ran once. The ratio is to the CPU time of "
        "`pg_waldump` for the same WAL, measured as for the row history.",
        markdown(["Method", "WAL", "CPU time", "Ratio", "Worker's growth (MB)"], reading),
        f"At {largest['size']:,} MB, the command printed the newest match after {largest['first']:.0f} s "
        f"of the search's {largest['total']:.0f} s.",
    ]


def period(result: Result) -> list[str]:
    facts = result["facts"]
    rows = [
        [
            f"{row['rows']:,}",
            row["until"],
            f"{row['sent']:,} kB",
            row["peak"],
            f"{row['blocked']:.2f} s",
            f"{row['of backup']:.1f}",
        ]
        for row in _rows(result, "Periods")
    ]
    heads = ["Rows", "Until", "Sent to the server", "Memory (MB)", "Writer blocked", "Time / backup's time"]
    return [
        f"After a backup, {facts['changed_rows']:,} rows of a table were updated or deleted. pgbr reverted "
        "the period until a second backup, and until now. A proxy counted the bytes that the live server "
        "received, and a writer timed its longest wait. Memory is the peak of a new worker with all its "
        f"child processes. {_rounds(result)}",
        markdown(heads, rows),
    ]


def repair_cost(result: Result) -> list[str]:
    facts = result["facts"]
    cases: dict[str, list[str]] = {}
    for row in _rows(result, "Costs"):
        if row["what"] in REPAIR_COSTS:
            cases.setdefault(row["case"], []).append(REPAIR_COSTS[row["what"]].format(row["ours"]))
    rows = [[case, seconds, "; ".join(others)] for case, (seconds, *others) in cases.items()]
    return [
        f"Each repair ran once, in a new worker, on PostgreSQL {facts['server']}. Checksums verified the "
        "rows. Single rows belong to a table like pgbench's accounts, which fills the database. The stated "
        "WAL lies between the base backup and the checkpoint before the mistake. Round trips are the longest "
        "wait of a writer, divided by the delay that a proxy adds.",
        markdown(["Repair", "Time", "Other costs"], rows),
    ]


def risks(result: Result) -> list[str]:
    facts = result["facts"]
    rows = [
        [row["step"], f"{row['seconds']:.2f} s", f"{row['ratio']:.1%}"]
        for row in _rows(result, "Median times")
    ]
    return [
        f"A backup replaced its {facts['megabytes']:,} MB database {facts['rounds']} times. The checks for "
        "[risks](risks.md) were timed inside each of these jobs. After each, a second replace stopped before "
        "its swap, and a third job accepted the risk. Times leave out the wait in the queue.",
        markdown(["Step", "Time", "Share of the replace"], rows),
    ]


def idle(result: Result) -> list[str]:
    rows = [[row["what"].capitalize(), row["MB"], row["cpu"]] for row in _rows(result, "Idle")]
    rows.append(["Total", round(sum(row[1] for row in rows), 1), round(sum(row[2] for row in rows), 2)])
    return [
        f"`pgbr run` was observed for {result['facts']['seconds']:g} seconds with no jobs. Memory is the "
        "peak proportional set size (PSS), which divides shared pages among processes.",
        markdown(["Component", "Memory (MB)", "CPU (% of one core)"], rows),
    ]


def memory(result: Result) -> list[str]:
    single, concurrent = _rows(result, "One job"), _rows(result, "concurrent")
    rows = [[row["target"].split(",")[0], row["growth"]] for row in single + concurrent]
    largest = {name: max(growth for other, growth in rows if other == name) for name, _ in rows}
    return [
        f"The table shows how much a new worker's PSS grew with a {result['facts']['database']} database. "
        "pg_dump and pg_restore need additional memory. Restores show the larger of a serial and a "
        "parallel run.",
        markdown(
            ["Workload", "Growth (MB)"], [[name[0].upper() + name[1:], mb] for name, mb in largest.items()]
        ),
    ]


def scale(result: Result) -> list[str]:
    pages = _rows(result, "Pages with")
    overview = max(row["median"] for row in pages if row["page"] == "home")
    (real,) = [row for row in _rows(result, "workers") if row["workers"].endswith("real")]
    backups = max(row["size"] for row in _rows(result, "Queue operations"))
    return [
        f"With {result['facts']['databases']} databases and {backups:,} backups, the Overview took a "
        f"median of {overview:.0f} ms inside Django, and the slowest page took "
        f"{max(row['median'] for row in pages):.0f} ms.",
        f"Together, {real['workers'].split()[0]} workers ran {real['jobs']:,} empty jobs at "
        f"{real['jobs a second']} per second and used at most {real['connections']} connections to the "
        f"metadata database. They lost {real['lost']} jobs and ran {real['twice']} twice.",
    ]


# The heading and renderer of each benchmark that the page shows, in its order.
SECTIONS: dict[str, tuple[str, Callable[[Result], list[str]]]] = {
    "sizes": ("The main jobs at 15 GB", sizes),
    "distance": ("A distant database", distance),
    "speed": ("Backups, restores and migrations", speed),
    "risks": ("Stopping and accepting", risks),
    "fleet": ("Many databases", fleet),
    "tables": ("Many tables", tables),
    "pitr": ("Streaming WAL", pitr),
    "large": ("Large servers", large),
    "pgbackrest": ("Base backups compared with pgBackRest", pgbackrest),
    "row_history": ("Row history", row_history),
    "web_history": ("Searching a web application", web_history),
    "repair": ("Reverting a transaction", repair),
    "period": ("Reverting a period", period),
    "repair_cost": ("The cost of a repair", repair_cost),
    "idle": ("Idle memory and CPU", idle),
    "memory": ("Memory during jobs", memory),
    "scale": ("Large installations", scale),
}
