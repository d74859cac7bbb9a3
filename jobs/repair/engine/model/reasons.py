"""The reasons for conflicts, and their remedies.

A job's JSON has each reason as text, and scripts may compare it, so a released text must stay as it is.
That text is also all that a stored job has, so the templates below serve as the reasons' identifiers.
"""

from __future__ import annotations

import re
from typing import NamedTuple

INTERLEAVED = "also changed by another transaction between the selected ones"
BOTH_CHANGED = INTERLEAVED + ", in {}"
EDITED_AND_DELETED = INTERLEAVED + ", so bringing it back loses the edit of {}"
AMBIGUOUS = "the conditions match its selected changes together, but not each of them"
RELOADED = "one selected transaction deleted it, and another inserted it with other values"
UNREAD = "several selected transactions changed it, and the WAL lacks the values in between"
DELETED_LATER = "deleted later"
NOT_FOUND = "changed or deleted later"
REWRITTEN = "inserted, and changed later in {}"
MOVED = "inserted, and moved to another partition later"
MOVED_LATER = "moved to another partition later"
ELSEWHERE = "a row with its ID is in another partition"
KEY_EDITED = "inserted, and given another key later"
REINSERTED = "a row with the same values was inserted later"
PARTLY_BACK = "a related row is already back, so its numbers may have been corrected"
REUSED_KEY = "another row may have taken its key"
VIOLATION = 'would violate the constraint "{}"'
TAKEN = 'another row has its value in "{}"'
PARENT_SKIPPED = "its parent in {} has a conflict"
PARENT_REUSED = "another row may have taken the key of its parent in {}"
PARENT_MISSING = "its parent in {} is missing"
REFERRED_TO = "rows of {} still refer to it"
OVERLAP = "nodes of its tree would overlap in {}"
BACK_TO_OLD_NUMBER = ", back to the old number"  # follows "changed later in" and the columns


class Remedy(NamedTuple):
    """`skipping` is left out of the advice if skipping would do harm."""

    resolving: str
    skipping: str = "Otherwise, skip these rows."


KEEP = Remedy("Keep the later values with `--keep-column`.")
CORRECT = Remedy("Correct these rows manually.", "You can skip them until then.")
DELETE = Remedy("Delete the rows with this conflict that you do not need.", "Skip the others.")
TRUST = Remedy(
    "Download these rows, and enter them again in the application. Use `--trust-keys` only if each key still "
    "belongs to the same row.",
    "You can skip them until then.",
)
REMEDIES = {
    INTERLEAVED: Remedy("Revert fewer transactions at a time, or select the columns in a period.", ""),
    EDITED_AND_DELETED: Remedy("Bring these rows back with `--discard-edit` for each column."),
    AMBIGUOUS: Remedy(
        "Select these rows by their keys, or select only the transactions whose changes should go.", ""
    ),
    RELOADED: Remedy("Revert the deleted and inserted rows too, or select the columns in a period.", ""),
    UNREAD: Remedy("Revert the transactions one at a time, the newest first.", ""),
    DELETED_LATER: Remedy("If that delete was a mistake too, revert it first."),
    REWRITTEN: DELETE,
    MOVED: DELETE,
    MOVED_LATER: CORRECT,
    ELSEWHERE: Remedy(
        "If moving them was the mistake, revert that, in a period with `--only deleted,inserted`. If the "
        "other rows are different ones, use `--allow-duplicates`.",
        "Otherwise, skip them, because they are not missing.",
    ),
    KEY_EDITED: DELETE,
    REINSERTED: Remedy(
        "If the later rows are different ones, bring these back with `--allow-duplicates`.",
        "Otherwise, skip them, because they are already back.",
    ),
    PARTLY_BACK: Remedy("Recount their numbers after the repair.", "Skip these rows until then."),
    REUSED_KEY: TRUST,
    PARENT_REUSED: TRUST,
    VIOLATION: Remedy("Change the constraint."),
    TAKEN: Remedy(
        "Rename or move the other row in the application, and preview again.",
        "Skip these rows if they are already back.",
    ),
    PARENT_SKIPPED: Remedy("Resolve the parent's conflict first."),
    PARENT_MISSING: Remedy("Select the parent too."),
    REFERRED_TO: Remedy("Select or delete the referring rows too."),
    OVERLAP: Remedy("Repair with `--allow-overlaps`, and then let the application rebuild the tree.", ""),
}
# The field of `Policy` that resolves a conflict.
CHOICES = {
    REUSED_KEY: "trust_keys",
    PARENT_REUSED: "trust_keys",
    EDITED_AND_DELETED: "discard_edits",
    OVERLAP: "allow_overlaps",
    REINSERTED: "allow_duplicates",
    ELSEWHERE: "allow_duplicates",
}
INTERLEAVED_TEMPLATES = (INTERLEAVED, BOTH_CHANGED, EDITED_AND_DELETED)


def for_display(reason: str) -> str:
    """Return a stored reason as people read it. Only the JSON keeps a released text that is unclear."""
    if not reason.endswith(BACK_TO_OLD_NUMBER):
        return reason
    start = reason.removesuffix(BACK_TO_OLD_NUMBER)
    return f"{start}, which now has its value from before the mistake, either by a correction or by chance"


def template_of(reason: str) -> str:
    """Return the template that a stored reason was made from, or "" if nothing depends on it.

    For example, "its parent in public.users is missing" gives `PARENT_MISSING`.
    """
    for template in (*REMEDIES, *INTERLEAVED_TEMPLATES):
        fixed_parts = [re.escape(part) for part in template.split("{}")]
        if re.fullmatch(".*".join(fixed_parts), reason, re.DOTALL):
            return template
    return ""
