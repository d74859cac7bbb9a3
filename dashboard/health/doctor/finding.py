"""The results of doctor checks."""

from __future__ import annotations

from collections.abc import Sequence

from dashboard.health.problem_kinds import Severity
from dashboard.health.problems import Problem
from jobs.runtime.finding import Finding, Level


def check_result(subject: str, level: Level, message: str, remedy: str = "") -> Finding:
    """Return the finding of the check `subject`. `remedy` is empty if the check passed."""
    return Finding(level, subject, message, remedy)


def ok(subject: str, message: str) -> Finding:
    return check_result(subject, Level.OK, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    return check_result(subject, Level.WARNING, message, remedy)


def failed(subject: str, message: str, remedy: str) -> Finding:
    return check_result(subject, Level.FAILED, message, remedy)


def finding_of(problem: Problem) -> Finding:
    kind = problem.kind
    finding = failed if kind.level is Severity.BAD and kind.fails_doctor else warning
    message = f"{problem.title}. {problem.detail}".strip()
    return finding(problem.fill(kind.check), message, problem.doctor_advice or problem.advice)


def merge_findings(subject: str, found: Sequence[Finding], ok_message: str) -> Finding:
    """Merge findings about one subject into one with the worst of their levels.

    If there are none, return a passed finding with the message `ok_message`.
    """
    if not found:
        return ok(subject, ok_message)
    worst = max((Level(one.level) for one in found), key=list(Level).index)
    remedies = dict.fromkeys(one.remedy for one in found)
    return check_result(subject, worst, " ".join(one.detail for one in found), " ".join(remedies))
