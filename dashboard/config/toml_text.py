"""Settings as TOML text. `tomli_w` quotes and escapes, but would give each nested table a header."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import tomli_w
from pydantic import BaseModel

from dashboard.config.entries import nested_model


def without_defaults(model: type[BaseModel], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that differ from their defaults, in the order in which the model declares them."""
    found = {}
    for name, info in model.model_fields.items():
        value, default = values.get(name), info.get_default(call_default_factory=True)
        if value is None or value == (default.model_dump() if isinstance(default, BaseModel) else default):
            continue
        inner = nested_model(info.annotation)
        if inner and isinstance(value, dict):
            value = without_defaults(inner, value)
            if not value and isinstance(default, BaseModel) and default == inner():
                continue
        elif inner and isinstance(value, list):
            value = [without_defaults(inner, item) if isinstance(item, dict) else item for item in value]
        found[name] = value
    return found


def format_table(section: str, name: str, values: Mapping[str, Any]) -> str:
    lines = [f"[{section}.{_format_name(name)}]"]
    lines += [f"{key} = {format_value(value, multiline=True)}" for key, value in values.items()]
    return "\n".join(lines) + "\n"


def format_value(value: Any, *, multiline: bool = False) -> str:
    if isinstance(value, dict):
        pairs = [
            f"{_format_name(key)} = {format_value(item)}" for key, item in value.items() if item is not None
        ]
        return f"{{ {', '.join(pairs)} }}" if pairs else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    # A multi-line string cannot hold a carriage return.
    text = tomli_w.dumps({"key": value}, multiline_strings=multiline and "\r" not in str(value))
    return text.removeprefix("key = ").removesuffix("\n")


def _format_name(name: str) -> str:
    return tomli_w.dumps({name: 0}).removesuffix(" = 0\n")
