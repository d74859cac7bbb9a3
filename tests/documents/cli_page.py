"""Generates the command reference in docs/cli.md from the commands' argument parsers."""

from __future__ import annotations

import re
from argparse import SUPPRESS, Action, ArgumentParser, BooleanOptionalAction, _SubParsersAction
from collections.abc import Iterable, Iterator, Sequence
from functools import cache

from django.core.management.base import BaseCommand, CommandParser

from dashboard.management import base
from dashboard.management.commands.enqueue_migration import DUMP_PREFIX
from dashboard.management.resource_command import SETTING_PREFIX
from dashboard.management.target_command import TargetCommand
from pgbr import help_text, paths
from pgbr.command_parsers import load_command
from pgbr.command_table import ENTRIES, GROUPS, Entry
from pgbr.postgres.dump.options import FIELDS
from pgbr.postgres.options import Field
from pgbr.postgres.restore.options import RESTORE_FIELDS

PAGE = paths.ROOT / "docs" / "cli.md"
# Django and django-axes define and document the options of these commands, so only their names are listed.
THIRD_PARTY = ("createsuperuser", "changepassword", "axes_reset", "migrate")
# Options that only pgbr has, or whose patterns need an explanation.
DESCRIBED = (
    "schemas",
    "tables",
    "as_table",
    "no_extension_comments",
    "skip_superuser_objects",
    "source_database",
)
# The page's introduction says that a command has these options, unless its section says otherwise.
USUAL = ("--json", "--user", "--team")
# The introduction also says that a command has these if it starts a job.
WAITING = ("--no-wait", "--timeout")
# A command on the left refers to the one on the right for the options that both have.
SHARES_OPTIONS = {
    "database edit": "database add",
    "database repair-from-clone": "repair",
    "schedule edit": "schedule add",
    "storage edit": "storage add",
    "channel edit": "channel add",
}
# The help of an argument that says no more than the command's example and the introduction.
OBVIOUS = re.compile(
    r"the \w+'s name( in pgbr)?|name of the (new )?schedule|storage name|(job|backup) ID or a unique prefix"
    r"|a server, or any database on it|the name of the server, or of .*|backup ID .* of any scope"
    r"|the new name|the member's username|the name of a database on the server"
)
# The help of these options repeats a section of the manual, so the page links to that section.
EXPLAINED = {
    "mode": "See [Restore modes](restore-reference.md#restore-modes).",
    "format": "See [Formats and files](restore-reference.md#formats-and-files).",
    "as_table": "See [Keep newer rows](restore.md#keep-newer-rows).",
    "advance_sequences": "See [IDs that were already issued](restore.md#ids-that-were-already-issued).",
    "missing_roles": "See [Roles on another server](roles.md#create-the-missing-roles).",
}
# For each command, the sections of guides that explain some of its options. The page only lists those.
IN_GUIDES = {
    "backup": {
        "[labels, pins and expiry](backups.md#labels-pins-and-expiry)": "--label --pin --expire-days",
        "[risks](risks.md#accept-a-risk)": "--accept",
    },
    "undo": {"[a repair's conflicts](repair-reference.md#undo)": "--skip-conflicts --keep-column"},
    "pitr routine": {"[alarms](monitoring-reference.md#alarms)": "--mark --dismiss"},
    "pitr transactions": {"[runs](pitr.md#runs-of-similar-transactions)": "--run --ids"},
    "storage import": {
        "[a bucket's earlier state](ransomware.md#recover-after-an-attack)": "--as-of",
        "[versioned buckets](storage-reference.md#versioned-buckets)": "--include-deleted",
    },
    "backups drill": {"[another server](verification.md#limits-of-a-restore-test)": "--at"},
    "pitr base-backup": {"[incrementals](large-servers.md#incremental-base-backups)": "--incremental"},
    "database add": {"[tunnels](ssh.md#add-a-database)": "--ssh --ssh-key-file --ssh-host-key"},
    "storage add": {
        "[AWS](storage-reference.md#aws-credentials-of-the-host)": "--instance-credentials --storage-class "
        "--kms-key-id",
        "[object locks](storage-reference.md#extending-locks)": "--extend-locks",
    },
    "repair": {
        "[selections](repair.md#select-tables-columns-and-rows)": "--only --column --where --where-new",
        "[leaving out rows](repair.md#leave-out-rows-or-transactions)": "--leave-out",
        "[periods](repair.md#revert-a-period)": "--until --group",
        "[replays](repair-reference.md#when-a-revert-needs-a-replay)": "--replay",
        "[writing, as in a restore](#restore-options)": "--keep-days --lock-timeout",
        "[conflicts](repair.md#conflicts)": "--skip-conflicts --keep-column --keep-bookkeeping "
        "--merge-values --keep-audit-rows --keep-table "
        "--adjust-column --discard-edit --trust-keys --allow-overlaps --allow-duplicates",
    },
    "schedule add": {
        "[retention](schedules.md#retention-gfs)": "--keep-last --keep-days --keep-hourly --keep-daily "
        "--keep-weekly --keep-monthly --keep-yearly --keep-bytes --keep-tested",
        "[run times](schedules.md#run-times)": "--skip-overlap --skip-missed",
        "[copies](storage.md#copy-backups-to-several-storages)": "--storage",
        "[encryption](encryption.md#encrypt-a-schedule)": "--encrypt-to",
        "[re-runs](schedules.md#re-runs-after-transient-failures)": "--rerun-failed --give-way",
        "[refreshes](refresh.md)": "--refresh --refresh-sql --refresh-strict",
        "[risks](risks.md#accept-a-risk)": "--accept",
        "[health checks](monitoring.md#health-check-urls)": "--health-check-start --health-check-success "
        "--health-check-failure",
    },
    "database repair-from-clone": {
        "[clones](managed-repair.md)": "--two-clones --confirm-order --ca-file",
    },
    "pitr enable": {
        "[the source's disk](recovery-reference.md#protecting-the-source)": "--max-retained-wal "
        "--allow-unlimited-wal",
        "[recovery settings](recovery-reference.md#recovery-settings)": "--recovery-setting "
        "--reset-recovery-setting --no-enable",
        "[uploads](large-servers.md#upload-interval)": "--upload-interval",
        "[a shorter retention](recovery-reference.md#shortening-the-retention)": "--delete-now",
        "[risks](risks.md#accept-a-risk)": "--accept",
    },
    "database edit": {
        "[its settings](databases.md#a-databases-page)": "--protected --target-only --concurrency-limit",
        "[auto-discovery](databases.md#auto-discovery)": "--discovery --discovery-schedule",
        "[risks](risks.md#accept-a-risk)": "--accept",
    },
    "database delete": {"[risks](risks.md#accept-a-risk)": "--accept"},
    "database discover": {
        "[adding them](databases.md#add-all-databases-on-a-server)": "--add --all --schedule"
    },
    "pitr disable": {"[the data and the slot](pitr.md#disable-it)": "--delete-data --slot-dropped"},
    "config apply": {"[pruning](config-file.md#remove-and-rename-objects)": "--prune --name"},
    "database switch-over": {
        "[switching over](migrate.md#switch-over)": "--ignore-writes --use-target-role",
    },
}
# Options that several commands have, each with its description under "Common options". An option counts
# only if its help matches the pattern, because `--key-file` can also be a TLS key, for example.
REPEATED = {
    "--key-file PATH": (
        r"(the )?private key",
        "The private key of encrypted backups or WAL, used only for this command (- for stdin).",
    ),
    "--output PATH": (
        r"a file, an existing directory",
        "A file, an existing directory, or - for stdout (default: the current directory).",
    ),
    "--accept RISK": (
        r"go ahead although",
        "Go ahead although the job has this [risk](risks.md); repeatable.",
    ),
    "--force": (r"overwrite an existing file", "Overwrite an existing file."),
    "--unset OPTION": (
        r"remove an option",
        "Remove an option, as in `--unset keep-daily`; repeatable.",
    ),
}
# The help of an option that says no more than its name and value.
SELF_EVIDENT = re.compile(
    r"the new name|(enable|disable) the \w+|filter by \w+|the type of channel|the bucket's \w+"
    r"|the access key ID|the container|the storage account|use path-style addressing|maximum parts per upload"
    r"|skip the \w+ test|add the \w+ without enabling it|only pinned backups|remove the expiry date"
)
# A sentence of a command's description that the page's table of exit codes covers.
EXIT_STATUS = re.compile(r" Exit with status 1 if [^.]+\.")
# Text that Markdown could misread, or that is typed literally: a code span, URL, flag or wildcard.
LITERAL = re.compile(
    r'`[^`]+`|"[^"]*\*[^"]*"|(?:\w+=)?\w+://[^\s,]*[^\s,.]|(?<![\w-])--[a-z][\w-]*|latest:NAME|\*'
)


def reference() -> str:
    parts = []
    for title, group in GROUPS.items():
        parts += [f"## {title}", *map(_command, group)]
    return "\n\n".join(
        [
            *parts,
            "## Common options",
            _common_options(),
            "## Dump options",
            _tool_options("pg_dump", _dump(), FIELDS),
            "## Restore options",
            _tool_options("pg_restore", _restore(), RESTORE_FIELDS),
            "## Second names",
            _second_names(),
        ]
    )


def parser_of(name: str) -> ArgumentParser:
    return load_command(name).create_parser("pgbr", name)


def visible_actions(parser: ArgumentParser) -> list[Action]:
    """Return a parser's arguments, without hidden ones and those that Django adds to every command."""
    django = {action.dest for action in BaseCommand().create_parser("pgbr", "")._actions} | {"help_all"}
    return [action for action in parser._actions if action.help != SUPPRESS and action.dest not in django]


@cache
def _common() -> list[Action]:
    parser = CommandParser()
    base.JobCommand().add_arguments(parser)
    base.add_yes_option(parser)
    return [*visible_actions(parser), parser_of("backup")._option_string_actions["--no-wait"]]


@cache
def _dump() -> list[Action]:
    names = {field.name for field in FIELDS}
    return [action for action in visible_actions(parser_of("enqueue_backup")) if action.dest in names]


@cache
def _restore() -> list[Action]:
    actions = _without(visible_actions(TargetCommand().create_parser("pgbr", "")), _common())
    return [action for action in actions if not _is_repeated(action)]


def _without(actions: Sequence[Action], others: Sequence[Action]) -> list[Action]:
    known = set(map(_identity, others))
    return [action for action in actions if _identity(action) not in known]


def _identity(action: Action) -> tuple[str, str | None]:
    """Identify an option across commands. `edit_schedule` stores the dump options as settings."""
    return action.dest.removeprefix(f"{SETTING_PREFIX}options."), action.help


def _command(entry: Entry) -> str:
    name, summary = entry.name, entry.summary
    if name == "backups list":
        return f"### {name}\n\nThe same as [`backups`](#backups)."
    heading = f"### {name}"
    if _needs_example(entry):
        heading += f"\n\n    pgbr {name} {entry.example}"
    if name == "web":  # Gunicorn parses its arguments.
        rows = re.findall(r"^  (-.+?)  +(.+)$", help_text.web_help(), re.MULTILINE)
        table = _table((f"`{flags}`", _sentence(text)) for flags, text in rows)
        return f"{heading}\n\n{summary}. Other options are passed to Gunicorn.\n\n{table}"
    parser = parser_of(name)
    actions = visible_actions(parser)
    if entry.module in THIRD_PARTY:
        arguments = f" Django's arguments: {_names(actions)}." if actions else ""
        return f"{heading}\n\n{summary}.{arguments}"
    own, shared = _split_shared(actions)
    sentences = [_sentence(EXIT_STATUS.sub("", parser.description or summary))]
    if shared:
        sentences.append(f"Accepts {shared}.")
    if name in SHARES_OPTIONS:
        own, sentence = _split_repeated(own, SHARES_OPTIONS[name])
        sentences.append(sentence)
    lacking = [f"`{flag}`" for flag in USUAL if flag not in parser._option_string_actions]
    if entry in GROUPS["Users"] or entry in GROUPS["Installation"]:
        if "--json" in parser._option_string_actions:
            sentences.append("Accepts `--json`.")
    elif lacking:
        sentences.append(f"Has no {' or '.join(lacking)}.")
    own, lists = _split_listed(name, _without_obvious(own))
    rows = [row for action in own for row in _rows(action)]
    return "\n\n".join([heading, " ".join(sentences), *([_table(rows)] if rows else []), *lists])


def _needs_example(entry: Entry) -> bool:
    """Return whether a command is an everyday one, or has an argument that only its example shows."""
    if not entry.example or entry.name == "web":
        return False
    if entry in GROUPS["Everyday commands"]:
        return True
    actions = visible_actions(parser_of(entry.name))
    return _without_obvious(actions) != actions


def _split_listed(name: str, actions: list[Action]) -> tuple[list[Action], list[str]]:
    """Return the arguments that need a row in a command's table, and paragraphs that list the others."""
    paragraphs = []
    for link, flags in IN_GUIDES.get(name, {}).items():
        by_flag = {flag: action for action in actions for flag in action.option_strings}
        explained = [by_flag[flag] for flag in flags.split()]
        paragraphs.append(f"For {link}: {_usages(explained)}.")
        actions = _without(actions, explained)
    evident = [action for action in actions if _is_self_evident(action)]
    if evident:
        paragraphs.append(f"Also accepts {_usages(evident)}.")
    return _without(actions, evident), paragraphs


def _is_self_evident(action: Action) -> bool:
    return bool(action.option_strings and SELF_EVIDENT.fullmatch(action.help or ""))


def _is_repeated(action: Action) -> bool:
    if _usage(action) not in REPEATED:
        return False
    pattern, _ = REPEATED[_usage(action)]
    return bool(re.match(pattern, action.help or "", re.IGNORECASE))


def _common_options() -> str:
    repeated = [(f"`{usage}`", description) for usage, (_, description) in REPEATED.items()]
    return _table([*map(_row, _common()), *repeated])


def _second_names() -> str:
    rows = [f"|`{entry.name}`|`{entry.module}`|" for entry in ENTRIES if entry.module != entry.name]
    return "\n".join(["|Command|Second name|", "|---|---|", *rows])


def _without_obvious(actions: list[Action]) -> list[Action]:
    """Leave out a command's positional arguments if all of them are required and need no description."""
    positionals = [action for action in actions if not action.option_strings]
    if all(action.required and OBVIOUS.fullmatch(action.help or "") for action in positionals):
        return _without(actions, positionals)
    return actions


def _split_repeated(actions: list[Action], other: str) -> tuple[list[Action], str]:
    """Return the arguments that `other` does not describe, and a sentence that refers to it for the rest."""
    arguments, _ = _split_shared(visible_actions(parser_of(other)))
    options = [action for action in arguments if action.option_strings]
    described = {(_usage(action), action.help) for action in options}
    repeated = [action for action in actions if (_usage(action), action.help) in described]
    own = _without(actions, repeated)
    flags = {flag for action in actions for flag in action.option_strings}
    missing = [action for action in options if action.option_strings[0] not in flags]
    link = f"[`{other}`](#{other.replace(' ', '-')})"
    if len(missing) > len(repeated):
        return own, f"It shares these options with {link}: {_names(repeated)}."
    exceptions = f" except {_names(missing)}" if missing else ""
    return own, f"It also has the options of {link}{exceptions}."


def _split_shared(actions: list[Action]) -> tuple[list[Action], str]:
    """Return a command's own arguments, and a phrase that refers to the shared ones that it must name."""
    own = [action for action in _without(actions, _common()) if not _is_repeated(action)]
    starts_job = any("--no-wait" in action.option_strings for action in actions)
    implied = USUAL + WAITING if starts_job else USUAL
    common = [action for action in _without(actions, own) if action.option_strings[0] not in implied]
    phrases = [_names(sorted(common, key=lambda action: action.dest))]
    for title, shared in (("restore", _restore()), ("dump", _dump())):
        missing = _without(shared, own)
        if len(missing) < len(shared) / 2:
            exceptions = f" except {_names(missing)}" if missing else ""
            phrases.append(f"the [{title} options](#{title}-options){exceptions}")
            own = _without(own, shared)
    if prefixed := [action for action in own if action.dest.startswith(DUMP_PREFIX)]:
        phrases.append(f"and these prefixed [dump options](#dump-options): {_names(prefixed)}")
    return _without(own, prefixed), ", ".join(filter(None, phrases))


def _rows(action: Action) -> Iterator[tuple[str, str]]:
    if not isinstance(action, _SubParsersAction):
        yield _row(action)
        return
    for choice in action._choices_actions:
        usages = [
            f"[{_usage(one)}]" if one.option_strings else _usage(one)
            for one in visible_actions(action.choices[choice.dest])
        ]
        yield f"`{' '.join([choice.dest, *usages])}`", _sentence(choice.help or "")


def _tool_options(tool: str, actions: Sequence[Action], fields: Sequence[Field]) -> str:
    """Describe the dump or restore options. Those that `tool` documents are listed without their help."""
    brief = {
        field.name
        for field in fields
        if field.group != "common" and field.kind != "number" and field.name not in DESCRIBED
    }
    table = _table(_row(action) for action in actions if action.dest not in brief)
    others = _usages(action for action in actions if action.dest in brief)
    return f"{table}\n\nThese options are named after those of `{tool}`. See `--help-all`: {others}."


def _row(action: Action) -> tuple[str, str]:
    if action.dest in EXPLAINED:
        return f"`{_usage(action)}`", EXPLAINED[action.dest]
    required = " Required." if action.required and action.option_strings else ""
    return f"`{_usage(action)}`", _sentence((action.help or "") % vars(action), action.choices) + required


def _usage(action: Action) -> str:
    if isinstance(action, BooleanOptionalAction):
        return f"--[no-]{action.option_strings[0].removeprefix('--')}"
    value = "|".join(action.choices) if action.choices else str(action.metavar or action.dest.upper())
    value += " ..." if action.nargs in ("*", "+") else ""
    if not action.option_strings:
        return f"[{value}]" if action.nargs in ("?", "*") else value
    return action.option_strings[0] + ("" if action.nargs == 0 else f" {value}")


def _usages(actions: Iterable[Action]) -> str:
    return ", ".join(f"`{_usage(action)}`" for action in actions)


def _names(actions: Iterable[Action]) -> str:
    return ", ".join(f"`{(action.option_strings or [_usage(action)])[0]}`" for action in actions)


def _sentence(text: str, choices: Iterable[str] | None = None) -> str:
    text = LITERAL.sub(lambda found: f"`{found[0].strip('`')}`", text.rstrip("."))
    # A leading value or identifier keeps its case, as in "new: create the database".
    is_word = re.match(r"[a-z][a-z-]*[ ,]", text) and not text.startswith(tuple(choices or ()))
    return f"{text[0].upper() if is_word else text[0]}{text[1:]}."


def _table(rows: Iterable[tuple[str, str]]) -> str:
    lines = ["|".join(["", *(cell.replace("|", "\\|") for cell in row), ""]) for row in rows]
    return "\n".join(["|Argument|Description|", "|---|---|", *lines])
