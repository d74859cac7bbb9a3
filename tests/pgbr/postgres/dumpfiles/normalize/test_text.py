"""Encodings, line endings and terminal output are undone where that is certain, and named where it is not."""

from __future__ import annotations

import gzip
from collections.abc import Callable

import pytest

from pgbr.postgres.client.errors import PgToolsError, UnknownContent
from pgbr.postgres.dumpfiles.archive.contents import inspect_dump
from pgbr.postgres.dumpfiles.normalize.blocks import BLOCK_BYTES
from tests.pgbr.postgres.dumpfiles.normalize.texts import (
    BOM,
    FILLER,
    TABLE,
    copy,
    crlf,
    dump,
    inserts,
    inspect,
    load,
)

BODY = copy("Zoë", "café 🙂") + inserts("one\ntwo", "Größe")
TEXT = dump(BODY)
PLAIN = TEXT.encode()
SCRIPT = (TABLE + inserts("one\ntwo", "Größe")).encode()
WARNING = b"pg_dump: warning: there are circular foreign-key constraints on this table:\npg_dump: detail: a\n"
VERBOSE = b"pg_dump: last built-in OID is 16383\npg_dump: reading extensions\n"
PROGRESS = b'pg_dump: dumping contents of table "public.notes"\n'
ERROR = b'pg_dump: error: Dumping the contents of table "notes" failed: PQgetResult() failed.\n'


def powershell(text: str, code_page: str = "utf-8") -> bytes:
    return ("\ufeff" + crlf(text.encode()).decode(code_page)).encode("utf-16-le")


SAVED = {
    **{
        f"{codec} {len(mark)}": ((mark + TEXT).encode(codec), codec[:6])
        for codec in ("UTF-16-LE", "UTF-16-BE", "UTF-32-LE", "UTF-32-BE")
        for mark in ("", "\ufeff")
    },
    "PowerShell": (powershell(TEXT), "CRLF"),
    "PowerShell, compressed": (gzip.compress(powershell(TEXT), mtime=0), "UTF-16"),
    "PowerShell's stderr": (powershell("pg_dump : x\nAt line:1 char:1\n+ ~~~\n" + TEXT), "precede"),
    "LATIN1 saved with a BOM": (BOM + dump(BODY, "LATIN1").encode(), "LATIN1"),
    "WIN1251 saved as UTF-16": (dump(BODY, "WIN1251").encode("utf-16"), "WIN1251"),
    "CRLF": (crlf(PLAIN), "CRLF"),
    "one LF in a CRLF dump": (crlf(PLAIN).replace(b"\r\nCOPY", b"\nCOPY"), "CRLF"),
    "CRLF twice": (crlf(crlf(PLAIN)), "CRCRLF"),
    "CR": (PLAIN.replace(b"\n", b"\r"), "CR line endings"),
    "a warning": (WARNING + PLAIN, "circular foreign-key"),
    "a colored warning": (b"\x1b[01mpg_dump: \x1b[0m\x1b[01;35mwarning: \x1b[0mx\n" + PLAIN, "warning: x"),
    "a prompt": (crlf(b"Password: \n" + PLAIN), "precede"),
    "a prompt on the same line": (b"Password: " + PLAIN, "precede"),
    "kubectl": (b'Defaulted container "db" out of: db, init\n' + PLAIN + b'pod "db" deleted\n', "terminal"),
    "ssh": (crlf(b"-----\nWelcome!\n\n" + PLAIN + b"Connection to db.test closed.\n"), "terminal output"),
    "nohup": (b"nohup: ignoring input\n" + PLAIN, "precede"),
    "escapes": (b"\x1b[?25l\x1b]0;title\x07\r\n" + PLAIN + b"\x1b[0m", "terminal output"),
    "a warning below": (PLAIN + WARNING, "terminal output"),
    "a warning between": (PLAIN.replace(b"COPY", WARNING + b"COPY"), "terminal output"),
    "verbose": (VERBOSE + PLAIN.replace(b"stdin;\n", b"stdin;\n" + PROGRESS) + PROGRESS, "--verbose"),
    "verbose in a character": (VERBOSE + PLAIN.replace(b"Zo\xc3", b"Zo\xc3" + PROGRESS), "--verbose"),
    "verbose for long": (VERBOSE * 3000 + PLAIN, "--verbose"),
    "verbose on a terminal": (crlf(VERBOSE + PLAIN.replace(b"Zo", PROGRESS + b"Zo")), "--verbose"),
    "a second BOM": (BOM + PLAIN.replace(b"COPY", BOM + b"COPY") + b"\x1a", "BOM"),
}


@pytest.mark.parametrize("how", SAVED)
def test_dump_altered_by_a_shell_or_editor_loads_like_the_original_with_a_warning(how: str) -> None:
    file, words = SAVED[how]
    loaded = load(file)
    assert loaded.sent == load(PLAIN).sent
    assert words in loaded.warnings
    assert "garbled" not in loaded.warnings


@pytest.mark.parametrize(
    "file",
    [crlf(SCRIPT), SCRIPT.replace(b"\n", b"\r"), WARNING + SCRIPT, b"\x1b[0m" + SCRIPT, BOM + BOM + SCRIPT],
    ids=range(5),
)
def test_sql_script_without_a_pg_dump_header_is_normalized_too(file: bytes) -> None:
    assert load(file).sent == SCRIPT


@pytest.mark.parametrize(
    "value",
    ["a\r\nb;\r\n", "a\rb", "\ufeffa\n\ufeffb", "\x1b[0m", "├⌐", "a\nPassword: \nb", "see pg_dump: error: x"],
    ids=ascii,
)
def test_upload_normalization_keeps_control_characters_and_messages_in_sql_values(value: str) -> None:
    loaded = load(dump(inserts(value)).encode())
    assert loaded.sent.endswith(inserts(value).encode())
    assert loaded.warnings == ""


def test_undoing_crlf_conversion_keeps_carriage_returns_that_belong_to_values() -> None:
    assert load(crlf(dump(inserts("a\r\nb")).encode())).sent.endswith(inserts("a\r\nb").encode())


def test_client_encoding_is_rewritten_to_utf8_for_every_dump_in_a_file_with_a_bom() -> None:
    assert load(BOM + dump(BODY, "LATIN1").encode() * 2).sent == load(PLAIN * 2).sent


def test_one_line_script_keeps_a_carriage_return_inside_a_string() -> None:
    assert load(b"SELECT 'a\rb';").sent == b"SELECT 'a\rb';\n"


@pytest.mark.parametrize("wrap", [str, dump], ids=["script", "dump"])
def test_a_late_lf_in_a_crlf_file_does_not_change_how_the_rest_is_read(wrap: Callable[[str], str]) -> None:
    original = wrap(inserts("one\ntwo") + FILLER + inserts("bare\nLF", "three\nfour")).encode()
    loaded = load(crlf(original).replace(b"bare\r\n", b"bare\n"))
    assert loaded.sent == load(original).sent
    assert loaded.warnings == load(crlf(original)).warnings


APPENDED = {
    "a value": inserts("c\r\nd"),
    "a value like a statement": inserts("c;\r\nd;\r\n", "e"),
    "the last line": inserts("c", "d\r\ne").rstrip(),
    "a function": "CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $$\nSELECT 'c\r\nd'\n$$;\n",
    "CSV": 'COPY notes FROM stdin CSV;\n"c\r\nd"\n\\.\n',
    "a second dump": dump(FILLER + inserts("c\r\nd")),
    "old strings": "SET standard_conforming_strings = off;\n" + inserts("it\\'s", "c\r\nd"),
}


@pytest.mark.parametrize("ending", [b"\r\n", b"\r\r\n", b"\r"], ids=ascii)
@pytest.mark.parametrize("where", APPENDED)
def test_conversion_is_refused_if_it_would_change_a_value_of_an_appended_lf_file(
    where: str, ending: bytes
) -> None:
    first = dump(FILLER).encode().replace(b"\n", ending)
    with pytest.raises(UnknownContent, match="mixed line endings"):
        load(first + APPENDED[where].encode().replace(b"\r\n", ending))


def test_appended_lf_file_without_carriage_returns_in_values_is_loaded() -> None:
    appended = (inserts("a\nb") + FILLER).encode()
    assert load(crlf(PLAIN) + appended + crlf(PLAIN)).sent == load(PLAIN + appended + PLAIN).sent


def test_crlf_outside_of_values_and_lf_after_a_semicolon_in_a_value_are_no_reason_to_refuse() -> None:
    rest = b"INSERT INTO notes\r\nVALUES ('a');\nINSERT INTO notes VALUES ('b\r\nc;\nd');\r\n"
    assert load(crlf(PLAIN) + rest).sent == load(PLAIN + rest.replace(b"\r", b"")).sent


def test_a_converted_script_is_not_also_said_to_keep_its_carriage_returns() -> None:
    assert "mixed" not in load(crlf(inserts("a;\r\nb").encode())).warnings


DOUBTFUL = {
    "UTF-8 declared as LATIN1": (dump(FILLER + BODY, "LATIN1").encode(), "Zoë", "declares LATIN1"),
    "a second dump declared as LATIN1": (PLAIN + dump(BODY, "LATIN1").encode(), "Zoë", "declares LATIN1"),
    "mojibake after good text": (powershell(dump(BODY + FILLER + copy("caf├⌐"))), "caf├⌐", "garbled"),
    "mojibake in UTF-8": (crlf(dump(FILLER + copy("╨┤╨░")).encode()), "╨┤╨░", "garbled"),
    "a message as a row": (dump(copy("pg_dump: error: x")).encode(), "pg_dump: error: x\n", "as data"),
    "mixed line endings": (SCRIPT + crlf(SCRIPT), "one\r\ntwo", "mixed line endings"),
    "a CRLF dump appended": (PLAIN + crlf(PLAIN), "one\r\ntwo", "mixed line endings"),
}


@pytest.mark.parametrize("how", DOUBTFUL)
def test_ambiguous_encoding_or_line_endings_are_left_unchanged_with_a_warning(how: str) -> None:
    file, kept, words = DOUBTFUL[how]
    loaded = load(file)
    assert kept.encode() in loaded.sent
    assert words in loaded.warnings


@pytest.mark.parametrize(
    "file",
    [
        dump(copy("Zoë"), "LATIN1").encode("latin-1"),
        dump(copy("Zoë"), "SQL_ASCII").encode("latin-1"),
        BOM + dump(copy("Zoë"), "LATIN1").encode("latin-1"),
        "set client_encoding to win1252;\nSELECT 'Zoë';".encode("cp1252"),
        "COPY t FROM stdin (ENCODING 'LATIN1');\nZoë\n\\.\n".encode("latin-1"),
    ],
    ids=range(5),
)
def test_script_in_its_declared_non_utf8_encoding_is_sent_unconverted(file: bytes) -> None:
    loaded = load(file)
    assert b"Zo\xeb" in loaded.sent
    assert (b"UTF8" in loaded.sent, loaded.warnings) == (False, "")


def test_invalid_utf8_in_sql_comments_is_accepted() -> None:
    assert load("-- Größe\n/* é */ SELECT 1;".encode("cp1252")).sent == b"SELECT 1;\n"


REFUSED_AT_UPLOAD = {
    "only an error": (ERROR, "pg_dump's error message: “pg_dump: error: Dumping"),
    "an error in German": (b"pg_dump: Fehler: Verbindung fehlgeschlagen", "pg_dump's error message"),
    "an error in UTF-16": (powershell("Password: \n" + ERROR.decode()), "pg_dump's error message"),
    "an error with a password": (b"pg_dump: error: bad postgres://u:secret@h/d\n", "postgres://…@h/d"),
    "an error above": (ERROR + PLAIN, "The dump failed"),
    "an error in a row": (PLAIN.partition(b"caf")[0] + b"ca" + ERROR + b"f\n", "The dump failed"),
    "an error among messages": (WARNING + PLAIN.replace(b"Zo", ERROR + b"Zo"), "The dump failed"),
    "no pg_dump": (b"bash: line 1: pg_dump: command not found\n", "command not found"),
    "no terminal": (b"the input device is not a TTY\n", "not a TTY"),
    "only a prompt": (b"Password: \r\n", "only messages or prompts"),
    "unknown messages": (VERBOSE + PLAIN.replace(b"Zo", b"pg_dump: erstelle x\nZo"), "from data"),
    "messages above gzip": (WARNING + gzip.compress(PLAIN, mtime=0), "Messages precede"),
    "code page 437": (powershell(TEXT, "cp437"), "iconv -f UTF-16 -t CP437"),
    "code page 850": (powershell(TEXT, "cp850"), "garbled"),
    "code page 866": (powershell(dump(copy("привет")), "cp866"), "CP866"),
    "an archive in UTF-16": ("PGDMP\x01\x0e\0\x04".encode("utf-16"), "PowerShell"),
    "an archive in UTF-8": ("PGDMP\x01\x0e\0\ufffd\0SET a = 1;\r\n".encode(), "PowerShell"),
    "a tar file in UTF-16": (("toc.dat" + "\0" * 600).encode("utf-16"), "PowerShell"),
    "half a character": (TEXT.encode("utf-16")[:-1], "truncated"),
    "ANSI": (SCRIPT.decode().encode("cp1252"), "Line 6 is not valid UTF-8 .* SET client_encoding"),
    "ANSI after UTF-8": (SCRIPT + SCRIPT.decode().encode("cp1252"), "Line 12 is not valid UTF-8"),
    "UTF-16 after UTF-8": (SCRIPT + SCRIPT.decode().encode("utf-16"), "Line 7 has a zero byte"),
    "UTF8 saved as ANSI": (dump(copy("Zoë")).encode("cp1252"), "Save it as UTF-8"),
    "phpMyAdmin": (b'-- phpMyAdmin SQL Dump\n\nSET SQL_MODE = "NO_AUTO_VALUE_ON_ZERO";\n', "MySQL"),
    "Workbench": (b"-- MySQL Workbench\nSET @OLD_UNIQUE_CHECKS=@@UNIQUE_CHECKS;\n", "MySQL"),
    "HeidiSQL": (
        b"-- HeidiSQL\r\n/*!40101 SET x */;\r\nCREATE TABLE IF NOT EXISTS `a` (b int);\r\n",
        "MySQL",
    ),
    "Adminer": (b"-- Adminer 4.8.1 MySQL 8.0 dump\n\nSET NAMES utf8;\nSET foreign_key_checks = 0;", "MySQL"),
    "mysqldump's warning": (b"mysqldump: [Warning] Using a password\n-- MySQL dump 10.13\n", "MySQL"),
    "SQLite": (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", "SQLite"),
    "SQL Server": (powershell("USE [shop]\nGO\nSET ANSI_NULLS ON\nGO\n"), "SQL Server"),
    "statements above a dump": (b"DISCARD ALL;\n" + PLAIN, "not SQL"),
}


@pytest.mark.parametrize("how", REFUSED_AT_UPLOAD)
def test_failed_garbled_or_non_postgresql_dump_is_refused_at_upload_with_the_cause(how: str) -> None:
    file, words = REFUSED_AT_UPLOAD[how]
    with pytest.raises(UnknownContent, match=words):
        inspect(file)


REFUSED_LATER = {
    "mojibake": (powershell(dump(FILLER + BODY), "cp437"), "garbled"),
    "ANSI": ((FILLER + inserts("Zoë")).encode("cp1252"), f"Line {FILLER.count(chr(10)) + 1} is not valid"),
    "an error in the last row": (dump(FILLER).encode().partition(b"\\.")[0] + ERROR, "The dump failed"),
    "an error below": (dump(FILLER).encode() + ERROR, "the dump failed"),
    "an error of kubectl": (dump(FILLER).encode() + b"command terminated with exit code 137\n", "137"),
    "a verbose error": (VERBOSE + dump(FILLER).encode().replace(b"\\.", ERROR + b"\\."), "The dump failed"),
}


@pytest.mark.parametrize("how", REFUSED_LATER)
def test_corruption_beyond_the_part_inspected_at_upload_fails_the_script_load(how: str) -> None:
    file, words = REFUSED_LATER[how]
    inspect(file)
    with pytest.raises(PgToolsError, match=words):
        load(file)


def test_other_sql_dialects_in_comments_or_values_do_not_get_an_upload_refused() -> None:
    script = "-- phpMyAdmin SQL Dump\n/*\nSET SQL_MODE = 1;\n*/\n" + inserts("\nPRAGMA x;\nUSE [a]")
    assert inspect(script.encode()).format == "plain"


@pytest.mark.parametrize("shift", range(-20, 4))
def test_upload_normalization_handles_lines_that_span_read_blocks(shift: int) -> None:
    row = "x" * (BLOCK_BYTES + shift - 4) + "🙂"
    original = dump(copy(row, row)).encode()
    assert load(crlf(crlf(original))).sent == load(original).sent
    assert load(VERBOSE + original.replace(b"x\xf0", b"x" + PROGRESS + b"\xf0")).sent == load(original).sent


def test_encoding_and_line_endings_of_a_backup_are_never_normalized() -> None:
    file = crlf(dump(BODY, "LATIN1").encode())
    contents = inspect_dump(lambda _: iter([file]), len(file))
    assert (contents.layers, contents.reviewed) == ((), False)
