"""The health of the installation: current problems, the state of each database, and the checks of `doctor`.

`current` builds the one list of problems from `detectors`. `overview`, `doctor`, `notifying` and the metrics
present it.
"""
