"""The judge of the drawn keys. It knows each row by its token, and reads nothing that pgbr reports."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.jobs.repair.drawn.sign_ups import Application, Row, Rows, is_user

FOLLOWING_INSERTS = 10


@dataclass
class Damage:
    """The changes that a repair may take back.

    `old` has the first version of each updated or deleted row, and `deleted` has the tokens of the latter.
    `inserted` are the rows that the mistake itself inserted. `ahead` are the users whose manual keys were
    ahead of the sequence, which would have reached them without any mistake.
    """

    old: Rows = field(default_factory=dict)
    deleted: set[str] = field(default_factory=set)
    inserted: list[Row] = field(default_factory=list)
    ahead: set[str] = field(default_factory=set)

    def add(self, before: Rows, after: Rows, *, updates: bool = True, deletes: bool = True) -> None:
        for token, row in before.items():
            if token not in after:
                if deletes:
                    self.old.setdefault(token, row)
                    self.deleted.add(token)
            elif updates and row.get("plan") != after[token].get("plan"):
                self.old.setdefault(token, row)

    def reverted(self, token: str, live: Rows) -> Row | None:
        """Return a row as a complete repair would leave it. The mistakes update only plans."""
        if token in self.deleted:
            return self.old[token]
        if token in self.old and token in live:
            return live[token] | {"plan": self.old[token]["plan"]}
        return live.get(token)


def wrong_rows(damage: Damage, live: Rows, repaired: Rows) -> list[str]:
    """Return the harm that a repair did to the `live` rows."""
    faults = []
    owners = {row["id"]: token for token, row in repaired.items() if is_user(row)}
    for token, row in repaired.items():
        if not is_user(row) and owners.get(row["user_id"], row["person"]) != row["person"]:
            faults.append(f"wrong owner: {row} belongs to {owners[row['user_id']]}")
        if row not in (live.get(token), damage.reverted(token, live)):
            faults.append(f"wrong values: {live.get(token)} became {row}")
    for token, row in live.items():
        if token not in repaired and row not in damage.inserted:
            faults.append(f"lost row: {row}")
    return faults


def failing_inserts(application: Application, damage: Damage, live: Rows, next_key: int) -> list[str]:
    """Return the following inserts that fail, but would have succeeded from `next_key` without the repair.

    The first ones really run. The others would fail at each key in use, up to the highest that was issued.
    """
    users = {row["id"]: token for token, row in application.rows().items() if is_user(row)}
    first = application.next_key()
    failing = [first + number for number in range(FOLLOWING_INSERTS) if application.insert_user() is None]
    failing += [key for key in users if first + FOLLOWING_INSERTS <= key <= application.highest_issued]
    taken = {row.get("id") for row in live.values()}
    faults = []
    for key in sorted(failing):
        number = key - first
        if next_key + number not in taken and users[key] not in damage.ahead:
            faults.append(f"failing insert: number {number + 1} gets the key {key} of {users[key]}")
    return faults


def needless_conflicts(
    damage: Damage, live: Rows, repaired: Rows, owners: dict[int, str], *, only_posts: bool
) -> list[str]:
    """Return the rows that were not repaired, although their user exists and was the last to get the key."""
    tokens = []
    for token, row in damage.old.items():
        if is_user(row):
            key, person = row["id"], token
        else:
            key, person = row["user_id"], row["person"]
        if only_posts and is_user(row):
            continue
        exists = person in live or (person in damage.deleted and not only_posts)
        if exists and owners[key] == person and repaired.get(token) != damage.reverted(token, live):
            tokens.append(token)
    return tokens
