"""Masking of password hashes and tokens in the rows that pages and commands show.

The form of a value decides first, wherever in a text it stands. A column's name covers the secrets that look
like any other text, such as a token in hexadecimal digits.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from jobs.repair.engine.model.conventions import holds_secret
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.model.value_parts import ValuePart

_REST = r"[\w$./+=,:-]+"
FORMS = (
    r"\$(?:2[abxy]?|argon2\w*|scrypt|pbkdf2[\w-]*|apr1|[1567yPHS])\$[\w$./+=,-]{16,}",  # crypt, PHC
    rf"\b(?:pbkdf2_sha\d+|argon2|bcrypt(?:_sha256)?|scrypt|sha1|md5)\${_REST}",  # Django
    rf"\b(?:pbkdf2:sha\d+|scrypt:\d+)[:$]{_REST}",  # Werkzeug
    rf"\bSCRAM-SHA-256\${_REST}|\bmd5[0-9a-f]{{32}}\b",  # PostgreSQL
    rf"\{{(?:S?SHA\d*|S?MD5|CRYPT|bcrypt|pbkdf2|scrypt|argon2)\}}{_REST}",  # LDAP, Spring Security
    r"\bAQAAAA[\w/+=]{20,}",  # ASP.NET Identity
    r"\beyJ[\w-]{10,}\.[\w.-]+",  # JSON Web Token
    r"-----BEGIN [A-Z ]*PRIVATE KEY[\s\S]*",
    r"\b(?:[sr]k_(?:live|test)_|gh[pousr]_|glpat-|xox[abp]-)[\w-]{16,}",  # Stripe, GitHub, GitLab, Slack
)
SECRET_FORM = re.compile("|".join(FORMS))
LONG_WORD = re.compile(r"[A-Za-z0-9_-]{32,}")
# Words and numbers, as in Annual-Report-2024, change between these far less often than random characters do.
CHARACTER_RUN = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|[0-9]+")
MAX_RANDOM_RUN = 3  # characters, on average
JSON_MEMBER = re.compile(r'"(\w+)": ?"((?:[^"\\]|\\.)+)')
MIN_KEY_CHARS = 16
NOT_SECRET = ("", "t", "f", "true", "false")  # as in has_password


class SecretMask:
    """Replaces each secret with a numbered placeholder. Equal secrets get one number, so a change shows."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def text(self, text: str) -> str:
        """Mask the parts of a text that have the form of a secret, or such a name in JSON."""
        text = JSON_MEMBER.sub(self._mask_member, text)
        text = SECRET_FORM.sub(lambda found: self._placeholder(found[0]), text)
        return LONG_WORD.sub(self._mask_if_random, text)

    def value[Text: (str, str | None)](self, table: str, column: str, value: Text) -> Text:
        if value is None or value in NOT_SECRET:
            return value
        if len(value) < MIN_KEY_CHARS:
            table = ""  # In a table of sessions or tokens, a short key is an ordinary ID.
        return self._placeholder(value) if holds_secret(table, column) else self.text(value)

    def values[Text: (str, str | None)](self, table: str, values: Mapping[str, Text]) -> dict[str, Text]:
        return {name: self.value(table, name, value) for name, value in values.items()}

    def sample(self, sample: Sample) -> Sample:
        def masked(row: list[str | None] | None) -> list[str | None] | None:
            if row is None:
                return None
            pairs = zip(sample.columns, row, strict=True)
            return [self.value(sample.table, name, value) for name, value in pairs]

        old, written, current = masked(sample.old), masked(sample.written), masked(sample.current)
        parts = [self._part(part) for part in sample.parts if not holds_secret(sample.table, part.column)]
        title = self.text(sample.title)
        return replace(sample, old=old, written=written, current=current, title=title, parts=parts)

    def _part(self, part: ValuePart) -> ValuePart:
        """Below a key with the name of a secret, the keys are secret too."""
        path = []
        for key in part.path:
            path.append(self.text(key))
            if holds_secret("", key):
                break
        texts = [self.value("", path[-1], text) for text in (part.old, part.written, part.current)]
        return ValuePart(part.column, path, *texts)

    def _mask_member(self, member: re.Match[str]) -> str:
        name, value = member.groups()
        if not holds_secret("", name):
            return member[0]
        return member[0].removesuffix(value) + self._placeholder(value)

    def _mask_if_random(self, found: re.Match[str]) -> str:
        """Mask a random word in mixed case. UUIDs and checksums have one case, and identify rows."""
        word = found[0]
        has_both_cases = word not in (word.lower(), word.upper())
        is_random = len(word) < MAX_RANDOM_RUN * len(CHARACTER_RUN.findall(word))
        return self._placeholder(word) if has_both_cases and is_random else word

    def _placeholder(self, secret: str) -> str:
        number = self._numbers.setdefault(secret, len(self._numbers) + 1)
        return f"[secret {number}]"
