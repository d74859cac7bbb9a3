"""Generates the table of docs/risks.md."""

from jobs.risks.table import RISKS, Effect
from tests.workers import CHECKOUT

PAGE = CHECKOUT / "docs" / "risks.md"
TITLES = {Effect.STOPS: "Risks that stop a job", Effect.UNFINISHED: "Risks that leave a job unfinished"}


def tables():
    lines = []
    for effect, title in TITLES.items():
        lines += [f"## {title}", "", "| Name | Meaning |", "|---|---|"]
        for risk in RISKS.values():
            if risk.effect == effect:
                lines.append(f"| `{risk.name}` | {risk.meaning} |")
        lines.append("")
    return "\n".join(lines)
