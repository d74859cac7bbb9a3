"""The options in a message, named as the fields of the API and of configuration files."""

from __future__ import annotations

from jobs.migrate.dump_options import PREFIXED
from jobs.repair.engine.planning.policy import CHOICES
from jobs.repair.selections.selection import FLAGS
from pgbr.postgres.dump.options import FIELDS as DUMP_FIELDS
from pgbr.postgres.restore.options import RESTORE_FIELDS
from pgbr.util.references import Option, Reference

# The fields of a request that are not dump or restore options, by flag.
REQUEST_FIELDS = {"as": "target_name", "key-file": "private_key"} | {
    "reset-recovery-setting": "recovery_settings",
    "from": "backup",
    **{
        flag: flag.replace("-", "_")
        for flag in ("transaction", "before", "since", "until", "limit", "preview", "skip-conflicts")
    },
    **{
        flag: flag.replace("-", "_")
        for flag in (
            "mode",
            "preset",
            "staged",
            "into",
            "at",
            "slot-dropped",
            "allow-unlimited-wal",
            "accept",
        )
    },
}
FIELDS = REQUEST_FIELDS | {field.option: field.name for field in (*RESTORE_FIELDS, *DUMP_FIELDS)}
FIELDS |= {flag: name for name, flag in FLAGS.items()}
FIELDS |= {"search": "search", "match-underscores": "match_underscores"}
FIELDS |= {choice.flag: name for name, choice in CHOICES.items()}
FIELDS |= {PREFIXED[f.option]: f"dump_options.{f.name}" for f in DUMP_FIELDS if f.option in PREFIXED}


def field_path(flag: str, parent: str = "options") -> str:
    """Return the dotted path of a flag's field, or "". Dump and restore options are nested in `parent`."""
    name = FIELDS.get(flag, "")
    return f"{parent}.{name}" if name and flag not in REQUEST_FIELDS and "." not in name else name


def as_fields(reference: Reference) -> str | None:
    """Describe `--mode new --as NAME` as "`mode: new` and `target_name`". Return None for anything else."""
    fields = [_as_field(option) for option in reference.options]
    return None if reference.words or "" in fields else " and ".join(fields)


def _as_field(option: Option) -> str:
    if name := field_path(option.name):
        return f"`{name}: {option.chosen}`" if option.chosen else f"`{name}`"
    negated = field_path(option.name.removeprefix("no-"))
    return f"`{negated}: false`" if negated else ""
