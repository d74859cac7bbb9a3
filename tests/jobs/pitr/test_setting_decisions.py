"""Every PostgreSQL setting that could affect replay or the text of values has a decision.

`jobs.pitr.recovery.settings` has those that are copied or fixed. This file has the irrelevant ones, which
keep their defaults unless a superuser sets them.
"""

from fnmatch import fnmatchcase

import psycopg
import pytest

from jobs.pitr.recovery import settings
from jobs.pitr.source.source_settings import RECORDED_SETTINGS, read_source_settings
from tests import servers

# A category that a new version adds counts as relevant until it is listed here.
IRRELEVANT_CATEGORIES = (
    "Autovacuum",
    "Connections and Authentication",
    "Process Title",
    "Query Tuning",
    "Reporting and Logging",
    "Statistics",
    "Vacuuming",
)
IRRELEVANT = {
    "It affects only speed, memory or durability.": """
        autovacuum_work_mem backend_flush_after bgwriter_* checkpoint_* commit_delay commit_siblings
        commit_timestamp_buffers data_sync_retry deadlock_timeout effective_io_concurrency file_copy_method
        file_extend_method hash_mem_multiplier huge_page_size huge_pages io_* maintenance_io_concurrency
        maintenance_work_mem max_files_per_process max_notify_queue_pages max_parallel_* max_pred_locks_*
        min_dynamic_shared_memory multixact_*_buffers notify_buffers parallel_leader_participation
        recovery_init_sync_method recovery_prefetch serializable_buffers shared_buffers shared_memory_type
        subtransaction_buffers synchronize_seqscans temp_buffers transaction_buffers wal_buffers
        wal_decode_buffer_size wal_init_zero wal_sync_method wal_writer_* work_mem debug_io_direct
        timing_clock_source
    """,
    "It applies to new writes. Stored pages and WAL records say how they were written.": """
        allow_alter_system allow_in_place_tablespaces allow_system_table_mods check_function_bodies
        createrole_self_grant default_table_access_method default_tablespace default_toast_compression
        gin_pending_list_limit icu_validation_level old_snapshot_threshold session_replication_role
        summarize_wal temp_tablespaces vacuum_* wal_compression wal_consistency_checking wal_skip_threshold
        wal_summary_keep_time
    """,
    "It applies to replication or to a hot standby. Base backups contain no slots.": """
        debug_logical_replication_streaming hot_standby_feedback idle_replication_slot_timeout
        logical_decoding_work_mem max_slot_wal_keep_size max_standby_* max_sync_workers_per_subscription
        output_plugin_libraries synchronized_standby_slots wal_keep_size wal_receiver_*
        wal_retrieve_retry_interval wal_sender_*timeout max_repack_replication_slots
    """,
    "It changes no value that a superuser reads.": """
        client_min_messages default_text_search_config escape_string_warning lo_compat_privileges
    """,
    "It only refuses values. The sessions that decode rows disable it, and a superuser may too.": """
        composite_type_mismatch
    """,
    "It is a debugging aid.": """
        backtrace_functions debug_discard_caches debug_parallel_query force_parallel_mode jit_*
        *_auth_delay remove_temp_files_after_crash restart_after_crash send_abort_for_* trace_*
    """,
    "It names libraries or paths, so only a superuser's recovery settings can set it.": """
        dynamic_library_path extension_control_path extension_destdir shared_preload_libraries
    """,
}
# The others come from the build or the control file, and cannot be set.
QUERY = "SELECT name, category FROM pg_settings WHERE context <> 'internal'"


def decisions(name: str) -> list[str]:
    found = {
        "copied": name in settings.COPIED,
        "derived": name in settings.DERIVED,
        "fixed": settings.is_fixed(name),
        "irrelevant": any(fnmatchcase(name, each) for names in IRRELEVANT.values() for each in names.split()),
    }
    return [decision for decision, applies in found.items() if applies]


@pytest.mark.majors
@pytest.mark.parametrize("major", servers.MAJORS)
def test_each_postgresql_setting_is_copied_derived_fixed_or_irrelevant_for_recovery(major, tmp_path):
    server = servers.get(major)
    major = server.major  # TEST_MAJOR may have replaced it.
    with psycopg.connect(server.superuser_url()) as conn:
        categories = dict(conn.execute(QUERY).fetchall())
        recorded = read_source_settings(conn)
    relevant = [
        name for name, category in categories.items() if not category.startswith(IRRELEVANT_CATEGORIES)
    ]

    assert {name: found for name in relevant if len(found := decisions(name)) != 1} == {}
    source = settings.settings_of_source(tmp_path, {"Bytes per WAL segment": str(2**24)}, {}, {})
    written = settings.temporary_settings(major, source, {})
    assert written.keys() <= {name.lower() for name in categories}
    assert all(decisions(name) in (["copied"], ["derived"], ["fixed"]) for name in written)
    assert set(RECORDED_SETTINGS) - recorded.keys() <= {"max_active_replication_origins", "summarize_wal"}
    assert recorded.get("summarize_wal") == ("off" if major >= 17 else None)
