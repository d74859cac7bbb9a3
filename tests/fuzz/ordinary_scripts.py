"""A strategy for scripts that psql runs without an error, and whose result depends on the session's state.

DBNAME is a placeholder for the name of the database.
"""

from __future__ import annotations

from hypothesis import strategies as st

RESET = (
    b"""DROP SCHEMA IF EXISTS a, b CASCADE; DROP TABLE IF EXISTS public.t; ALTER DATABASE DBNAME RESET ALL"""
)
START = "CREATE SCHEMA a;\nCREATE SCHEMA b;\n" + "".join(
    f"CREATE TABLE {schema}.t (step int, s text, day date, at timestamptz);\n"
    for schema in ("a", "b", "public")
)
SETTINGS = {
    "datestyle": ["'ISO, DMY'", "'ISO, MDY'"],
    "timezone": ["'Asia/Tokyo'", "'America/Lima'"],
    "search_path": ["a", "b, a", "public"],
    "standard_conforming_strings": ["on", "off"],
}
CONNECTS = [
    r"\c", r"\c DBNAME", r"\c DBNAME;", r'\connect "DBNAME"', r"\c 'DBNAME' - - -", r"\c -",
    r"""\connect -reuse-previous=on "dbname='DBNAME'" """,
    "\\c postgres\nSELECT 1;\n\\c DBNAME",
]  # fmt: skip
OTHERS = [
    r"\set ON_ERROR_STOP on", r"\set VERBOSITY terse", r"\unset ECHO", r"\timing on", r"\x \t", r"\dt",
    r"\pset null '\\N'", r"\conninfo", r"\echo it's", r"\echo '; DROP TABLE t; --' \\", r"\encoding UTF8",
    "\\restrict k\n\\unrestrict k", "RESET ALL;", "-- \\q", "/* ; \\q\n*/",
]  # fmt: skip
VALUES = "'03/04/2024', '2024-01-02 03:04'"

texts = st.lists(
    st.sampled_from(["a", "é", "🙂", "'", "\\", "\n", ";", "--", "/*", "$$", ":x", "\\q", "\\.", "`", " "]),
    max_size=5,
).map("".join)
settings = st.sampled_from(
    [(name, value) for name, values in SETTINGS.items() for value in [*values, "DEFAULT"]]
)
changes = st.builds(
    lambda form, setting: form.format(*setting),
    st.sampled_from(["SET {} = {};", "ALTER DATABASE DBNAME SET {} TO {};",
                     "ALTER DATABASE DBNAME SET {} = {};", "RESET {};", "ALTER DATABASE DBNAME RESET {};"]),
    settings,
)  # fmt: skip


@st.composite
def loads(draw: st.DrawFn, step: int) -> str:
    text = draw(texts)
    # This is a valid literal with either value of standard_conforming_strings, but not the same one.
    literal = "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
    row = text.replace("\\", "\\\\").replace("\n", "\\n")
    data = f"{step}\t{row}\t03/04/2024\t2024-01-02 03:04\n\\."
    forms = [
        f"INSERT INTO t VALUES ({step}, {literal}, {VALUES});",
        f"INSERT INTO t VALUES ({step}, $x${text} $x$, {VALUES}) \\g",
        f"BEGIN;\nINSERT INTO t VALUES ({step}, E{literal}, {VALUES});\nCOMMIT;",
        f"COPY t FROM stdin;\n{data}",
        f"\\copy t from stdin\n{data}",
    ]
    return draw(st.sampled_from(forms))


@st.composite
def ordinary_scripts(draw: st.DrawFn) -> str:
    lines = []
    for step in range(draw(st.integers(4, 10))):
        lines += draw(st.lists(changes | changes | st.sampled_from(OTHERS), min_size=1, max_size=3))
        lines += draw(st.lists(st.sampled_from(CONNECTS), max_size=1))
        lines.append(draw(loads(step)))
    return START + "\n".join(lines) + draw(st.sampled_from(["\n", "\n\\q\nDROP TABLE a.t;\n"]))
