"""The work for a preview's page grows with the number of its tables, and not with their square."""

from django.http import QueryDict
from django.utils import timezone

from dashboard.pages.repair import decision
from dashboard.pages.repair.detail import _decision_context
from jobs.models import RestoreJob
from jobs.repair.checks.permissions import RowValues
from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.report import Conflict, Group, RepairReport
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.table_counts import TableReport


class CountedName(str):
    __slots__ = ()
    __hash__ = str.__hash__
    comparisons = 0

    def __eq__(self, other):
        CountedName.comparisons += 1
        return str.__eq__(self, other)


def comparisons_for(tables, monkeypatch):
    """Return how often table names are compared to show a preview, and to read its answered form."""
    report = RepairReport([])
    samples = []
    form = QueryDict(mutable=True)
    for number in range(tables):
        name = CountedName(f"tenant_{number}.users")
        report.tables.append(TableReport(name, updated=1, conflicts=2))
        report.groups.append(Group(str(number), name, "updated", ["plan", "seats"], 3, conflicts=2))
        report.conflicts.append(Conflict(name, "changed later in plan", 1, ["plan"]))
        report.conflicts.append(Conflict(name, reasons.DELETED_LATER, 1))
        for conflict in report.conflicts[-2:]:
            samples.append(Sample(name, "update", ["plan"], ["paid"], ["free"], conflict=conflict.reason))
        form[f"answer-{number}"] = "leave"
        form.appendlist("table", name)
    monkeypatch.setattr(decision, "recorded_report", lambda _: report)
    CountedName.comparisons = 0
    answered = decision.Decision(RestoreJob(), form)
    values = RowValues(timezone.now(), samples, None, [], [], [], None, [])
    context = _decision_context(answered, report, values)
    assert len(answered.policy(applies=False)["groups"]) == tables
    assert len(answered.answers) == tables
    assert [len(lines) for _, lines, _ in context["questions"]] == [1] * tables
    assert [len(line.rows) for line in context["shown_tables"] + context["folded_tables"]] == [2] * tables
    return CountedName.comparisons


def test_ten_times_the_tables_take_at_most_twelve_times_the_comparisons(monkeypatch):
    assert comparisons_for(200, monkeypatch) <= 12 * max(comparisons_for(20, monkeypatch), 20)
