"""The options with which a refresh restores its backup."""

from __future__ import annotations

from pgbr.postgres.dumpfiles.archive.toc import STATISTICS_DATA
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import OMITTED_KINDS


class RefreshFlags(RestoreFlags):
    """Options that also leave out the source's credentials and statistics, and what the target decides."""

    omitted_kinds = frozenset(
        {"USER MAPPING", "SUBSCRIPTION", "SUBSCRIPTION TABLE", *STATISTICS_DATA}
        | {"DEFAULT ACL", "POLICY", *OMITTED_KINDS["no_publications"]}
    )
    names_missing_grantees = False  # Most objects get the target's grants. `TargetAccess` names the others.
