"""The temporary PostgreSQL server that runs on an unpacked base backup.

It has the layout of a drill's server, so the sweep of scratch directories handles both. It reads none of the
source's configuration, listens only on a private socket, and exits with the thread that started it.
"""

from __future__ import annotations

import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.recovery import settings
from jobs.pitr.recovery.idleness import IdleWatch
from jobs.pitr.recovery.partial_recovery import Part
from jobs.runtime import drill_server, full_disk
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import provide_locales, recovery_programs
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ToolFailed
from pgbr.postgres.client.programs.parent import die_with_parent_prefix
from pgbr.postgres.client.programs.process import ToolProcess
from pgbr.postgres.servers import locales
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.os_user import chown_tree, server_account
from pgbr.postgres.servers.server_tools import ServerTools, error_output

PORT = 5432  # It only names the socket.
POLL_SECONDS = 0.05
# Files that would bring in the source's configuration or make the server a standby.
SOURCE_FILES = (
    "standby.signal",
    "recovery.signal",
    "recovery.conf",
    "postmaster.pid",
)
SOURCE_SUFFIX = ".source"
MAINTENANCE_DATABASES = ("template0", "template1", "postgres")
HALTED = "shutdown at recovery target"
MISSING_LOCALE = re.compile(r'initialized with LC_\w+ "([^"]+)",\s+which is not recognized')
MISSING_LIBRARY = re.compile(r'could not (?:access file|load library) "([^"]+)"')
MISSING_FUNCTION = re.compile(r'could not find function "[^"]+" in file "([^"]+)"')
LISTED_LOCALE = re.compile(r'pgbr_locale = "([^"]+)"')
LISTED_OVERRIDE = re.compile(r'pgbr_reset = "([\w.]+)=(.*)"\t')
UNKNOWN_MANAGER = re.compile(r"resource manager with ID \d+ not registered")
TOO_LOW = re.compile(r"[Ii]ncrease \"?(max_prepared_transactions|max_locks_per_transaction)")
# The last query lists the server's own values of the settings that a database or ALTER ROLE ALL overrides.
# Single-user mode ignores those overrides. The server has no client_encoding that suits every database.
OPEN_UP = """\
SET exit_on_error = on
CREATE ROLE {role} SUPERUSER LOGIN
UPDATE pg_catalog.pg_database SET datallowconn = true WHERE NOT datallowconn
SELECT DISTINCT pg_catalog.unnest(ARRAY[datcollate::text, datctype::text]) AS pgbr_locale FROM pg_database
SELECT name || '=' || reset_val AS pgbr_reset FROM pg_settings WHERE context IN ('user', 'superuser') \
AND source <> 'override' AND name <> 'client_encoding' AND lower(name) IN \
(SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting WHERE setrole = 0)
"""


class TemporaryServer:
    """A server that recovers `source` in `folder`, a job's scratch directory. Call `remove_server` when done.

    The constructor installs the programs if necessary, and may raise `LocalServerError` or `JobFailed`.
    `chosen_settings` are the superuser's. `source_settings` are from `settings_of_source`, once configured.
    With `part`, only a part of the base backup is unpacked. `replay_tools` replace the usual programs while
    the server is `replaying`. Set `is_kept` if its files will stay on this disk, and so must be synced.
    """

    def __init__(
        self,
        folder: Path,
        source: PitrServer,
        control: JobControl,
        on_line: Callable[[str], object],
        part: Part | None = None,
    ) -> None:
        self.part, on_line = part, partial(part.watch, on_line) if part else on_line
        self.source = source
        self.major = source.major or 0
        self._control = control
        self._log = on_line
        self.ran_out_of_space = self.is_kept = False
        try:
            self.chosen_settings = settings.validate_recovery_settings(source.recovery_settings)
        except ServiceError as error:
            raise JobFailed(str(error)) from error
        self.source_settings: dict[str, str] = {}
        self.libraries = settings.preloaded_libraries(self.chosen_settings)
        self.account = server_account()
        self.folder = drill_server.create_server_directory(folder, self.account).resolve()
        self.programs = self.usual_programs = recovery_programs(self.major, self.account, self.libraries)
        self.replay_tools = self.tools
        self.stuck_advice = (
            f"Install the newest minor release of PostgreSQL {self.major} on the worker, and try again. If "
            "it gets stuck again, select an earlier time, or one after a later base backup."
        )
        self.data = self.folder / "data"
        self.run = Cluster(self.tools.bin, self.data, self.folder / "run", account=self.account).run
        self.role = f"pgbr_recovery_{secrets.token_hex(4)}"
        self._locales = self.folder / drill_server.LOCALE_DIRECTORY
        self._maintenance_database = MAINTENANCE_DATABASES[0]
        self._session_settings = {"role": "none"}  # pg_settings does not list it.
        self._options = ["-D", str(self.data), "-c", f"config_file={self.folder / 'postgresql.conf'}"]
        for path in (self.data, self.run):
            path.mkdir(mode=0o700)
            self.hand_over(path)

    @property
    def tools(self) -> ServerTools:
        return self.programs.tools

    def _on_line(self, line: str) -> None:
        self.ran_out_of_space |= bool(full_disk.NO_SPACE.search(line))
        self._log(line)

    def hand_over(self, path: Path) -> None:
        """Give a file or a directory tree to the server's account."""
        if self.account is not None and path.is_dir():
            chown_tree(path, self.account)
        elif self.account is not None:
            os.chown(path, self.account.uid, self.account.gid)

    def control_data(self) -> dict[str, str]:
        """Return the output of pg_controldata by label."""
        result = self.tools.run("pg_controldata", str(self.data), account=self.account)
        if result.returncode != 0:
            raise JobFailed(f"The base backup has no valid control file: {error_output(result)}")
        rows = (line.partition(":") for line in result.stdout.splitlines())
        return {label: value.strip() for label, _, value in rows}

    def configure(
        self, control_data: Mapping[str, str], recorded: object, recovery: Mapping[str, str]
    ) -> None:
        """Write the server's configuration, with which it starts in recovery under the given settings.

        `recorded` are the settings in the base backup's manifest.
        """
        latest = self.source.source_settings
        self.source_settings = settings.settings_of_source(self.data, control_data, recorded, latest)
        values = settings.temporary_settings(self.major, self.source_settings, self.chosen_settings)
        values |= {
            "port": str(PORT),
            "unix_socket_directories": '"' + str(self.run).replace('"', '""') + '"',
            "hba_file": str(self.folder / "pg_hba.conf"),
            "ident_file": str(self.folder / "pg_ident.conf"),
            **recovery,
        }
        with suppress(FileNotFoundError):  # A recovered data directory keeps it for reference.
            (self.data / "postgresql.auto.conf").replace(self.data / f"postgresql.auto.conf{SOURCE_SUFFIX}")
        for name in SOURCE_FILES:
            (self.data / name).unlink(missing_ok=True)
        files = {
            self.folder / "postgresql.conf": format_settings(values),
            self.folder / "pg_hba.conf": f"local all {self.role} trust\n",
            self.folder / "pg_ident.conf": "",
            self.data / "recovery.signal": "",
        }
        for path, text in files.items():
            path.write_text(text, encoding="utf-8")
            self.hand_over(path)
        # Replaying CREATE TABLESPACE must fail: on the source's host, it would write to the live tablespace.
        (self.data / "pg_tblspc").chmod(0o500)

    def reconfigure(self, values: Mapping[str, str]) -> None:
        """Override settings of `configure` from the next start on."""
        with (self.folder / "postgresql.conf").open("a", encoding="utf-8") as file:
            file.write(format_settings(values))

    def service_settings(self) -> dict[str, str]:
        """Return the settings that the data directory needs for a start elsewhere. It must be stopped."""
        return settings.service_settings(self.major, self.source_settings, self.chosen_settings, self.data)

    @contextmanager
    def running(self) -> Iterator[ToolProcess]:
        """Run the server for the block, at whose start it is not ready yet. A stop request ends it."""
        account = self.account
        options = [*self._options, *self.programs.options]
        popen = subprocess.Popen(
            [*die_with_parent_prefix("QUIT"), str(self.tools.bin / "postgres"), *options],
            user=account.uid if account else None,
            group=account.gid if account else None,
            extra_groups=[account.gid] if account else None,
            env=self._environment(),
            cwd="/",
            umask=0o077,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            bufsize=0,
            process_group=0,
        )
        # Unlike other signals, this ends the server at once and with all its processes.
        quit_now = partial(popen.send_signal, signal.SIGQUIT)
        with ToolProcess("postgres", popen, self._on_line, ()) as child, self._control.kill_on_stop(quit_now):
            try:
                yield child
            finally:
                quit_now()

    @contextmanager
    def replaying(self) -> Iterator[ToolProcess]:
        """Like `running`, but with the programs that were chosen for the replay."""
        previous = self.programs
        self.programs = replace(previous, tools=self.replay_tools)
        try:
            with self.running() as child:
                yield child
        finally:
            self.programs = previous

    def wait_until_ready(self, child: ToolProcess, step: Callable[[], bool] = lambda: False) -> bool:
        """Wait until the server accepts connections, and return False if it exits instead.

        `step` is called meanwhile, and returns whether it had something to do. A stuck server raises
        `JobFailed`.
        """
        watch = IdleWatch(child.pid, self.data, self._on_line)
        while child.returncode is None:
            self._control.check()
            if self._reports_ready():
                return True
            if step():
                watch.reset()
            else:
                watch.check(self.stuck_advice)
                self._control.wait(POLL_SECONDS)
        child.wait()
        # A service manager that stops the worker may signal the server first, which then exits normally.
        if HALTED not in child.log:
            self._control.check_tool(ToolFailed("postgres", -signal.SIGTERM, child.log, ""))
        return False

    def shut_down(self, child: ToolProcess) -> None:
        """Stop the server cleanly. Raise `ToolFailed`, `Stopped`, or `JobFailed` if it is stuck."""
        with suppress(ProcessLookupError):
            os.kill(child.pid, signal.SIGINT)
        watch = IdleWatch(child.pid, self.data, self._on_line)
        while child.returncode is None:
            watch.check(self.stuck_advice)
            with suppress(subprocess.TimeoutExpired):
                child.wait(POLL_SECONDS)
        self._control.check()
        child.check()

    def open_up(self) -> None:
        """Let `login` connect to every database. The server must be stopped.

        Single-user mode needs no login, so neither the names nor the passwords of the source's roles matter.
        """
        for self._maintenance_database in MAINTENANCE_DATABASES:
            result, tried = self._run_single(), set()
            while (missing := MISSING_LOCALE.search(result.stderr)) and missing[1] not in tried:
                tried.add(missing[1])
                self._add_locales(tried)
                result = self._run_single()
            if "does not exist" not in result.stderr:
                break
        if result.returncode != 0:
            for line in result.stderr.splitlines():
                self._on_line(line)
            raise JobFailed(
                explain_failure(self, f"The recovered server cannot be opened: {error_output(result)}")
            )
        self._session_settings |= dict(LISTED_OVERRIDE.findall(result.stdout))
        names = set(LISTED_LOCALE.findall(result.stdout))
        if self._locales.exists() or not all(map(locales.is_available, names)):
            self._add_locales(names)  # All of them, because LOCPATH hides the host's locale archive.

    @property
    def login(self) -> Conninfo:
        """A superuser's connection settings, for a database that always exists.

        Its sessions have the server's settings, whatever those of the source's databases and roles are.
        """
        return self.login_with({})

    def login_with(self, values: Mapping[str, str]) -> Conninfo:
        """Return `login` with these session settings. An invalid one makes the connection fail."""
        entries = (f"{name}={value}" for name, value in (*self._session_settings.items(), *values.items()))
        options = {"options": " ".join("-c " + re.sub(r"([\s\\])", r"\\\1", entry) for entry in entries)}
        return Conninfo(
            str(self.run), str(PORT), self.role, self._maintenance_database, "", options, trusted=True
        )

    def _reports_ready(self) -> bool:
        """Read the state in postmaster.pid, which unlike a test connection adds no FATAL line to the log."""
        with suppress(OSError):
            return (self.data / "postmaster.pid").read_bytes().rstrip().endswith(b"\nready")
        return False

    def _add_locales(self, names: set[str]) -> None:
        """Compile the locales, without which a database accepts no connections, or else use stand-ins."""
        locales.make_directory(self._locales)
        locales.create_stand_ins(provide_locales(sorted(names), self._locales), self._locales)

    def _environment(self) -> dict[str, str]:
        found = self.tools.environment()
        return found | {"LOCPATH": str(self._locales)} if self._locales.exists() else found

    def _run_single(self) -> subprocess.CompletedProcess[str]:
        return self.tools.run(
            "postgres",
            "--single",
            *self._options,
            self._maintenance_database,
            account=self.account,
            stdin=OPEN_UP.format(role=self.role),
            environment=self._environment(),
        )


def remove_server(folder: Path) -> None:
    """End any processes that are left of the server in a job's scratch directory, and remove its files."""
    drill_server.stop_server(folder)
    shutil.rmtree(folder / drill_server.SERVER_DIRECTORY, ignore_errors=True)


def format_settings(values: Mapping[str, str]) -> str:
    """Return settings as the lines of a PostgreSQL configuration file."""
    escapes = str.maketrans({"\\": "\\\\", "'": "''", "\n": "\\n"})
    return "".join(f"{name} = '{value.translate(escapes)}'\n" for name, value in values.items())


def explain_failure(server: TemporaryServer, message: str) -> str:
    """Add advice to an error if its cause is something that the source has and this worker lacks."""
    programs = f"the PostgreSQL {server.major} in {server.tools.bin}"
    system = f"Install the system package of PostgreSQL {server.major}"
    change = f"{command('pitr enable')} {shlex.quote(server.source.name)} --no-enable --recovery-setting"
    library = MISSING_LIBRARY.search(message) or MISSING_FUNCTION.search(message)
    if UNKNOWN_MANAGER.search(message):
        known = ", ".join(settings.preloaded_libraries(server.source_settings))
        advice = (
            "The WAL has records of an extension, whose library must be preloaded to replay them. "
            + (f"The source preloaded: {known}. " if known else "")
            + f"Install it on the worker, run `{change} {settings.PRELOAD}=LIBRARY`, and try again."
        )
    elif library and library[1] in server.libraries:
        advice = (
            f"The recovery settings name the library {library[1]}, which {programs} lacks. Install it on "
            f"the worker, or name others with `{change} {settings.PRELOAD}=LIBRARY`."
        )
    elif "contains errors" in message and server.chosen_settings:
        advice = (
            f"Correct the recovery settings with `{change} NAME=VALUE`, or remove one with "
            "`--reset-recovery-setting NAME`."
        )
    elif too_low := TOO_LOW.search(message):
        advice = f"Raise it for the temporary server with `{change} {too_low[1]}=NUMBER`, and try again."
    elif library:
        name = library[1].rpartition("/")[2]
        lacks = "lacks" if library.re is MISSING_LIBRARY else "has in another version than the source"
        extension = re.sub(r"(-[\d.]+)?(\.so|\.dylib)?$", "", name)  # such as postgis-3.so
        advice = (
            f"The database needs the extension library {name}, which {programs} {lacks}. "
            f"{server.programs.advice(extension)} Until then, try `--table` for tables that do not need it."
        )
    elif re.search("not supported (?:in|by) (?:this )?build|method lz4 not supported", message):
        advice = f"The source uses a feature that {programs} was built without. {system} on the worker."
    elif locale := MISSING_LOCALE.search(message):
        advice = locales.advice(locale[1])
    elif "wal_level=minimal" in message:
        advice = (
            "The source ran for a while with wal_level=minimal, which does not log every change. Select a "
            "time before that period, or after a later base backup. If there is none, take one with "
            f"`{command('pitr base-backup')}`."
        )
    elif "Tablespace/CREATE" in message:
        advice = "A tablespace was created on the source. Select a time before that or after a base backup."
    else:
        return message
    return f"{message.rstrip('.')}. {advice}"
