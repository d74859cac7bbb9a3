"""Build the package and install it into virtual environments, at a low cost in CPU time."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

UV = Path(sys.executable).with_name("uv")


def build(kind: str, source: Path, target: Path) -> Path:
    """Build the `wheel` or the `sdist` of a source tree and return the file."""
    builder = {"wheel": WheelBuilder, "sdist": SdistBuilder}[kind](str(source))
    return Path(next(builder.build(directory=str(target), versions=["standard"])))


def create(folder: Path) -> None:
    """Create an empty virtual environment."""
    venv.create(folder, symlinks=True)


def create_with_dependencies(folder: Path) -> None:
    """Create a virtual environment that borrows pip and pgbr's dependencies from the tests' own."""
    create(folder)
    (site_packages(folder) / "borrowed.pth").write_text(sysconfig.get_path("purelib"))
    # pip reads this option inverted: 0 turns build isolation off.
    options = "PIP_NO_INDEX=1 PIP_NO_BUILD_ISOLATION=0"
    pip = folder / "bin" / "pip"
    pip.write_text(f'#!/bin/sh\n{options} exec {folder}/bin/python -m pip "$@"\n')
    pip.chmod(0o755)


def site_packages(folder: Path) -> Path:
    return next(folder.glob("lib/python*/site-packages"))


def install(folder: Path, *arguments: str | Path) -> None:
    python = folder / "bin" / "python"
    subprocess.run([UV, "pip", "install", "--quiet", "--python", python, *arguments], check=True)


if __name__ == "__main__":
    create_with_dependencies(Path(sys.argv[1]))
