"""Run the benchmarks in sequence, and update docs/benchmarks.md with those that it shows.

    python -m bench [--full] [NAME ...]

Each benchmark runs in its own process. The page keeps the previous results of benchmarks that are not named.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time

from bench import page
from bench.page import LOCAL_RESULTS, RESULTS
from bench.suite import SUITE, Bench


def run(bench: Bench, *, full: bool) -> bool:
    """Run a benchmark in a subprocess and return whether it exited with status 0."""
    arguments = bench.full if full else bench.quick
    command = [sys.executable, "-m", bench.module, *arguments, "--json", str(page.result_file(bench.name))]
    print(f"\n== {bench.title}: {' '.join(command[1:])}", flush=True)
    started = time.monotonic()
    code = subprocess.run(command, check=False).returncode
    ended = "done" if code == 0 else f"FAILED with exit status {code}"
    print(f"== {bench.title}: {ended} after {time.monotonic() - started:.0f} s", flush=True)
    return code == 0


def main() -> None:
    names = [bench.name for bench in SUITE]
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--full", action="store_true", help="run at full size, which takes hours")
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"benchmarks to run (default: {' '.join(names)})"
    )
    given = parser.parse_args()
    if unknown := set(given.names) - set(names):
        parser.error(f"unknown benchmark: {', '.join(sorted(unknown))} (choose from {', '.join(names)})")
    LOCAL_RESULTS.mkdir(parents=True, exist_ok=True)
    chosen = [bench for bench in SUITE if bench.name in (given.names or names)]
    failed = [bench.name for bench in chosen if not run(bench, full=given.full)]
    page.write(RESULTS)
    print(f"\nUpdated {page.PAGE}. The complete results are in {RESULTS} and {LOCAL_RESULTS}.")
    if failed:
        sys.exit(f"Failed benchmarks: {', '.join(failed)}")


if __name__ == "__main__":
    main()
