"""The results of doctor checks."""

from __future__ import annotations

from collections.abc import Sequence

from dashboard.health.problem_kinds import Severity
from dashboard.health.problems import Problem
from jobs.runtime.finding import Finding, Level


def ok(subject: str, message: str) -> Finding:
    return Finding(Level.OK, subject, message)


def warning(subject: str, message: str, remedy: str) -> Finding:
    return Finding(Level.WARNING, subject, message, remedy)


def failed(subject: str, message: str, remedy: str) -> Finding:
    return Finding(Level.FAILED, subject, message, remedy)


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
    return Finding(worst, subject, " ".join(one.detail for one in found), " ".join(remedies))
