"""Run each shape's features at two sizes, and report the growth."""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count

from bench.installation import Installation, house  # Sets up Django for the imports below.

# isort: split

import psycopg
from psycopg import sql

from bench import shapes
from bench.instance import Instance
from bench.report import Section, add_json_option, at_most, conclude
from bench.shapes.databases import ALMOST_EMPTY, SHAPES, Layout, Shape
from bench.shapes.features import FEATURES
from bench.shapes.growth import FACTOR, MAX_GROWTH, MAX_TRIPS_PER_UNIT, Cost, Line, compare
from bench.shapes.meter import CountingProxy, Meter
from bench.shapes.trial import Interfaces, StepFailed, Trial
from jobs.access import tokens
from jobs.models import PitrServer
from pgbr.embedded import server as embedded
from tests.environment import HOME, STATE
from tests.website import Website
from tests.workers import process_environment

MAJOR = 17
TEMPLATE = "shape_template"
NOTE = (
    "The seconds, the parties' CPU seconds, the MB and the round trips are those of the large input. "
    f"A growth leaves out the fixed cost, and {FACTOR} is linear. `tools` are the worker's child processes, "
    f"such as pg_dump. `marks` has what grows more than {MAX_GROWTH} times. "
    "`trips each` are pgbr's round trips for each added unit."
)


@dataclass(frozen=True)
class Failure:
    shape: str
    size: int
    feature: str
    error: str


@dataclass
class Runner:
    """The worker and the web server that all trials use. Each feature gets a new database."""

    place: Installation
    interfaces: Interfaces
    worker: int
    web: int
    failures: list[Failure] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=count)
    fixed: dict[str, dict[str, Cost]] = field(default_factory=dict)

    def fixed_costs(self, features: list[str]) -> dict[str, Cost]:
        """Return the costs of the features' steps in an almost empty database, which are measured once."""
        costs: dict[str, Cost] = {}
        for feature in features:
            if feature not in self.fixed:
                # A feature's first use also imports modules and compiles templates, unlike the compared ones.
                self.measure(ALMOST_EMPTY, ALMOST_EMPTY.small, [feature])
                self.fixed[feature] = self.measure(ALMOST_EMPTY, ALMOST_EMPTY.small, [feature])
            costs |= self.fixed[feature]
        return costs

    def measure(self, shape: Shape, size: int, features: list[str]) -> dict[str, Cost]:
        """Return the cost of each step of the features that succeeded."""
        costs: dict[str, Cost] = {}
        layout = shape.layout(size)
        with self._template(layout), CountingProxy(self.place.server.port, shape.delay) as proxy:
            for feature in features:
                with self._trial(layout, proxy) as trial:
                    try:
                        FEATURES[feature](trial)
                    except StepFailed as error:
                        self.failures.append(Failure(shape.name, size, feature, " ".join(str(error).split())))
                        print(self.failures[-1], flush=True)
                        continue
                for step, cost in trial.costs.items():
                    print(f"{size} {shape.unit}, {step}: {cost}", flush=True)
                costs |= trial.costs
        return costs

    @contextmanager
    def _template(self, layout: Layout) -> Iterator[None]:
        server = self.place.server
        with psycopg.connect(server.create_database(TEMPLATE), autocommit=True) as connection:
            for statements in (*layout.create, "VACUUM ANALYZE"):
                connection.execute(statements.encode())
        yield
        server.drop_database(TEMPLATE)
        self._drop_all("ROLE", "SELECT rolname FROM pg_roles WHERE rolname ~ '^shape_'")

    @contextmanager
    def _trial(self, layout: Layout, proxy: CountingProxy) -> Iterator[Trial]:
        name = f"shop_{next(self.numbers)}"
        place = self.place.with_database(name, lambda _: self._copy_template(name), proxy.port)
        meter = Meter(self.worker, self.web, place.postmaster, embedded.status(HOME).pid or 0, proxy)
        trial = Trial(place, self.interfaces, meter, layout)
        yield trial
        trial.wait_for_jobs()
        for server in PitrServer.objects.filter(enabled=True):
            trial.set_up("disable_pitr", server.name, "--delete-data", "--yes")
        self._drop_all("DATABASE", "SELECT datname FROM pg_database WHERE datname ~ 'shop_|shape_copy'")

    def _copy_template(self, name: str) -> int:
        self.place.server.drop_database(name)
        copy = sql.SQL("CREATE DATABASE {} OWNER app TEMPLATE {} STRATEGY file_copy")
        self.place.server.execute(copy.format(sql.Identifier(name), sql.Identifier(TEMPLATE)))
        return 0

    def _drop_all(self, kind: str, query: str) -> None:
        with psycopg.connect(self.place.server.superuser_url(), autocommit=True) as connection:
            for (name,) in connection.execute(query.encode()).fetchall():
                force = "WITH (FORCE)" if kind == "DATABASE" else ""
                connection.execute(f'DROP {kind} "{name}" {force}'.encode())


@contextmanager
def running() -> Iterator[Runner]:
    with house(MAJOR, durable=True) as place, place.worker() as worker, ExitStack() as stack:
        # Autovacuum would add to the CPU time of any step, and syncing only to the wait.
        place.server.execute(sql.SQL("ALTER SYSTEM SET autovacuum = off"))
        place.server.execute(sql.SQL("ALTER SYSTEM SET fsync = off"))
        place.server.execute(sql.SQL("SELECT pg_reload_conf()"))
        website = Website(place.scratch / "web.log")
        stack.callback(website.stop)
        website.request(place.user, "GET", "/api/v1/openapi.json").read()  # This imports the API.
        _, token = tokens.create(place.user, "bench", role="admin", by=place.user)
        interfaces = Interfaces(Instance(STATE, variables=process_environment()), website.port, token)
        yield Runner(place, interfaces, worker.pid, website.process.pid)


def measure_shape(runner: Runner, shape: Shape, features: list[str], scale: float) -> list[Line]:
    units = max(round(shape.small * scale), 1)
    fixed = runner.fixed_costs(features)
    small = runner.measure(shape, units, features)
    large = runner.measure(shape, units * FACTOR, features)
    label = f"{shape.name}: {units * FACTOR:,} {shape.unit}"
    lines = []
    for step in large:
        if step in fixed and step in small:
            lines.append(compare(label, step, [fixed[step], small[step], large[step]], units * (FACTOR - 1)))
    return lines


def main() -> None:
    names = [shape.name for shape in SHAPES]
    parser = argparse.ArgumentParser(prog="python -m bench.shapes", description=shapes.__doc__)
    add = parser.add_argument
    add("--shapes", nargs="+", choices=names, default=names, help="default: all")
    add("--features", nargs="+", choices=FEATURES, help="default: those that each shape can affect")
    add("--scale", type=float, default=1, metavar="FACTOR", help="multiplies the sizes (default: 1)")
    add_json_option(parser)
    given = parser.parse_args()
    logging.disable(logging.INFO)
    lines = []
    with running() as runner:
        for shape in SHAPES:
            if shape.name in given.shapes:
                lines += measure_shape(runner, shape, given.features or shape.features.split(), given.scale)
    marked = [line for line in lines if line.marks]
    per_unit = [line for line in lines if line.trips_each > MAX_TRIPS_PER_UNIT]
    aims = [
        at_most(f"steps that grow more than {MAX_GROWTH} times", len(marked), 0),
        at_most("steps with round trips for each unit", len(per_unit), 0),
        at_most("failures", len(runner.failures), 0),
    ]
    sections = [Section("Steps", lines, NOTE), Section("Failures", runner.failures)]
    conclude("shapes", sections, aims, given.json, server=runner.place.toolset.label, scale=given.scale)
    if runner.failures:
        sys.exit(1)


if __name__ == "__main__":
    main()
