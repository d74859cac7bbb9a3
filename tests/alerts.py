"""The alerts that one detector of problems causes."""

from dashboard.health.pitr_problems import server_problems
from dashboard.health.problems import Scope


def alerts_of(detector):
    alerts = [problem.as_alert() for problem in detector(Scope())]
    return [alert for alert in alerts if alert]


def pitr_alerts():
    return alerts_of(server_problems)
