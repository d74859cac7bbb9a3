"""The report on backups and drills in a period, which a user can hand to an auditor."""
