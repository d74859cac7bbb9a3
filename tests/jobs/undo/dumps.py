"""The user's own pg_dump, and the restore of its file."""

import subprocess
from dataclasses import replace

from tests.servers import SUPERUSER


def dump(shop, role, *options):
    """Dump with the privileges of `role`, and return the finished process."""
    url = shop.server.superuser_url(shop.name)
    return _run(shop, "pg_dump", f"--role={role}", f"--dbname={url}", "--format=custom", *options)


def assert_dump_restores(shop, role=SUPERUSER, steps=((),)):
    """Dump as `role`, and run pg_restore with the options of each step."""
    dumped = dump(shop, role)
    assert not dumped.stderr, dumped.stderr.decode()
    copy = replace(shop, name=f"{shop.name}_copy")
    shop.server.create_database(copy.name)
    try:
        url = shop.server.superuser_url(copy.name)
        for options in steps:
            restored = _run(shop, "pg_restore", f"--dbname={url}", *options, stdin=dumped.stdout)
            assert restored.returncode == 0, restored.stderr.decode()
        assert copy.ask("SELECT * FROM orders ORDER BY 1") == shop.ask("SELECT * FROM orders ORDER BY 1")
    finally:
        shop.server.drop_database(copy.name)


def _run(shop, program, *arguments, stdin=None):
    (folder,) = shop.ask("SELECT setting FROM pg_config WHERE name = 'BINDIR'")
    return subprocess.run([f"{folder}/{program}", *arguments], input=stdin, capture_output=True, check=False)
