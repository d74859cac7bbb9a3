"""Read the package's dependencies from the requirements files, so that they are listed only once."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

# The extra that installs each package of requirements-extra.txt.
EXTRAS = {
    "apprise": "apprise",
    "azure-storage-blob": "azure",
}


class RequirementsHook(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        metadata["dependencies"] = self._read("requirements.txt")
        extras: dict[str, list[str]] = {}
        for requirement in self._read("requirements-extra.txt"):
            extras.setdefault(EXTRAS[requirement.partition("==")[0]], []).append(requirement)
        metadata["optional-dependencies"] = extras

    def _read(self, name: str) -> list[str]:
        lines = Path(self.root, name).read_text(encoding="utf-8").splitlines()
        return [requirement for line in lines if (requirement := re.sub(r"(^|\s)#.*", "", line).strip())]
