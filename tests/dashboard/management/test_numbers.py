"""Every integer option of every command refuses a huge number."""

import pytest
from django.core.management import get_commands, load_command_class
from django.core.management.base import CommandError

from dashboard.management.repeated_options import RepeatCheckingCommand

HUGE = "9" * 21


def test_every_integer_option_refuses_a_huge_number():
    checked = 0
    for name, app in get_commands().items():
        if app != "dashboard":
            continue
        command = load_command_class(app, name)
        for action in command.create_parser("pgbr", name)._actions:
            if action.type is int and not action.choices:
                checked += 1
                with pytest.raises(CommandError, match="out of range") as refused:
                    RepeatCheckingCommand.execute(command, **{action.dest: int(HUGE)})
                assert refused.value.returncode == 2
    assert checked > 10


def test_largest_limit_lists_the_jobs(call, superuser):
    assert "out of range" in call("list_jobs", "--limit", HUGE).err
    assert call("list_jobs", "--limit", str(2**31 - 1)).code == 0
