"""The reasons for conflicts, and their remedies.

A job's JSON has each reason as text, and scripts may compare it, so a released text must stay as it is.
That text is also all that a stored job has, so the templates below serve as the reasons' identifiers.
"""

from __future__ import annotations

import re

MIXED = "also changed by another transaction between the selected ones"
BOTH_CHANGED = MIXED + ", in {}"
EDITED_AND_DELETED = MIXED + ", so bringing it back loses the edit of {}"
AMBIGUOUS = "the conditions match its selected changes together, but not each of them"
RELOADED = "one selected transaction deleted it, and another inserted it with other values"
UNREAD = "several selected transactions changed it, and the WAL lacks the values in between"
DELETED_LATER = "deleted later"
NOT_FOUND = "changed or deleted later"
REWRITTEN = "inserted, and changed later in {}"
MOVED = "inserted, and moved to another partition later"
PARTLY_BACK = "a related row is already back, so its numbers may have been corrected"
REUSED_KEY = "another row may have taken its key"
VIOLATION = 'would violate the constraint "{}"'
TAKEN = 'another row has its value in "{}"'
PARENT_SKIPPED = "its parent in {} has a conflict"
PARENT_REUSED = "another row may have taken the key of its parent in {}"
PARENT_MISSING = "its parent in {} is missing"
REFERRED_TO = "rows of {} still refer to it"

KEEP = "Keep the later values with `--keep-column`, or skip these rows."
CORRECT = "Skip these rows, and correct them manually."
DELETE = "Skip these rows, and delete those that you do not need."
TRUST = "Skip these rows. If each key still belongs to the same row, use `--trust-keys`."
REMEDIES = {
    MIXED: "Revert fewer transactions at a time, or select the columns in a period.",
    EDITED_AND_DELETED: "Bring these rows back with `--discard-edit` for each column, or skip them.",
    AMBIGUOUS: "Select these rows by their keys, or select only the transactions whose changes should go.",
    RELOADED: "Revert the deleted and inserted rows too, or select the columns in a period.",
    UNREAD: "Revert the transactions one at a time, the newest first.",
    DELETED_LATER: "Skip these rows. If that delete was a mistake too, revert it first.",
    REWRITTEN: DELETE,
    MOVED: DELETE,
    PARTLY_BACK: "Skip these rows, and recount their numbers after the repair.",
    REUSED_KEY: TRUST,
    PARENT_REUSED: TRUST,
    VIOLATION: "Change the constraint, or skip these rows.",
    TAKEN: "Skip these rows if they are already back. Otherwise, first give the other row another value.",
    PARENT_SKIPPED: "Repair the parent too, with its conflict resolved, or skip these rows.",
    PARENT_MISSING: "Select the parent too, or skip these rows.",
    REFERRED_TO: "Select or delete the referring rows too, or skip these rows.",
}
# The field of `Policy` that resolves a conflict.
CHOICES = {REUSED_KEY: "trust_keys", PARENT_REUSED: "trust_keys", EDITED_AND_DELETED: "discard_edits"}
MIXED_TEMPLATES = (MIXED, BOTH_CHANGED, EDITED_AND_DELETED)


def template_of(reason: str) -> str:
    """Return the template that a stored reason was made from, or "" if nothing depends on it.

    For example, "its parent in public.users is missing" gives `PARENT_MISSING`.
    """
    for template in (*REMEDIES, *MIXED_TEMPLATES):
        fixed_parts = [re.escape(part) for part in template.split("{}")]
        if re.fullmatch(".*".join(fixed_parts), reason, re.DOTALL):
            return template
    return ""
