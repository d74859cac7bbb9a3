"""Orders tests by how near they are to a change.

Imports alone cannot tell: nearly every test reaches nearly every module through a worker or a page. So a test
is near a changed file if it shares rare words with the file's path and changed lines (TF-IDF), and nearer
still if it belongs to the file by its directory or a direct import. Nearest of all are the tests that
were committed together with the lines that have now changed.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from pathlib import Path, PurePosixPath

from tests.selection.changes import PRODUCT, Change, list_files, read
from tests.selection.costs import Case

# from jobs.queue import claim, reap
IMPORT = re.compile(r"^ *(?:from|import) ([\w.]+)(?: import (\([^)]*\)|.*))?", re.MULTILINE)
DEFINITION = re.compile(r"^(?: *def|class) (\w+)", re.MULTILINE)
CONTEXT_LINES = 3
OWN_FILE_BONUS = 0.1  # It is added to a similarity, which is rarely above 0.3.
SIMILAR_SHARE = 0.01  # This share of the tests belongs to a file of the product by similarity alone.
OTHER_FILES_SHARE = 1 / 8  # The time for a changed test helper or document, relative to the product's files.
STEP_SECONDS = 2  # It is charged for each test, so that a file does not go far down a list of short ones.


class Sources:
    """The checkout's modules and templates, and which of them use which file."""

    def __init__(self, root: Path) -> None:
        paths = list_files(root, "--cached", "--others", "*.py", "*.html")
        self.texts = {path: read(root / path) for path in paths}
        self.test_files = {path for path in paths if PurePosixPath(path).match("test_*.py")}
        self.importers: dict[str, set[str]] = defaultdict(set)
        for path, text in self.texts.items():
            for module, names in IMPORT.findall(text):
                self.importers[module].add(path)
                for name in re.findall(r"\w+", names):
                    self.importers[f"{module}.{name}"].add(path)

    def users(self, path: str) -> set[str]:
        """Return the files that import a module, or that name a file of another kind."""
        if path.endswith(".py"):
            return self.importers[path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")]
        name = path.removeprefix("templates/") if path.endswith(".html") else PurePosixPath(path).name
        return {user for user, text in self.texts.items() if name in text}

    def matching_directory(self, path: str) -> set[str]:
        """Return the test files for a file's package, or for the nearest one around it that has any."""
        for folder in PurePosixPath("tests", path.removeprefix("tests/")).parents[:-2]:
            if found := {file for file in self.test_files if file.rpartition("/")[0] == str(folder)}:
                return found
        return set()

    def tests_of(self, path: str) -> set[str]:
        """Return the test files that belong to a file."""
        if path.startswith("docs/") or path.endswith(".md"):  # Messages name these pages too.
            return self.users(path) & self.test_files
        reached = {path}
        pending = [path]
        found = set()
        while pending:
            file = pending.pop()
            users = self.users(file)
            found |= ({file} | users) & self.test_files
            if file.endswith("/conftest.py"):
                folder = file.removesuffix("conftest.py")
                found |= {test for test in self.test_files if test.startswith(folder)}
            elif file not in self.test_files:
                found |= self.matching_directory(file)
            # A template, an SQL file or a test helper takes effect through the files that use it.
            if file.startswith("tests/") or not file.endswith(".py"):
                pending += users - reached
                reached |= users
        return found


def words(text: str) -> Counter[str]:
    """Count the words of prose and code. Only their beginnings count, so "deleted" equals "deletes"."""
    found = re.findall(r"[A-Z]{3,}|[A-Za-z][a-z]{2,}", text)  # MAX_ROWS, RowLimit, row_limit
    return Counter(word.lower().removesuffix("s")[:5] for word in found)


def changed_text(change: Change) -> str:
    """Return the removed and added lines, those around them, and the names of their functions."""
    old = change.old.split("\n")
    new = change.new.split("\n")
    lines = []
    for old_start, old_end, start, end in change.hunks():
        lines += old[old_start:old_end] + new[max(0, start - CONTEXT_LINES) : end + CONTEXT_LINES]
        lines += DEFINITION.findall("\n".join(new[:start]))[-1:]
    return "\n".join(lines)


class Index:
    """Finds the tests that resemble a change."""

    def __init__(self, sources: Sources, cases: list[Case]) -> None:
        self.cases = cases
        documents = []
        for case in cases:
            name = re.escape(case.function.rpartition("::")[2])
            code = re.findall(rf"def {name}\(.*?(?:\n\n\n|\Z)", sources.texts.get(case.file, ""), re.DOTALL)
            # Its path and name say more about a test than its code.
            documents.append(words(" ".join([case.node_id] * 3 + code)))
        frequencies = Counter(word for document in documents for word in document)
        self.rarity = {word: math.log(1 + len(cases) / count) for word, count in frequencies.items()}
        self.postings: dict[str, dict[str, float]] = defaultdict(dict)
        for case, document in zip(cases, documents, strict=True):
            for word, weight in self._weigh(document).items():
                self.postings[word][case.node_id] = weight

    def _weigh(self, counts: Counter[str]) -> dict[str, float]:
        weights = {word: (1 + math.log(count)) * self.rarity.get(word, 0) for word, count in counts.items()}
        length = math.hypot(*weights.values()) or 1
        return {word: weight / length for word, weight in weights.items()}

    def rank(self, change: Change, own_files: set[str]) -> list[Case]:
        """Return the tests, the nearest first. `own_files` are the test files that belong to the change."""
        similarity: dict[str, float] = defaultdict(float)
        for text, share in ((changed_text(change), 1), (change.path, 0.5)):
            for word, weight in self._weigh(words(text)).items():
                for node_id, other_weight in self.postings[word].items():
                    similarity[node_id] += share * weight * other_weight
        companions = {}
        for names in sorted(change.companions, key=len, reverse=True):  # A small commit says the most.
            for name in names:
                companions[name] = 1 / math.sqrt(len(names))
        scores = {}
        seen: Counter[str] = Counter()
        for case in sorted(self.cases, key=lambda case: -similarity[case.node_id]):
            seen[case.function] += 1  # Each further case of a function is less likely to find anything new.
            nearness = similarity[case.node_id] + (OWN_FILE_BONUS if case.file in own_files else 0)
            nearness += companions.get(case.function.rpartition("::")[2], 0)
            # The fourth root lets cost decide only between tests that are about equally near.
            scores[case.node_id] = nearness / (seen[case.function] * (1 + case.cost.seconds)) ** 0.25
        return sorted(self.cases, key=lambda case: -scores[case.node_id])


def nearest_first(sources: Sources, changes: list[Change], cases: list[Case]) -> tuple[list[Case], set[str]]:
    """Return the tests in order, and the node ids of those that belong to a changed file.

    Each changed file spends equal time on its own nearest tests, so that a large feature cannot crowd out a
    small change elsewhere. A test's turn comes when the first file reaches it.
    """
    index = Index(sources, cases)
    turn = {case.node_id: math.inf for case in cases}
    belonging = set()
    for change in changes:
        own_files = sources.tests_of(change.path)
        is_product = change.path.startswith(PRODUCT)
        share = 1 if is_product else OTHER_FILES_SHARE
        spent = STEP_SECONDS
        for position, case in enumerate(index.rank(change, own_files)):
            if case.file in own_files or (is_product and position < int(SIMILAR_SHARE * len(cases))):
                belonging.add(case.node_id)
            elif not is_product:
                continue
            # Only a part of its own cost delays a test, so that a long one that is nearest gets its turn.
            turn[case.node_id] = min(turn[case.node_id], (spent + case.cost.seconds / 4) / share)
            spent += case.cost.seconds + STEP_SECONDS
    return sorted(cases, key=lambda case: (turn[case.node_id], case.cost.seconds)), belonging
