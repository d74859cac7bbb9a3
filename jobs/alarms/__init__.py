"""Alerts about large changes that a server's WAL shows.

`incidents` groups drops, truncations and large transactions into likely accidents. It leaves out what
`routine` recognizes as a regular job, or what a user has marked as one through `routine_rules`.
`bursts` joins those of one command, and `incident_events` turns them into notifications.
Alerts about a backup's contents are in `jobs.backup`.
"""
