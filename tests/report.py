"""Prints the time per folder from pytest's JUnit report, and fails if a test was skipped.

python -m tests.report REPORT
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from xml.etree import ElementTree  # nosec B405


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("report")
    given = parser.parse_args()
    cases = list(ElementTree.parse(given.report).iter("testcase"))  # noqa: S314  # nosec B314
    seconds = Counter()
    counts = Counter()
    for case in cases:
        parts = case.get("classname").split(".")
        folder = "/".join(parts[: min(3, len(parts) - 1)])
        counts[folder] += 1
        seconds[folder] += float(case.get("time"))
    print(f"{'seconds':>8} {'tests':>6}  folder")
    for folder, total in seconds.most_common():
        print(f"{total:8.0f} {counts[folder]:6}  {folder}")
    print(f"{seconds.total():8.0f} {counts.total():6}  all processes together")
    if skipped := [case.get("name") for case in cases if case.find("skipped") is not None]:
        sys.exit(f"Skipped: {', '.join(skipped)}")


if __name__ == "__main__":
    main()
