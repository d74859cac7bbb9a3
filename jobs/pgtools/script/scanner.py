"""A scanner that splits a script into statements and COPY data as psql does, but executes nothing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from jobs.pgtools.script.buffer import ScriptBuffer
from jobs.pgtools.script.copy_data import (
    copy_direction,
    read_copy_data,
    refuse_rest_of_line,
    skip_rest_of_line,
)
from jobs.pgtools.script.encodings import needs_masking
from jobs.pgtools.script.items import Connect, Item, Statement
from jobs.pgtools.script.meta_commands import parse_meta_command
from jobs.pgtools.script.splitter import is_separator, next_statement, skip_blank


class Scanner:
    """A lazy iterator over the items of a script, which raises `ScriptError` for input that is not SQL.

    Between items, the consumer can change how the remaining text is parsed by setting `standard_strings`
    (standard_conforming_strings) and `encoding` (client_encoding, as the server reports it).
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._source = ScriptBuffer(chunks)
        self.standard_strings = True

    @property
    def encoding(self) -> str:
        return self._source.encoding

    @encoding.setter
    def encoding(self, name: str) -> None:
        self._source.encoding = name

    def __iter__(self) -> Iterator[Item]:
        source = self._source
        while skip_blank(source):
            line = source.line
            if source.masked_text.startswith(b"\\", source.start) and not is_separator(source, 0):
                connect = self._read_meta_command()
                if connect:
                    yield connect
                continue
            text = next_statement(source, standard_strings=self.standard_strings)
            takes_data = copy_direction(text) == "in"
            if takes_data:
                skip_rest_of_line(source)
            if text:
                before = self._scan_settings
                yield Statement(line, text, takes_data)
                if self._scan_settings != before:
                    refuse_rest_of_line(source)
            if takes_data:
                yield from read_copy_data(source, line)

    @property
    def _scan_settings(self) -> tuple[bool, str]:
        """Return the settings that affect scanning. All encodings that need no masking are equivalent."""
        return self.standard_strings, self.encoding if needs_masking(self.encoding) else ""

    def _read_meta_command(self) -> Connect | None:
        source = self._source
        while (end := source.text.find(b"\n", source.start) + 1) == 0 and source.read_more():
            pass
        line = source.line
        text = source.text[source.start : end or len(source.text)]
        source.advance(source.start + len(text))
        return parse_meta_command(text, line)
