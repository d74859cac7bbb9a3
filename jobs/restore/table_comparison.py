"""The part of the pre-flight check that compares the tables of the source with those of the target."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial

from jobs.pgtools.archive.relations import RelationKey
from jobs.pgtools.dump import scope
from jobs.pgtools.errors import InvalidFlags, QueryFailed
from jobs.pgtools.introspect.live_tables import has_rows, list_tables
from jobs.pgtools.inventory import Inventory, qualified_name
from jobs.restore.default_mode import (
    Comparison,
    default_mode,
    no_default_finding,
    restores_in_place,
    source_kind,
)
from jobs.restore.inventories import restored_part
from jobs.restore.preflight.finding import Finding
from jobs.restore.preflight.losses import Losses, loss_findings, predict_losses
from jobs.restore.prepare import RestoreSpec
from jobs.restore.target.sessions import Session

UNDO_ROWS = "The current rows are kept, and Undo brings them back."


@dataclass(frozen=True)
class TableComparison:
    """The result of comparing the tables of a source and a target.

    `default_mode` is "" if no default is safe. `kind` is the result of `source_kind`.
    """

    default_mode: str
    kind: str
    losses: Losses = field(default_factory=Losses)
    findings: list[Finding] = field(default_factory=list)

    def limit_to_replaced(self, replaced: Iterable[RelationKey], database: str) -> TableComparison:
        """Limit the losses to the tables and partitions whose rows an in-place restore replaces."""
        names = set(map(qualified_name, replaced))
        emptied, unverified = (
            tuple(name for name in found if name in names)
            for found in (self.losses.emptied, self.losses.unverified)
        )
        losses = Losses(emptied=emptied, unverified=unverified)
        found = [replace(one, remedy=UNDO_ROWS) for one in loss_findings(losses, database, replaces=False)]
        return replace(self, losses=losses, findings=found)


def compare_tables(source: Inventory, spec: RestoreSpec, inside: Session, name: str) -> TableComparison:
    """Compare a dump's tables with a non-empty target's, to find the default mode and the data loss."""
    try:
        return _compare(source, spec, inside, name)
    except InvalidFlags:  # The other checks report an unusable pattern.
        return TableComparison("existing", spec.scope)
    except QueryFailed as error:
        whole = spec.scope == scope.FULL and spec.flags.restores_everything and not spec.flags.clean
        finding = Finding(
            "warn" if whole or spec.mode else "stop",
            f'The tables of "{name}" could not be compared with the source',
            str(error),
            "" if whole or spec.mode else "Choose the mode explicitly (--mode).",
        )
        return TableComparison("replace" if whole else "", spec.scope, findings=[finding])


def _compare(source: Inventory, spec: RestoreSpec, inside: Session, name: str) -> TableComparison:
    contents, flags = spec.contents, spec.flags
    target, probe = list_tables(inside), partial(has_rows, inside)
    script = contents.toc is None
    comparison = Comparison(
        source_kind(spec.scope, source, target),
        restored_part(source, contents, flags, "existing"),
        target,
        probe,
        in_place=spec.stored and not script,
        script=script,
    )
    default = default_mode(comparison, flags)
    mode = spec.mode or default
    if not mode:
        return TableComparison("", comparison.kind, findings=[no_default_finding(comparison, flags, name)])
    if mode not in ("replace", "existing"):
        return TableComparison(default, comparison.kind)
    replaces = mode == "replace"
    restored = restored_part(source, contents, flags, mode) if replaces else comparison.restored
    if not replaces and restores_in_place(comparison, flags):
        restored = replace(restored, dropped=set(), truncated=restored.tables)
    losses = predict_losses(restored, target, probe, replaces=replaces)
    return TableComparison(
        default, comparison.kind, losses, list(loss_findings(losses, name, replaces=replaces))
    )
