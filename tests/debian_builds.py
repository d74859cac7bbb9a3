"""PostgreSQL releases that conda-forge lacks, from Debian.

Every merge tests the current package of this machine's suite, which `.ci/run` unpacks. Only the `all` tier
uses newer suites, because a package can leave them at any time. Their packages are unpacked with their own C
library, and patchelf points each program at it. Nothing is installed, and apt's own lists are left alone.

    python -m tests.debian_builds    # unpack every build, and print the directory of its programs
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

# The suites for each major version. The libraries come from the first, and PostgreSQL from the last.
SUITES = {
    17: ("trixie",),  # conda-forge's 17.10 takes wrong incrementals.
    18: ("sid",),
    19: ("sid", "experimental"),
}
ONLY_FROM_DEBIAN = (19,)
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
UNPACKED = Path(__file__).resolve().parent.parent / "var" / "debian-postgresql"


def current_majors() -> list[int]:
    """Return the major version of the package that `.ci/run` has unpacked, if it has."""
    return [int(path.name) for path in UNPACKED.glob("usr/lib/postgresql/*")]


def available_majors() -> set[int]:
    return {*current_majors(), *SUITES}


def programs(major: int, cache: Path) -> Path:
    """Return the directory of a version's programs, or skip the test if this machine cannot unpack them."""
    root = cache / "debian" / str(major)
    if not (root / "complete").exists():
        is_current = major in current_majors()
        if not is_current and not (shutil.which("apt-get") and shutil.which("patchelf")):
            pytest.skip(f"Debian's PostgreSQL {major} needs apt-get and patchelf")
        root.parent.mkdir(parents=True, exist_ok=True)
        with root.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (root / "complete").exists():
                shutil.rmtree(root, ignore_errors=True)
                if is_current:  # The server's account may be unable to read the checkout.
                    shutil.copytree(UNPACKED, root, symlinks=True)
                else:
                    _unpack(major, root)
                # LLVM is not unpacked. Without this module, the server does not try to compile queries.
                (root / "usr/lib/postgresql" / str(major) / "lib/llvmjit.so").unlink(missing_ok=True)
                (root / "complete").touch()
    return root / "usr/lib/postgresql" / str(major) / "bin"


def _unpack(major: int, root: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        for package in _download(major, Path(folder)):
            _run("dpkg-deb", "-x", package, root)
    (loader,) = root.glob("usr/lib/*-linux-gnu/ld-linux*.so.*")
    for program in (root / "usr/lib/postgresql" / str(major) / "bin").iterdir():
        # Unlike a RUNPATH, the RPATH also applies to the libraries of libraries and of extensions.
        _run("patchelf", "--set-interpreter", loader, "--force-rpath", "--set-rpath", loader.parent, program)


def _download(major: int, folder: Path) -> list[Path]:
    """Download the server, the client and their libraries from this machine's Debian mirror."""
    suites = SUITES[major]
    mirror = _run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()[0]
    sources = [f"deb [signed-by={KEYRING}] {mirror} {suite} main\n" for suite in suites]
    (folder / "sources.list").write_text("".join(sources))
    (folder / "status").touch()
    for name in ("lists/partial", "archives/partial"):
        (folder / name).mkdir(parents=True)
    private = [
        f"-oDir::Etc::SourceList={folder}/sources.list",
        "-oDir::Etc::SourceParts=-",
        f"-oDir::State::Lists={folder}/lists",
        f"-oDir::State::status={folder}/status",
        f"-oDir::Cache={folder}",
    ]
    _run("apt-get", *private, "update")
    packages = [f"postgresql-{major}", f"postgresql-client-{major}", "libpq5"]
    from_last_suite = [*private, "--target-release", suites[-1]]
    libraries = set()
    for line in _run("apt-cache", *from_last_suite, "depends", *packages).splitlines():
        relation, _, name = line.strip().partition(": ")
        if relation == "Depends" and name.startswith(("lib", "zlib")) and "llvm" not in name:
            libraries.add(name)
    options = ["--yes", "--download-only", "--no-install-recommends"]
    _run("apt-get", *private, "install", *options, *libraries - set(packages))
    _run("apt-get", *from_last_suite, "download", *packages, cwd=folder / "archives")
    return sorted(folder.glob("archives/*.deb"))


def _run(*command: str | Path, cwd: Path | None = None) -> str:
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command[0]} failed: {result.stdout[-2000:]}{result.stderr}"
    return result.stdout


if __name__ == "__main__":
    from tests.servers import cache

    for version in sorted(available_majors()):
        print(programs(version, cache()))
