"""The part of the pre-flight check that compares the tables of the source with those of the target."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial

from jobs.pgtools import scope
from jobs.pgtools.errors import InvalidFlags, QueryFailed
from jobs.pgtools.inventory import Inventory
from jobs.pgtools.live_tables import has_rows, list_tables
from jobs.processors.at_target.examination import Wanted
from jobs.processors.at_target.sessions import Session
from jobs.processors.finding import Finding
from jobs.processors.losses import Losses, loss_findings, predict_losses
from jobs.restoring.default_mode import Comparison, default_mode, refusal, restores_in_place, source_kind
from jobs.restoring.inventories import restored_part


@dataclass(frozen=True)
class Compared:
    """`default_mode` is "" if no default is safe. `kind` is as `default_mode.source_kind` returns it."""

    default_mode: str
    kind: str
    losses: Losses = field(default_factory=Losses)
    findings: list[Finding] = field(default_factory=list)


def compare(source: Inventory, wanted: Wanted, inside: Session, name: str, *, stored: bool) -> Compared:
    """Compare `source` with the database `name`, which holds data. `stored` is False for a migration."""
    try:
        return _compare(source, wanted, inside, name, stored=stored)
    except InvalidFlags:  # an unusable pattern, which the other checks report
        return Compared("existing", wanted.scope)
    except QueryFailed as error:
        whole = wanted.scope == scope.FULL and wanted.flags.restores_everything and not wanted.flags.clean
        finding = Finding(
            "warn" if whole or wanted.mode else "stop",
            f'The tables of "{name}" could not be compared with the source',
            str(error),
            "" if whole or wanted.mode else "Choose the mode explicitly (--mode).",
        )
        return Compared("replace" if whole else "", wanted.scope, findings=[finding])


def _compare(source: Inventory, wanted: Wanted, inside: Session, name: str, *, stored: bool) -> Compared:
    contents, flags = wanted.contents, wanted.flags
    target, probe = list_tables(inside), partial(has_rows, inside)
    script = contents.toc is None
    comparison = Comparison(
        source_kind(wanted.scope, source, target),
        restored_part(source, contents, flags, "existing"),
        target,
        probe,
        in_place=stored and not script,
        script=script,
    )
    default = default_mode(comparison, flags)
    mode = wanted.mode or default
    if not mode:
        return Compared("", comparison.kind, findings=[refusal(comparison, flags, name)])
    if mode not in ("replace", "existing"):
        return Compared(default, comparison.kind)
    replaces = mode == "replace"
    if not replaces and restores_in_place(comparison, flags):  # which has pre-flight findings of its own
        refilled = replace(comparison.restored, dropped=set(), truncated=comparison.restored.tables)
        return Compared(default, comparison.kind, predict_losses(refilled, target, probe, replaces=False))
    restored = restored_part(source, contents, flags, mode) if replaces else comparison.restored
    losses = predict_losses(restored, target, probe, replaces=replaces)
    return Compared(default, comparison.kind, losses, list(loss_findings(losses, name, replaces=replaces)))
