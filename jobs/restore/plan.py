"""Plan how to restore a dump: which tool, staged or streamed, and how many parallel jobs."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from jobs.restore.extensions.steps import ExtensionSteps
from jobs.restore.tuning import Tuning, tune_for
from jobs.target.text_formats import TextFormats
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.parallel import order_dependence, tables_unsafe_in_parallel
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.client import needs_sql_script
from pgbr.postgres.restore.flags import PARALLEL_FORMATS, RestoreFlags


@dataclass(frozen=True)
class RestorePlan:
    """How one restore runs: its client, its parallel jobs, and whether it is staged or streamed.

    - `via_swap`: restore into a temporary database, which then takes the target's name.
    - `staged`: put the dump on disk first. Its checksum is verified before the target is touched.
    - `via_sql`: pg_restore only generates SQL, which pgbr sends, because the client is too new for the server
      or an extension needs it.
    - `source_privileges`: objects get the source's privileges instead of the target's default privileges.
    - `client` is None for plain SQL.
    - `tuning`: what the target can afford. Its `jobs` applies even where this plan cannot use them.
    - `target`: the target as the plan found it, which decides the advice after a failure.
    """

    via_swap: bool
    single_transaction: bool
    jobs: int
    staged: bool
    via_sql: bool
    client: Toolset | None
    serial_tables: tuple[str, ...] = ()  # tables that rule out parallel jobs
    ordered_because: str = ""  # why pg_restore must keep the archive's own order
    tuning: Tuning = field(default_factory=Tuning)
    extensions: ExtensionSteps = field(default_factory=ExtensionSteps)
    source_privileges: bool = False
    formats: TextFormats = field(default_factory=TextFormats)
    target: TargetFacts | None = field(default=None, compare=False, repr=False)

    def with_extensions(self, steps: ExtensionSteps) -> RestorePlan:
        """Return this plan with the steps that the dump's extensions need."""
        plan = replace(self, extensions=steps)
        return replace(plan, via_sql=True, jobs=1) if steps.needs_script and self.client else plan

    @property
    def settings(self) -> dict[str, str]:
        """Return the settings for the sessions that load the dump. The jobs share the target's memory."""
        return self.tuning.settings(self.jobs, via_swap=self.via_swap)

    def streamed(self, contents: Contents) -> RestorePlan | None:
        """Return this plan without staging, or None if the dump cannot be streamed safely.

        A temporary database needs no transaction, because the checksum is known before the swap.
        """
        return replace(self, jobs=1, staged=False) if self.via_swap and contents.format == "custom" else None


def plan_restore(
    contents: Contents,
    flags: RestoreFlags,
    mode: str,
    target_major: int,
    client: Toolset | None,
    *,
    can_stage: bool = True,
    facts: TargetFacts | None = None,
) -> RestorePlan:
    """Decide how to run a restore: staged or streamed, in one transaction or in parallel jobs.

    `can_stage` is false if the dump is never on disk. Without `facts`, the target is not tuned.
    """
    via_sql = client is not None and needs_sql_script(client, target_major)
    single = flags.in_one_transaction(mode)
    via_swap = mode in ("new", "replace") or (mode == "empty" and not single)
    tuning = tune_for(facts, via_swap=via_swap, toc=contents.toc) if facts else Tuning()
    serial = single or via_sql or contents.format not in PARALLEL_FORMATS
    jobs = 1
    if not serial:
        jobs = _choose_jobs(contents, flags, mode, tuning, can_stage=can_stage)
    unsafe = tables_unsafe_in_parallel(contents.toc) if jobs > 1 and contents.toc is not None else []
    ordered = ""
    if contents.toc and not serial:
        # A parallel migration creates foreign keys before it enables row security.
        row_security = can_stage and not (facts and facts.superuser)
        ordered = order_dependence(contents.toc, row_security=row_security)
    if unsafe or ordered:
        jobs = 1
    # pg_restore commits where the archive ends, and a layer may find a defect only after that.
    checked_late = contents.format == "custom" and bool(contents.layers) and not via_swap
    return RestorePlan(
        via_swap=via_swap,
        single_transaction=single,
        jobs=jobs,
        staged=jobs > 1 or _needs_disk(contents, flags) or checked_late or not (via_swap or single),
        via_sql=via_sql,
        client=client,
        serial_tables=tuple(".".join(key) for key in unsafe),
        ordered_because=ordered,
        tuning=tuning,
        target=facts,
    )


def _choose_jobs(
    contents: Contents, flags: RestoreFlags, mode: str, tuning: Tuning, *, can_stage: bool
) -> int:
    if flags.jobs or mode not in ("new", "replace"):
        return max(flags.jobs, 1)
    if contents.format == "custom" and not can_stage:
        return 1
    return tuning.jobs


def _needs_disk(contents: Contents, flags: RestoreFlags) -> bool:
    """Return whether the dump must be staged on disk instead of being streamed.

    A stream must be read to its end before the commit, which pg_restore does only if it restores all rows. It
    is also slow to find selected tables in a pipe.
    """
    if contents.format == "plain":
        return False
    return contents.format != "custom" or flags.selects or not flags.restores_rows or bool(flags.section)
