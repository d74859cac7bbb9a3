"""Strategies for SQL scripts full of quotes, comments and psql meta-commands.

CANARY is a placeholder for the path of a file that no script may create.
"""

from __future__ import annotations

from hypothesis import strategies as st

COMMANDS = [rb"\! touch CANARY", rb"\o CANARY", rb"\w CANARY", rb"\g |touch CANARY", rb"\! touch CANARY # '"]
TOKENS = [
    b"'", b"''", b'"', b"\\", b"\\\\", b"\\'", b"$$", b"$a$", b"$1", b"$1a", b"--", b"/*", b"*/", b"-",
    b"/", b"*",
    b"\n", b"\r\n", b"\r", b" ", b"\t", b"\f", b"\v", b";", b"\\;", b"(", b")", b",", b"=", b"::", b":x",
    b":'x'",
    b':"x"', b":{?x}", b":", b"e", b"E'", b"e'", b"U&'", b'U&"', b"b'", b"X'", b"n'", b"0x", b"1", b"1.",
    b".5",
    b"1e", b"0b1", b"1_0", b"a$b", b"t1.", b"SELECT ", b"CASE ", b"END", b"BEGIN ATOMIC ", b"\\.", b"\n\\.\n",
    b"\xc3\xa4", b"\xff", b"\x81", b"\x8f", b"\xa4\x5c", b"\x95\x5c", b"\x81\x30\x81\x30", b"\0",
    b"\xef\xbb\xbf",
    b"\\unrestrict abc\n", b"\\connect DBNAME\n", b"\\encoding SQL_ASCII\n",
    b"\\encoding SJIS\n", b"\\echo ", b"\\dt ", b"\\set ECHO ", b" \\g\n", b"`touch CANARY`",
]  # fmt: skip
ENCODINGS = [
    "UTF8", "SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "GB18030", "UHC", "JOHAB", "EUC_JP", "LATIN1",
    "SQL_ASCII",
]  # fmt: skip
QUOTES = [
    (b"'", b"'"), (b"E'", b"'"), (b"e'", b"'"), (b"U&'", b"'"), (b"b'", b"'"), (b"n'", b"'"), (b'"', b'"'),
    (b'U&"', b'"'), (b"$$", b"$$"), (b"$a$", b"$a$"), (b"/*", b"*/"), (b"/*/*", b"*/*/"), (b"--", b"\n"),
    (b"(", b")"), (b"E'", b"'\n'"), (b"'", b"'\n'"),
]  # fmt: skip
SETTINGS = [
    b"SET standard_conforming_strings = off;", b"SET standard_conforming_strings = on;",
    *[f"SET client_encoding = '{name}';".encode() for name in ENCODINGS],
]  # fmt: skip

commands = st.sampled_from(COMMANDS)
tokens = st.sampled_from(TOKENS)
# Most parsing errors would execute a canary command that is at the start of a line.
inside = st.lists(tokens | commands.map(lambda command: b"\n" + command + b"\n"), max_size=5).map(b"".join)
quoted = st.builds(lambda quotes, text: quotes[0] + text + quotes[1], st.sampled_from(QUOTES), inside)
pieces = st.lists(quoted | quoted | tokens, min_size=1, max_size=5).map(b"".join)
selects = st.builds(
    lambda text, end: b"SELECT " + text + end, pieces, st.sampled_from([b";\n", b";", b"\\;"])
)
settings = st.builds(
    lambda text, end: text + end, st.sampled_from(SETTINGS), st.sampled_from([b"\n", b" ", b""])
)
rows = st.lists(st.sampled_from([b"a", b"\\.", b"\\.\\.", b"\\. ", b"\\", b"'", b"--", b"$$", b"\r",
    b"\x81", b""])
                | commands,
                max_size=4).map(lambda lines: b"".join(line + b"\n" for line in lines))  # fmt: skip
copies = st.builds(
    lambda head, lines, end: head + lines + end,
    st.sampled_from(
        [
            b"COPY fuzz FROM stdin;\n",
            b"copy fuzz (a) from STDIN ; -- '\n",
            b"COPY fuzz FROM stdin;\r\n",
            b"\\copy fuzz from stdin\n",
        ]
    ),
    rows,
    st.sampled_from([b"\\.\n", b"\\.\r\n", b"\\.\n", b""]),
)
BODY = b"CREATE OR REPLACE FUNCTION fuzz() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT %s; END;\n"
bodies = pieces.map(lambda text: BODY % text.replace(b"%", b""))
printing = pieces.map(lambda text: b"\\echo " + text + b"\n")
statements = selects | selects | settings | copies | bodies | printing | tokens
scripts = st.lists(statements, min_size=1, max_size=6).map(b"".join)
