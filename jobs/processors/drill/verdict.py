"""Pure functions that derive a drill's result from its errors and fingerprint differences."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from jobs.models.history import Proof
from jobs.pgtools.fingerprint import Difference
from jobs.processors.drill.comparing import Compared
from jobs.processors.drill.refusals import PARTITION_BOUNDS, is_named, sorted_out

MOST_SHOWN = 10
NOT_COMPARED = (
    "Only that it restores is proven: the backup was made without a fingerprint to compare its content with."
)


@dataclass(frozen=True)
class Verdict:
    """A drill's result. `reasons` has one sentence for each failure or untested part."""

    proof: Proof
    reasons: list[str]

    def in_words(self) -> str:
        shown = self.reasons[:MOST_SHOWN]
        more = len(self.reasons) - len(shown)
        return " ".join(shown + ([f"And {more} more."] if more else []))


def verdict(
    *,
    lacking: Sequence[str],
    errors: Sequence[str],
    compared: Compared | None,
    unheard: int = 0,
    gaps: Sequence[str] = (),
    locale_dependent: Collection[str] = (),
) -> Verdict:
    """Decide whether a drill passed, passed with gaps or failed.

    - `lacking` lists the extensions that the temporary server does not have.
    - `errors` are the first failed statements, and `unheard` is the number of later ones.
    - `compared` is None if the backup has no fingerprint.
    - `gaps` are sentences about anything else that rules out a clean pass.
    - See `sorted_out` for `locale_dependent`.
    """
    excused, own = sorted_out(errors, lacks_extensions=bool(lacking), locale_dependent=locale_dependent)
    wrong = [f"Not restored: {error}" for error in own]
    unproven = list(gaps)
    unproven += [f"The scratch server lacks the extension {name}, and so what needs it" for name in lacking]
    unproven += [f"Not restored here: {error}" for error in excused]
    if unheard:
        unproven.append(f"{unheard} more failed, for reasons that were not looked at")
    for difference in compared.differences if compared else ():
        follows = unheard or _follows(difference, excused, locale_dependent)
        (unproven if follows else wrong).append(str(difference))
    if wrong:
        return Verdict(Proof.FAILED, [_sentence(one) for one in wrong])
    unproven += compared.unread if compared else [NOT_COMPARED]
    return Verdict(Proof.PARTLY if unproven else Proof.PROVEN, [_sentence(one) for one in unproven])


def _follows(difference: Difference, refused: Sequence[str], locale_dependent: Collection[str]) -> bool:
    """Return whether a difference is explained by the statements that this server refused.

    Any refusal explains a missing object, but missing rows are explained only if an error names their table.
    """
    if difference.kind != "table":
        return bool(refused)
    # Its rows are counted together with its partitions, and errors name the partitions.
    if difference.name in locale_dependent:
        return any(PARTITION_BOUNDS.search(error) for error in refused) or is_named(difference.name, refused)
    return is_named(difference.name, refused)


def _sentence(text: str) -> str:
    return f"{text.rstrip('.')}."
