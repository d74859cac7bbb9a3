"""Hypothesis profiles that set how many examples each property is tested with."""

from __future__ import annotations

import os

from hypothesis import HealthCheck, Phase, settings

LONG = bool(float(os.environ.get("FUZZ_SECONDS", "0")))
MORE = 5

settings.register_profile(
    "same few",
    derandomize=True,
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=list(HealthCheck),
    phases=[phase for phase in Phase if phase is not Phase.explain],
)
settings.register_profile(
    "ever new",
    settings.get_profile("same few"),
    derandomize=False,
)


def examples(few: int) -> settings:
    """Return Hypothesis settings for `few` examples that are the same in every run.

    Under `make fuzz`, each round uses `MORE` times as many, all newly generated.
    """
    profile = settings.get_profile("ever new" if LONG else "same few")
    return settings(profile, max_examples=few * (MORE if LONG else 1))
