"""Restores an artifact with the server's matching client tools, bypassing pgbr's restore code."""

from __future__ import annotations

import gzip
import io
import tarfile
from compression import zstd
from pathlib import Path

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.programs import process
from pgbr.postgres.client.programs.toolset import Toolset
from tests import servers


def toolset(major: int) -> Toolset:
    return servers.toolset(major)


def restore(server: servers.TestServer, artifact: bytes, key: str, name: str, folder: Path) -> None:
    """Restore into a new database `name`, owned by the application role.

    Raise `ToolFailed` on the first error.
    """
    conninfo = Conninfo.parse(server.create_database(name))
    load(toolset(server.major), conninfo, artifact, key, folder)


def load(tools: Toolset, conninfo: Conninfo, artifact: bytes, key: str, folder: Path) -> None:
    """Restore an artifact whose format is given by the extension of `key`.

    A tar file whose first member is not toc.dat contains a directory-format dump.
    """
    folder.mkdir()
    run(tools, conninfo, _command(tools, conninfo, artifact, key, folder), folder)


def run(tools: Toolset, conninfo: Conninfo, argv: list[str], folder: Path) -> None:
    environment = conninfo.environment(folder, "pgbr/restore") | tools.environment()
    with process.spawn(argv, environment, cwd=folder, stdout=False, secrets=conninfo.secrets) as child:
        child.check()


def _command(tools: Toolset, conninfo: Conninfo, artifact: bytes, key: str, folder: Path) -> list[str]:
    file = folder / "artifact"
    if ".sql" in key:
        file.write_bytes(_plain(artifact, key))
        return [str(tools.tool("psql")), "-X", "-q", "-v", "ON_ERROR_STOP=1", "-f", str(file)]
    pg_restore = [str(tools.tool("pg_restore")), "--exit-on-error", f"--dbname={_quoted(conninfo)}"]
    if key.endswith(".tar") and members(artifact)[0] != "toc.dat":
        with tarfile.open(fileobj=io.BytesIO(artifact)) as tar:
            tar.extraction_filter = getattr(tarfile, "data_filter", lambda member, _: member)
            tar.extractall(file)  # noqa: S202  # nosec B202  # the test created this file
        return [*pg_restore, "--jobs=2", str(file)]
    file.write_bytes(artifact)
    return [*pg_restore, str(file)]


def members(artifact: bytes) -> list[str]:
    with tarfile.open(fileobj=io.BytesIO(artifact)) as tar:
        return tar.getnames()


def _quoted(conninfo: Conninfo) -> str:
    escaped = conninfo.dbname.replace("\\", "\\\\").replace("'", "\\'")
    return f"dbname='{escaped}'"


def _plain(artifact: bytes, key: str) -> bytes:
    if key.endswith(".gz"):
        return gzip.decompress(artifact)
    return zstd.decompress(artifact) if key.endswith(".zst") else artifact
