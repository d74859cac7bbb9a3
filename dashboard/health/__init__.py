"""The health of the installation: current problems and the checks of `doctor`.

`pgbr.settings.PROBLEM_DETECTORS` builds one list of problems for the Overview, notifications, `doctor` and
the metrics.
"""
