"""The transactions around the selected ones. One click in an application is often several transactions.

1. `listing` counts the rows of the commits in the seconds around each selected one, behind a `record_filter`.
2. If some of those wrote to linked tables, `related_rows` reads their rows' keys from the WAL, and compares
   them with those of the selected transactions. `effects` notes what each wrote.
3. `scripts` finds those that repeat the selected change. If they go on, steps 1 and 2 reach further.
4. `lines` gives those that did the same one line.

The result is only offered to the user, because a nearby transaction can be intended.
"""
