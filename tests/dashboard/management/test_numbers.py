"""Every integer option of every command refuses a huge number."""

import argparse

import pytest
from django.core.management import get_commands, load_command_class
from django.core.management.base import CommandError

from dashboard.management.repeated_options import whole_number

HUGE = "9" * 21


def test_every_integer_option_refuses_a_huge_number():
    checked = 0
    for name, app in get_commands().items():
        if app != "dashboard":
            continue
        parser = load_command_class(app, name).create_parser("pgbr", name)
        for action in parser._actions:
            assert action.type is not int or action.choices, (name, action.dest)
            if action.type is whole_number and not action.choices:
                checked += 1
                with pytest.raises((CommandError, argparse.ArgumentError), match="out of range"):
                    parser.parse_args([action.option_strings[0], HUGE])
    assert checked > 10


def test_largest_limit_lists_the_jobs(call, superuser):
    assert "out of range" in call("list_jobs", "--limit", HUGE).err
    assert call("list_jobs", "--limit", str(2**31 - 1)).code == 0
