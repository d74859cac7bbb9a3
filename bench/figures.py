"""The figures that docs/benchmarks.md shows for each benchmark, with their methods.

Each function takes one result, as saved by `bench.report.conclude`, and returns Markdown paragraphs.
Performance targets and diagnostic columns stay in the JSON.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from statistics import median
from typing import Any

from bench.report import format_range, markdown

Result = Mapping[str, Any]
Row = dict[str, Any]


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
    return f"{time / baseline:.2f} ({format_range(row['lowest'], row['highest'])})"


def _seconds(seconds: float) -> str:
    """Format a time with at least three digits, so that readers can check its ratio."""
    return f"{seconds:.{3 if seconds < 1 else 2}f} s"


def _comparison(result: Result) -> str:
    """Return a table with a row for each method, and its time and ratio at each size."""
    rows = _rows(result, "Comparisons")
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


def _growth(result: Result, what: str) -> list[str]:
    """Return the growth table with its introduction, or nothing if only one size was measured."""
    if not any(section["title"] == "Growth" for section in result["sections"]):
        return []
    rows = [
        [row["way"], f"{row['growth']:.1f}x", f"{row['baseline growth']:.1f}x", f"{row['ratio']:.2f}"]
        for row in _rows(result, "Growth")
    ]
    return [
        f"With more {what}, the times grew by these factors:",
        markdown(["Method", "Growth", "Baseline's growth", "Ratio"], rows),
    ]


def _rounds(result: Result) -> str:
    facts = result["facts"]
    times = "once" if facts["rounds"] == 1 else f"{facts['rounds']} times"
    return f"Each method ran {times} on PostgreSQL {facts['server']}."


def speed(result: Result) -> list[str]:
    return [
        "The database has four tables with three indexes each. Without the indexes, they take "
        f"{result['facts']['tables']}. {_rounds(result)} pgbr's time includes the roles, row counts, "
        "checksums, manifest and pre-flight checks. Tuned sessions have `maintenance_work_mem=512MB` and "
        "`synchronous_commit=off`.",
        _comparison(result),
        *_growth(result, "rows"),
    ]


def documents(result: Result) -> list[str]:
    return [
        f"Each of four tables has three indexes, and most of its data is `jsonb`. {_rounds(result)}",
        _comparison(result),
    ]


def copydb(result: Result) -> list[str]:
    return [
        f"pgbr and pgcopydb {result['facts']['pgcopydb']} copied the same four tables with their default "
        f"options. pgcopydb runs `VACUUM ANALYZE`, and pgbr runs `ANALYZE`. {_rounds(result)}",
        _comparison(result),
    ]


def tables(result: Result) -> list[str]:
    return [
        f"Each table has a primary key and {result['facts']['rows']} rows. {_rounds(result)}",
        _comparison(result),
        *_growth(result, "tables"),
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


def storages(result: Result) -> list[str]:
    times, memory = _by("way", _rows(result, "Backups")), _by("target", _rows(result, "Memory"))
    rows = []
    for ratio in _rows(result, "Ratios"):
        bare, ours = times[ratio["to"]], times[ratio["of"]]
        growth = f"{memory[ours['way']]['growth']} MB"
        rows.append([bare["way"], f"{bare['seconds']:.2f} s", "baseline", ""])
        rows.append(
            [ours["way"], f"{ours['seconds']:.2f} s", _ratio(ours["seconds"], bare["seconds"], ratio), growth]
        )
    return [
        f"Uncompressed dumps of {ours['stored']:,.0f} MB went to Azurite and OpenSSH on the same cores. "
        f"Growth is that of a new worker, and includes importing the client library. {_rounds(result)}",
        markdown(["Method", "Time", "Ratio", "Worker growth"], rows),
    ]


def pitr(result: Result) -> list[str]:
    facts = result["facts"]
    ours, bare = _rows(result, "Base backups")
    (ratio,), (busy,), (quiet,) = (_rows(result, title) for title in ("Ratios", "Streaming", "Idle server"))
    rows = [
        [bare["way"], f"{bare['seconds']:.2f} s", "baseline"],
        [ours["way"], f"{ours['seconds']:.2f} s", _ratio(ours["seconds"], bare["seconds"], ratio)],
    ]
    return [
        f"Base backups of a server with {facts['size']} went to a directory, with the same zstd settings. "
        f"{_rounds(result)}",
        markdown(["Method", "Time", "Ratio"], rows),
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
            f"{row['server']:,} MB",
            row["way"],
            f"{row['seconds']:.1f} s",
            f"{row['space']:,.1f} MB",
            f"{row['memory']:.0f} MB" if row["memory"] else "",
        ]
        for row in lines
    ]
    return [
        f"The source ran PostgreSQL {facts['server']}, and the storage was a directory. Before the "
        f"incrementals, {facts['changed']}% of each table's rows were updated at random. Each backup ran "
        f"once. A table of 10 MB was recovered {facts['rounds']} times. Space is a backup's stored size, or "
        "a recovery's peak scratch space. Memory is the worker's peak, without its temporary server and "
        "client tools.",
        markdown(["Server", "Method", "Time", "Space", "Memory"], rows),
        "These ratios are those of the largest server. Growth compares it with the smallest.",
        markdown(["Ratio", "Result"], [[aim["what"], aim["reached"]] for aim in result["aims"]]),
        f"With an S3 bucket as the storage, the server of {requests[0]['server']:,} MB caused these requests "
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


def indexing(result: Result) -> list[str]:
    facts, (aim,) = result["facts"], result["aims"]
    times = {row["way"]: row["cpu"] + row["tools cpu"] for row in _rows(result, "Streaming")}
    rows = [[way, f"{seconds:.2f} s"] for way, seconds in times.items()]
    ratio, spread = times["with counting"] / times["without counting"], aim["reached"].partition(" ")[2]
    return [
        f"The receiver stored the {facts['wal']} of WAL of {facts['transactions']:,} pgbench transactions. "
        f"Counting each transaction's rows, it took {ratio:.2f} times the CPU time {spread}. "
        f"{_rounds(result)}",
        markdown(["Method", "CPU time"], rows),
    ]


def repair(result: Result) -> list[str]:
    lines, (ratio,) = _rows(result, "Deleted rows"), _rows(result, "Ratios")
    largest = {row["way"]: row["seconds"] for row in lines}
    rows = [
        [f"{row['rows']:,}", row["way"], f"{row['seconds']:.1f} s", f"{row['blocked']:.2f} s", row["peak"]]
        for row in lines
    ]
    return [
        "A `DELETE` emptied a table with a primary key, a second index and a foreign key. pgbr reverted it, "
        "and recovered the table to just before it from the same base backup. Meanwhile, a writer inserted "
        "rows one by one and timed its longest wait. Memory is the peak of a new worker that also streams "
        f"the WAL, without the temporary server. At the largest size, each method ran "
        f"{result['facts']['rounds']} times on PostgreSQL {result['facts']['server']}.",
        markdown(["Deleted rows", "Method", "Time", "Writer blocked", "Worker memory (MB)"], rows),
        f"For {lines[-1]['rows']:,} rows, the ratio of the revert's time to the recovery's was "
        f"{_ratio(largest[ratio['of']], largest[ratio['to']], ratio)}.",
    ]


def row_history(result: Result) -> list[str]:
    reading = [
        [f"{row['size']:,} MB", row["way"], f"{row['cpu']:.1f} s", f"{row['ratio']:.2f}", row["memory"] or ""]
        for row in _rows(result, "Reading")
    ]
    reverts = [
        [
            f"{row['size']:,} MB",
            f"{row['seconds']:.0f} s",
            f"{row['scratch']:,} MB",
            f"{row['preview']:.0f} s",
        ]
        for row in _rows(result, "Reverting")
    ]
    return [
        f"pgbench wrote the WAL at scale {result['facts']['scale']}, and a quiet table had one update per "
        "10 MB. Each method ran once. `pg_waldump` printed uncompressed files to `/dev/null`. pgbr's time "
        "includes the command, the worker, the temporary server, and reading from a local storage. Both "
        "histories had a condition. Memory leaves out the temporary server.",
        markdown(["WAL", "Method", "CPU time", "Ratio", "Worker's growth (MB)"], reading),
        "The quiet table's last update was reverted. Only its preview also lists the nearby transactions.",
        markdown(["WAL", "Revert", "Scratch space", "Preview"], reverts),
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
    heads = {"case": "Repair", "what": "Measurement", "ours": "pgbr"}
    if facts["other"]:
        heads |= {"other": f"pgbr at `{facts['other']}`", "ratio": "Ratio"}
    rows = [[row[column] for column in heads] for row in _rows(result, "Costs")]
    return [
        f"Each repair ran once, in a new worker, on PostgreSQL {facts['server']}. Checksums verified the "
        "rows. Single rows belong to a table like pgbench's accounts, which fills the database. The stated "
        "WAL lies between the base backup and the checkpoint before the mistake. Round trips are the longest "
        "wait of a writer, divided by the delay that a proxy adds.",
        markdown(list(heads.values()), rows),
    ]


def access(result: Result) -> list[str]:
    facts = result["facts"]
    times = [f"{_seconds(row['seconds'])} {row['case']}" for row in _rows(result, "Median times")]
    return [
        f"For {facts['tables']:,} tables and {facts['roles']} logins, the check took {', '.join(times)}. "
        f"`pg_dump --schema-only` took {_seconds(facts['dump_seconds'])}. Each table has grants to five "
        f"logins, in {facts['acls']} combinations. These are medians of {facts['rounds']} rounds."
    ]


def startup(result: Result) -> list[str]:
    rows = _rows(result, "CPU seconds")
    ours, bare = (median(row[key] for row in rows) for key in ("pgbr", "django"))
    spread = format_range(min(row["ratio"] for row in rows), max(row["ratio"] for row in rows))
    return [
        f"`pgbr list_backups` took {_seconds(ours)} of CPU time. A process that only sets up Django's auth "
        f"app and connects took {_seconds(bare)}. Over {len(rows)} rounds, the ratio was {ours / bare:.2f} "
        f"({spread})."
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


def queue(result: Result) -> list[str]:
    facts, starts = result["facts"], _by("system", _rows(result, "Start latency, disk"))
    rows = [
        [row["system"], row["jobs a second"], starts[row["system"]]["p99"]]
        for row in _rows(result, "Jobs per second, disk")
        if row["processes"] == 1 and row["system"] != "minimal loop"
    ]
    return [
        f"One worker process ran {facts['jobs']} empty jobs {facts['rounds']} times on PostgreSQL "
        f"{facts['server']}, with fsync on disk. It ran five jobs concurrently (django-tasks-db runs one). "
        f"Latency is from enqueueing to the start on an idle worker, over {facts['pings']} jobs. pgbr also "
        "writes a history row, a timeline and events for each job.",
        markdown(["Queue", "Jobs per second", "p99 latency (ms)"], rows),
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


def schedules(result: Result) -> list[str]:
    slowest = max(row["seconds"] for row in _rows(result, "schedules"))
    return [
        f"When {result['facts']['schedules']:,} schedules were due simultaneously, enqueueing all their "
        f"backups took at most {slowest} s."
    ]


def live(result: Result) -> list[str]:
    row = max(_rows(result, "open pages"), key=lambda row: row["clients"])
    before, during, _ = row["MB"].split(", ")
    return [
        f"With {row['clients']} pages open, 95% of events arrived within {row['p95']} ms of their commit, "
        f"and {row['lost']} were lost. The web server process grew from {before} MB to {during} MB."
    ]


def api(result: Result) -> list[str]:
    rows, facts = _rows(result, "waiting clients"), result["facts"]
    idle, waiting, answered = (median(row[key] for row in rows) for key in ("idle", "waiting", "answered"))
    spread = format_range(min(row["ratio"] for row in rows), max(row["ratio"] for row in rows))
    return [
        f"While {facts['clients']} API clients waited for a job, the Overview of {facts['databases']} "
        f"databases took {waiting:.0f} ms instead of {idle:.0f} ms, a ratio of "
        f"{waiting / idle:.2f} ({spread}). "
        f"All clients had their answer {answered:.0f} ms after the job ended. These are the medians of "
        f"{len(rows)} rounds."
    ]


def history(result: Result) -> list[str]:
    facts = result["facts"]
    rows = [
        [
            row["what"],
            f"{row['without']:.0f} ms",
            f"{row['with expired']:.0f} ms",
            _ratio(row["with expired"], row["without"], row),
        ]
        for row in _rows(result, "Expired runs")
    ]
    return [
        f"Two installations had {facts['databases']} databases and {facts['backups']:,} stored backups, and "
        f"one also had {facts['expired']:,} [expired runs](schedules.md#history). They took turns for "
        f"{facts['rounds']} rounds. The retention task pruned {facts['pruned']} schedules.",
        markdown(["Task", "Without", "With expired runs", "Ratio"], rows),
        f"After a vacuum, an expired run took {facts['heap_bytes'] + facts['index_bytes']} bytes: "
        f"{facts['heap_bytes']} in the table and {facts['index_bytes']} in its indexes.",
    ]


def archives(result: Result) -> list[str]:
    costs = _rows(result, "Tables of contents")
    rows = [
        [large["objects"].capitalize(), f"{large['entries']:,}"]
        + [
            f"{large[cost]:.1f} {unit} ({large[cost] / small[cost]:.1f}x)"
            for cost, unit in (("seconds", "s"), ("megabytes", "MB"))
        ]
        for small, large in zip(costs[::2], costs[1::2], strict=True)
    ]
    return [
        "pgbr read a synthetic table of contents and prepared a selective restore from it. The factors "
        "compare it with a tenth of the entries.",
        markdown(["Objects", "Entries", "CPU time", "Memory"], rows),
    ]


# The heading and renderer of each benchmark in `bench.suite.SUITE`, in the order of the page.
SECTIONS: dict[str, tuple[str, Callable[[Result], list[str]]]] = {
    "speed": ("Backups, restores and migrations", speed),
    "documents": ("Migrating documents", documents),
    "copydb": ("Migrations compared with pgcopydb", copydb),
    "fleet": ("Many databases", fleet),
    "tables": ("Many tables", tables),
    "access": ("The access check", access),
    "pitr": ("Point-in-time recovery", pitr),
    "large": ("Large servers", large),
    "pgbackrest": ("Base backups compared with pgBackRest", pgbackrest),
    "indexing": ("Finding transactions", indexing),
    "row_history": ("Row history", row_history),
    "repair": ("Reverting a transaction", repair),
    "period": ("Reverting a period", period),
    "repair_cost": ("The cost of a repair", repair_cost),
    "storages": ("Azure and SFTP", storages),
    "startup": ("Starting a command", startup),
    "idle": ("Idle memory and CPU", idle),
    "memory": ("Memory during jobs", memory),
    "queue": ("Queue throughput", queue),
    "scale": ("Large installations", scale),
    "history": ("Expired runs", history),
    "archive": ("Large archives", archives),
    "tick": ("Scheduler", schedules),
    "live": ("Live updates", live),
    "api": ("Waiting API clients", api),
}
