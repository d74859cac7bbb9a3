"""Masking of secrets in logs and messages."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from urllib.parse import quote, quote_plus

MASK = "••••"
# Shorter secrets occur inside ordinary words, so masking them would ruin the log and protect nothing.
MIN_SECRET_CHARS = 3
# The text before a password, and the password, in arguments that NUL separates. A value without a clear end
# includes the rest of its argument.
ARGUMENT_PASSWORDS = (
    re.compile(r"((?<=://)[^:/\0]+:|//:)([^\0]+)@"),
    re.compile(r"(?<![^\0])([\w.-]+:)(?!//)([^\0]+)@"),  # without a scheme
    re.compile(r"((?:password|pwd)\s*=|--password\0(?!-))([^\0]+)", re.IGNORECASE),
)
MAX_EXCERPT_CHARS = 200  # Messages shorten a value to less than this.
LONG_OPTION = re.compile(r"--[a-z][a-z-]*(?==|$)")
# The start of argparse's list, its words, and what follows them: similar options, or a line of advice.
LISTED_ARGUMENTS = re.compile(
    r"(unrecognized arguments: |ambiguous option: )(.*?)( could match --.*|\nTo [^\n]*\Z|\Z)", re.DOTALL
)
QUOTED_ARGUMENT = re.compile(r"""(?<!\w)(?:'(?:[^'\\]|\\.)+'|"(?:[^"\\]|\\.)+")""")


def mask_secrets(text: str, secrets: Iterable[str]) -> str:
    """Replace every secret in `text`, whether literal or percent-encoded, with dots."""
    return masker(secrets)(text)


def masker(secrets: Iterable[str]) -> Callable[[str], str]:
    """Return a function that works like `mask_secrets`, and is cheaper for many texts."""
    spellings = {
        spelling for secret in secrets for spelling in (secret, quote(secret, safe=""), quote_plus(secret))
    }
    longest_first = sorted((one for one in spellings if len(one) >= MIN_SECRET_CHARS), key=len, reverse=True)

    def mask(text: str) -> str:
        for spelling in longest_first:
            text = text.replace(spelling, MASK)
        return text

    return mask


def mask_usage_error(message: str, arguments: Sequence[str]) -> str:
    """Mask the values that an error of argparse repeats, because a stray or mistyped one may be a secret.

    The names of options stay, and so does a list of choices.
    """
    if listed := LISTED_ARGUMENTS.match(message):
        start, words, end = listed.groups()
        shown = []
        for word in words.split():
            option = LONG_OPTION.match(word)
            shown.append(option[0] if option else MASK)
        return start + " ".join(shown) + end
    message, separator, choices = message.partition(" (choose from ")
    given = repr(list(arguments)).lower().replace("\\", "")

    def mask_if_given(quoted: re.Match[str]) -> str:
        return MASK if quoted[0][1:-1].lower().replace("\\", "") in given else quoted[0]

    return QUOTED_ARGUMENT.sub(mask_if_given, message) + separator + choices


def passwords_in_arguments(arguments: Iterable[str]) -> set[str]:
    """Return the secrets that hide a command line's passwords wherever a message quotes or shortens it.

    Each includes the text before the password, as in "ada:secret" or "password=secret". A password such as
    "postgres" is therefore not masked elsewhere, which would reveal it.
    """
    line = "\0".join(arguments)
    secrets = set()
    for pattern in ARGUMENT_PASSWORDS:
        for before, password in pattern.findall(line):
            whole = before.replace("\0", " ") + password
            for end in (*range(len(before) + 1, MAX_EXCERPT_CHARS), len(whole)):
                secret = whole[:end]
                escaped = repr(secret)[1:-1]
                # repr() escapes a single quote only in a text that also has a double quote.
                secrets |= {secret, secret.lower(), escaped, escaped.replace("'", "\\'")}
    return secrets
