"""Messages for empty lists, which tell the user how to add the first item."""

from __future__ import annotations

from pgbr.invocation import command

WORDS = {
    "database": "No database is registered yet. Add one, and pgbr can back it up.",
    "backupjob": "There is no backup yet. Open a database and press Back up now, or give it a schedule.",
    "schedule": "There is no schedule yet. Add one, and backups are made on their own.",
    "restorejob": "Nothing was restored yet. Open a backup, or an uploaded file, and press Restore.",
    "migrationjob": "Nothing was migrated yet. Start a migration from one database into another.",
    "upload": "Nothing was uploaded yet. Upload a dump to restore from it.",
    "storage": "There is no storage. Add one for backups to go to.",
    "notificationtarget": "Nobody is told when a backup fails. Add an address: mail, a chat or a webhook.",
    "queuedjob": "Nothing waits, and nothing has run within the last days.",
    "workerprocess": f"No worker has been seen. Start one on a machine of yours: {command('runworker')}",
    "user": "There is no account.",
}


def words(model_name: str) -> str:
    return WORDS.get(model_name, "There is nothing here yet.")
