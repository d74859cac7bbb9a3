"""The environment of a chaos run: servers, storages, three worker hosts and the web server."""

from __future__ import annotations

import shutil
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from django.contrib.auth.models import User
from django.db import connection

from jobs.access.secrets import encrypt
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage
from jobs.models import Database, Storage
from pgbr.crypto import age
from tests import s3server, servers
from tests.chaos.actors import Web, Worker
from tests.chaos.chronicle import Chronicle
from tests.chaos.disks import SmallDisk
from tests.chaos.faults.databases import Databases
from tests.chaos.faults.network import NetworkFaults
from tests.chaos.faults.processes import Processes
from tests.chaos.faults.storage_faults import StorageFaults
from tests.chaos.faults.trouble import Fault, FaultCoordinator
from tests.chaos.servers import Server
from tests.environment import HOME
from tests.proxy import Proxy
from tests.waiting import until

MAJORS = (14, 17)
WORKERS = 3
ROLES = 5  # Processes per worker: the supervisor, one for each queue, and upkeep.
DISK_BYTES = 200_000_000  # pgbr keeps 128 MiB of a scratch disk free.
TIMINGS = {
    "DJANGO_SETTINGS_MODULE": "tests.settings_chaos",
    "HEARTBEAT_SECONDS": 0.5,
    "STALE_SECONDS": 5,
    "POLL_SECONDS": 0.5,
    "TICK_SECONDS": 0.5,
    "SHUTDOWN_GRACE_SECONDS": 3,
    "STALL_LIMIT": 4,
    "STORAGE_RETRY_SECONDS": 15,
    "WORKER_CONCURRENCY": 2,
}


def emptied_default_storage() -> Storage:
    """Return the default storage without the backups of earlier tests, whose rows are gone."""
    storage = default_storage()
    for entry in Path(storage.folder).glob("*/"):
        shutil.rmtree(entry)
    return storage


class Stage:
    """All components of a chaos run, and the faults that can be injected into them.

    `user` owns the databases and storages here; `other` is a second user, who must not see their jobs.
    `databases` are backed up, and `targets` are restored into. `at` maps a registered database to its server
    and its name there. All databases start empty, and the caller fills them.
    """

    def __init__(self, folder: Path, chronicle: Chronicle, user: User, other: User) -> None:
        self.folder, self.chronicle = folder, chronicle
        self.user, self.other = user, other
        self._ends = ExitStack()
        self._filling = threading.Lock()
        self.servers = [self._server(major) for major in MAJORS]
        self.at: dict[str, tuple[Server, str]] = {}  # Keyed by the name of the registered database.
        self.databases = [
            self._database(name, self.servers[n % 2], limit)
            for n, (name, limit) in enumerate(
                [("shop", 400_000), ("crm", 400_000), ("ledger", None), ("wiki", 1_000_000)]
            )
        ]
        self.targets = [
            self._database(name, self.servers[n % 2])
            for n, name in enumerate(["copy", "copy-2", "copy-3", "copy-4"])
        ]
        self.store = self._ends.enter_context(Proxy(("127.0.0.1", s3server.shared().port)))
        self.disk = self._ends.enter_context(SmallDisk(folder / "disk", DISK_BYTES))
        self.scratch = Path(tempfile.mkdtemp(dir=HOME))
        self.scratch.chmod(0o711)  # The OS user that runs drill servers needs to traverse it.
        self.scratch_disk = self._ends.enter_context(SmallDisk(self.scratch / "disk", DISK_BYTES))
        self.storages = self._storages()
        self.log_folder = folder / "logs"
        self.log_folder.mkdir()
        self.workers = [self._worker(n) for n in range(WORKERS)]
        self.web = Web(
            self.log_folder / "web.log", self._proxy(), TIMINGS | {"CHAOS_SCRATCH": self._scratch("web")}
        )
        self._ends.callback(self.web.close)
        self._troubles = FaultCoordinator()
        self._lines = NetworkFaults(
            self._troubles,
            {actor.name: actor.proxy for actor in self.actors},
            {server.name: server.proxy for server in self.servers},
            self.store,
        )
        self._processes = Processes(self._troubles, self.workers, self.web)
        self._databases = Databases(
            self._troubles, self.servers, self._places_of(self.databases), self._places_of(self.targets)
        )
        self._places = StorageFaults(self._troubles, s3server.shared(), self.disk, self.scratch_disk)
        kinds = (self._lines, self._processes, self._databases, self._places)
        self.faults: dict[str, tuple[float, Fault]] = {
            name: fault for kind in kinds for name, fault in kind.faults().items()
        }

    @property
    def actors(self) -> list[Worker | Web]:
        return [*self.workers, self.web]

    def fill(self) -> None:
        """Restart the processes that have exited, as a service manager would."""
        with self._filling:
            for actor in self.actors:
                if actor.fill():
                    self.chronicle.note("service", actor.name, "started")

    def heal(self) -> None:
        """End all faults, including those in progress, and wait until everything is running."""
        self._troubles.over.set()
        until(self._troubles.none, "all troubles have ended")
        for proxy in self.proxies:
            proxy.heal()
        self._processes.heal()
        self._databases.heal()
        self._places.heal()
        self.chronicle.note("service", "stage", "healed")
        self.up()
        self.chronicle.note("service", "stage", "up")

    def up(self) -> None:
        """Wait until every process is running."""
        down = list[str]()

        def all_up() -> bool:
            self.fill()
            down[:] = self._down()
            return not down

        try:
            until(all_up, "everything runs")
        except AssertionError as error:
            raise AssertionError(f"{error}: {', '.join(down)}") from error

    def close(self) -> None:
        self._ends.close()

    @property
    def proxies(self) -> list[Proxy]:
        return [
            self.store,
            *(actor.proxy for actor in self.actors),
            *(server.proxy for server in self.servers),
        ]

    def logs(self) -> Iterator[Path]:
        """Yield the log files of the workers, the web server and the PostgreSQL servers."""
        yield from sorted(self.log_folder.iterdir())
        for folder in (HOME / "embedded", *(server.itself.cluster.log for server in self.servers)):
            yield from sorted(folder.rglob("*.log"))

    def keep_logs(self, folder: Path) -> None:
        """Copy the logs, which would be deleted with the run's temporary files."""
        folder.mkdir(parents=True)
        for number, path in enumerate(self.logs()):
            shutil.copy(path, folder / f"{number}-{path.name}")

    def _down(self) -> Iterator[str]:
        for worker in self.workers:
            if len(roles := worker.roles().values()) != ROLES:
                yield f"{worker.name} has only {', '.join(roles)}"
        if trouble := self.web.trouble():
            yield f"the web server is not ready ({trouble})"

    def _places_of(self, rows: list[Database]) -> list[tuple[Server, str]]:
        return [self.at[row.name] for row in rows]

    def _server(self, major: int) -> Server:
        server = Server(major)
        self._ends.callback(servers.discard, server.itself)
        self._ends.callback(server.proxy.refuse)
        return server

    def _database(self, name: str, server: Server, limit: int | None = None) -> Database:
        server.itself.create_database(name, servers.RESTORER)
        self.at[name] = (server, name)
        return Database.objects.create(
            user=self.user, name=name, sealed_url=encrypt(server.url(name)), bandwidth_limit=limit
        )

    def _storages(self) -> list[Storage]:
        """Create the storages and return them, followed by the default storage.

        There are two buckets behind the proxy (the first encrypted), a directory, and a directory on a small
        disk.
        """
        nas = self.folder / "nas"
        nas.mkdir()
        s3 = s3server.shared()
        account = {"access_key_id": s3.access_key, "sealed_secret": encrypt(s3.secret_key)}
        rows = [
            Storage(
                name="bucket", endpoint=self.store.url, bucket=s3.new_bucket(), prefix="off/site", **account
            ),
            Storage(name="archive", endpoint=self.store.url, bucket=s3.new_bucket(), **account),
            Storage(name="nas", kind="folder", folder=str(nas)),
            Storage(name="disk", kind="folder", folder=str(self.disk.folder)),
        ]  # fmt: skip
        for row in rows:
            row.user = self.user
            row.save()
        key = age.generate_key()
        set_encryption(rows[0], [age.public_key(key)], [key], by=self.user)
        return [*rows, emptied_default_storage()]

    def _worker(self, number: int) -> Worker:
        name = f"worker-{number}"
        worker = Worker(
            name, self.log_folder, self._proxy(), TIMINGS | {"CHAOS_SCRATCH": self._scratch(name)}
        )
        self._ends.callback(worker.close)
        return worker

    def _scratch(self, name: str) -> Path:
        folder = self.scratch_disk.folder if name == "worker-0" else self.scratch / name
        folder.mkdir(exist_ok=True)
        return folder

    def _proxy(self) -> Proxy:
        return self._ends.enter_context(Proxy(("127.0.0.1", int(connection.settings_dict["PORT"]))))
