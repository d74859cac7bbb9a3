"""Raw SQL for the notification outbox. All times come from the database's clock."""

# Messages about one problem are delivered in order: while one is pending or being sent, the next waits.
LEASE = """
WITH owed AS MATERIALIZED (
    SELECT message.id
    FROM notifications AS message
    WHERE message.next_attempt_at <= now()
      AND NOT EXISTS (
          SELECT FROM notifications AS earlier
          WHERE earlier.thread = message.thread AND earlier.target_id = message.target_id
            AND earlier.at < message.at AND earlier.next_attempt_at IS NOT NULL
      )
    ORDER BY message.next_attempt_at, message.at
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
UPDATE notifications AS message
SET attempts = message.attempts + 1, next_attempt_at = now() + make_interval(secs => %(lease)s)
FROM owed
WHERE message.id = owed.id
RETURNING message.id
"""

# Matching on attempts ensures that only the current lease holder records a result.
SENT = """
UPDATE notifications
SET sent_at = now(), next_attempt_at = NULL, error = NULL
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

FAILED = """
UPDATE notifications
SET error = %(error)s,
    next_attempt_at = CASE
        WHEN now() + make_interval(secs => %(pause)s) < created_at + make_interval(secs => %(patience)s)
        THEN now() + make_interval(secs => %(pause)s)
    END
WHERE id = %(id)s AND attempts = %(attempts)s AND next_attempt_at IS NOT NULL
"""

PROVEN = """
UPDATE notification_targets SET proven_at = now() WHERE id = %(target)s AND proven_at IS NULL
"""

FORGET = """
WITH old AS MATERIALIZED (
    SELECT id
    FROM notifications
    WHERE created_at < now() - make_interval(days => %(days)s)
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
DELETE FROM notifications AS message USING old WHERE message.id = old.id
"""
