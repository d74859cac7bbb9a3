"""`pgbr web`: Gunicorn with pgbr's configuration, independent of the current directory."""

from __future__ import annotations

import os
import runpy
import sys
from argparse import ArgumentParser, Namespace

from gunicorn.app.wsgiapp import WSGIApplication

from pgbr import gunicorn_config
from pgbr.invocation import command


class Application(WSGIApplication):  # type: ignore[misc]
    def init(self, parser: ArgumentParser, opts: Namespace, args: list[str]) -> None:
        """Load pgbr's configuration. Gunicorn parses the whole command line, so `args[0]` is "web"."""
        if args[1:]:
            parser.error(f"unrecognized arguments: {' '.join(args[1:])}")
        super().init(parser, opts, [])
        self.load_config_from_file(f"python:{gunicorn_config.__name__}")
        # Without any --config, Gunicorn would run a gunicorn.conf.py in the current directory.
        opts.config = opts.config or f"python:{gunicorn_config.__name__}"

    def run(self) -> None:
        """Check the settings first, because a worker that fails on them prints a traceback."""
        os.environ.update(self.cfg.env)
        # They are not imported, because they must be read again once the embedded database has started.
        if "pgbr.settings" not in sys.modules:
            runpy.run_module("pgbr.settings")
        super().run()

    def chdir(self) -> None:
        """Change to Gunicorn's configured working directory without adding it to `sys.path`.

        Gunicorn's own method would add it.
        """
        os.chdir(self.cfg.chdir)


def serve() -> None:
    Application("%(prog)s [--bind HOST:PORT] [GUNICORN OPTIONS]", prog=command("web")).run()
