"""The pytest options that select a tier, and the report of what they left out.

With pytest-xdist, every worker collects the tests and makes the same choice. The first process collects
nothing, so the workers send it their results.
"""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from collections.abc import Iterator
from dataclasses import astuple
from pathlib import Path

import pytest
from xdist.workermanage import WorkerController

from tests import scheduling
from tests.selection import budget, changes, costs, parts, recording, tiers
from tests.selection.budget import Selection
from tests.selection.costs import Case, Cost
from tests.selection.nearness import Sources

# Every collected test, including the deselected ones.
CASES = pytest.StashKey[list[Case]]()
LEFT_OUT = Path("var/left-out.txt")


def parse_part(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise ArgumentTypeError(f"there is no part {text}: the first number must be from 1 to the second")
    return int(match[1]), int(match[2])


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("tiers", "tiers of tests (see tests/README.md)").addoption
    add("--tier", choices=["quick", "changed", "merge", "ci", "all"], help="run only this tier")
    add("--since", metavar="COMMIT", help="where the change starts (default: the commit in tests/base.txt)")
    add("--minutes", type=float, help="the time for the tests of the changed or merge tier")
    add("--part", type=parse_part, metavar="N/COUNT", help="run only one part of the tier")
    add("--record-costs", action="store_true", help=f"measure the tests, and update {costs.TABLE}")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(TierPlugin(config))


class TierPlugin:
    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.root = config.rootpath
        self.tier = config.option.tier
        self.table = costs.read(self.root)
        self.summary: list[str] = []
        self.left_out: list[str] = []
        self.recorder = recording.Recorder()
        if config.option.record_costs:
            if any("[" in argument for argument in config.args):
                raise pytest.UsageError("Costs are recorded for whole functions. Leave out the [case].")
            config.pluginmanager.register(self.recorder)
        # An invalid commit or list is refused here, before the workers start.
        if self.tier in budget.MINUTES:
            self.base = changes.resolve(self.root, config.option.since)
        self.exhaustive = tiers.read_list(self.root, tiers.EXHAUSTIVE)
        self.always = tiers.read_list(self.root, tiers.ALWAYS)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Save `make test` the import of the files that have no quick test."""
        file = str(collection_path).removeprefix(f"{self.root}/")
        if self.tier != "quick" or file not in self.table:
            return None
        for name, tier in self.always.items():
            if tier == "quick" and (file in tiers.enclosing(name) or name in tiers.enclosing(file)):
                return None
        return None if any(cost.is_quick for cost in self.table[file].values()) else True

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Iterator[None]:
        """Set the markers before `-m` is applied, and sort after pytest-django has sorted."""
        collected = tiers.classify(self.table, self.exhaustive, self.always, items)
        self.config.stash[CASES] = collected
        yield
        remaining = {item.nodeid for item in items}
        cases = [case for case in collected if case.node_id in remaining]
        if self.config.option.part:
            number, count = self.config.option.part
            assigned = parts.assign(self.table, self.tier, count, {case.file for case in cases})
            cases = [case for case in cases if assigned[case.file] == number]
            self.summary.append(f"This is part {number} of {count}.")
        selected = self._select(cases)
        self.config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in selected])
        items[:] = [item for item in items if item.nodeid in selected]
        scheduling.sort_longest_first(items, cases)

    def _select(self, cases: list[Case]) -> set[str]:
        if self.tier in budget.MINUTES:
            return self._select_for_change(cases)
        if self.tier == "quick":
            cases = [case for case in cases if case.tier == "quick"]
        elif self.tier == "ci":
            cases = [case for case in cases if case.tier != "all"]
        self.summary.append(f"Selected: {describe(cases)}.")
        return {case.node_id for case in cases}

    def _select_for_change(self, cases: list[Case]) -> set[str]:
        changed = changes.since(self.root, self.base)
        minutes = self.config.option.minutes
        if minutes is None:
            minutes = budget.MINUTES[self.tier]
        groups = budget.choose(self.tier, cases, Sources(self.root), changed, minutes)
        product = sum(change.path.startswith(changes.PRODUCT) for change in changed)
        self.summary.append(
            f"Files changed since {self.base[:8]}: {len(changed)} ({product} in the product)."
        )
        selected = set()
        for (runs, reason), group in sorted(groups.items(), key=lambda pair: (not pair[0][0], pair[0][1])):
            self.summary.append(f"{'Selected' if runs else 'Left out'}, {reason}: {describe(group)}.")
            if runs:
                selected |= {case.node_id for case in group}
            else:
                self.left_out += [f"{reason}: {case.node_id}\n" for case in group]
        if self.left_out:
            self.summary.append(f"{LEFT_OUT} lists what was left out. The budget is MINUTES={minutes:g}.")
        return selected

    def pytest_testnodedown(self, node: WorkerController) -> None:
        output = getattr(node, "workeroutput", {}).get("tiers")  # A crashed worker has none.
        if output:
            self.summary, self.left_out, measured, rows = output
            self.recorder.measured |= measured
            self.config.stash[CASES] = [Case(node_id, Cost(*cost), tier) for node_id, cost, tier in rows]

    def pytest_sessionfinish(self) -> None:
        to_record = self.config.stash.get(CASES, []) if self.config.option.record_costs else []
        if hasattr(self.config, "workeroutput"):
            rows = [astuple(case) for case in to_record]
            self.config.workeroutput["tiers"] = (self.summary, self.left_out, self.recorder.measured, rows)
            return
        if to_record:
            recording.update(self.root, to_record, self.recorder.measured)
            self.summary.append(f"Updated {costs.TABLE}. Review the differences before you commit it.")
        if self.tier in budget.MINUTES:
            (self.root / LEFT_OUT).parent.mkdir(exist_ok=True)
            (self.root / LEFT_OUT).write_text("".join(self.left_out), encoding="utf-8")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self.tier:
            terminalreporter.section(f"the {self.tier} tier")
            for line in self.summary:
                terminalreporter.write_line(line)


def describe(cases: list[Case]) -> str:
    noun = "test" if len(cases) == 1 else "tests"
    return f"{len(cases):,} {noun}, about {Selection(cases).minutes:.1f} minutes"
