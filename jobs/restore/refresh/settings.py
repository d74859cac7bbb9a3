"""Fill in a search_path that only the source sets. Other settings may hold secrets, and are only named."""

from __future__ import annotations

from jobs.restore.refresh.access import Notes
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import Settings, read_settings
from pgbr.util.text import quote_identifier

DATABASE_PATH = ("", "search_path")
SESSION = """
SELECT reset_val, session_user::text, current_setting('is_superuser')::bool
FROM pg_settings WHERE name = 'search_path'
"""
ROLES_WITH_PATH = "SELECT rolname::text FROM pg_roles, unnest(rolconfig) c WHERE c ^@ 'search_path='"
COPIED = "These settings were copied from the source", "Later refreshes keep the target's values."
OMITTED = (
    "These settings of the source were not copied",
    "Set those that the application needs in the target.",
)


def fill_search_path(
    target: Session, source: Settings, counterparts: dict[str, str], notes: Notes
) -> tuple[Settings, str]:
    """Return the settings to add to the target, and the search_path that pgbr's role then has there."""
    ((path, user, is_superuser),) = target.execute(SESSION).fetchall()
    state = read_settings(target, target.info.dbname)
    own = set(state.settings if state else ())
    own |= {(role, "search_path") for (role,) in target.execute(ROLES_WITH_PATH)}
    added = {}
    for (role, name), original in source.items():
        setting = original._replace(role=counterparts.get(role, role))
        if setting.key in own or ("", name) in own:
            continue
        may_set = not role or (is_superuser and role in counterparts)
        if name == "search_path" and may_set:
            added[setting.key] = setting
            notes[COPIED].append(setting.label)
        else:
            notes[OMITTED].append(setting.label)
    if DATABASE_PATH in added and (user, "search_path") not in own:
        path = ", ".join(map(quote_identifier, added[DATABASE_PATH].values))
    return added, path
