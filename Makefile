# Python 3.11 or newer and make are all this needs; packages go into .venv, PostgreSQL into var.
#
#   make demo    show that it works: back up a sample database, restore it, compare
#   make run     the dashboard and one worker at http://127.0.0.1:8000
#   make test    the tests      make test-slow   those that kill, wait and measure
#   make check   style, types, imports, security           make e2e   the browser tests
#   make audit   known advisories about the packages; needs the network, and so is no part of check
#   make docs    the pages that are made from the code: docs/settings.md
#   make screenshots   the pictures in docs/images, of an instance with a month of history
#   make chaos   everything flows and everything fails, for SECONDS=600, as SEED=... says: then nothing may be lost
#   make fuzz    ever new random inputs, with libpq, psql, pg_dump and pg_restore as judges, for SECONDS=600
#   make bench   how fast and how large it is, beside the bare tools and other queues: docs/benchmarks.md (15 minutes)
#   make bench-full   the same at full size (hours)
#   make soak    whether any process grows under a trickle of a backup a second, for SECONDS=1800: a table
#   make drills  prove 100 healthy backups, of all majors, formats and options: none may fail (10 minutes)
#   make matrix  restore every format, codec and way, and from each major into it and the newer ones: a table

PYTHON ?= python3
PYTEST_ARGS ?=
VENV := .venv
PY := $(VENV)/bin/python
PIP := $(PY) -m pip install --quiet --disable-pip-version-check
SOURCES := pgbr jobs schedules dashboard tests bench manage.py gunicorn.conf.py hatch_build.py
# Tests wait for servers and workers more than they compute.
TEST_PROCESSES ?= 4
E2E_PROCESSES ?= 3

.PHONY: help setup setup-dev run demo docs test test-slow e2e screenshots check style types imports migrations lengths security audit drills matrix chaos chaos-more soak fuzz bench bench-full bench-guard clean
.DEFAULT_GOAL := help

help:
	@sed -n 's/^#  *\(make .*\)/\1/p' Makefile

# Packages -----------------------------------------------------------------------------------------

# Made anew only when it is missing, so that a newer python3 of the system changes nothing under way.
$(PY):
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { \
	  echo "pgbr needs Python 3.11 or newer; '$(PYTHON)' is $$($(PYTHON) --version 2>&1)." >&2; \
	  echo "Name another one: make PYTHON=python3.12 ..." >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
	  echo "'$(PYTHON)' cannot make virtual environments: install its venv module" >&2; \
	  echo "(Debian and Ubuntu: apt-get install python3-venv)." >&2; exit 1; }
	@echo "Setting up $(VENV)"
	@$(PYTHON) -m venv $(VENV) || { rm -rf $(VENV); exit 1; }

$(VENV)/installed: requirements.txt | $(PY)
	@echo "Installing packages"
	@$(PIP) -r requirements.txt
	@touch $@

$(VENV)/installed-dev: requirements-dev.txt requirements-extra.txt requirements.txt | $(PY)
	@echo "Installing packages for tests and checks"
	@$(PIP) -r requirements-dev.txt
	@touch $(VENV)/installed $@

setup: $(VENV)/installed

setup-dev: $(VENV)/installed-dev

# Use ----------------------------------------------------------------------------------------------

run: setup
	@$(PY) manage.py run

demo: setup
	@$(PY) manage.py demo

# Development --------------------------------------------------------------------------------------

# ALL=1 adds the slow tests and the browser tests to the same run, as CI does.
test: setup-dev
	$(PY) -m pytest -n $(TEST_PROCESSES) --dist loadfile $(if $(ALL),,-m "not e2e and not slow") $(PYTEST_ARGS)

# The files marked slow: workers and servers that are killed, memory that is measured, years that are walked.
test-slow: setup-dev
	$(PY) -m pytest -n $(TEST_PROCESSES) --dist loadfile -m slow $(PYTEST_ARGS)

e2e: setup-dev
	$(PY) -m pytest -n $(E2E_PROCESSES) --dist loadfile tests/e2e -m e2e $(PYTEST_ARGS)

screenshots: setup-dev
	$(PY) -m pytest tests/e2e/screenshots.py -m e2e $(PYTEST_ARGS)

docs: setup-dev
	$(PY) -m tests.documents.settings_page

check: style types imports migrations lengths security

style: setup-dev
	$(PY) -m ruff check .
	$(PY) -m ruff format --check .

types: setup-dev
	$(PY) -m mypy $(wildcard $(filter-out tests,$(SOURCES)))

imports: setup-dev
	PYTHONPATH=. $(VENV)/bin/lint-imports

migrations: setup-dev
	$(PY) -W ignore::RuntimeWarning manage.py makemigrations --check --dry-run

# Tests and benches roll dice to be repeated, write to /tmp, call servers of their own and programs by name.
security: setup-dev
	$(PY) -m bandit --quiet --configfile pyproject.toml --recursive $(wildcard $(filter-out tests bench,$(SOURCES)))
	$(PY) -m bandit --quiet --configfile pyproject.toml --skip B108,B310,B311,B607 --recursive tests bench

# A new advisory must not turn a run red that changed nothing: this is for before a release and after an upgrade.
# --strict: a package that the service does not answer for is no package without advisories.
# The list comes first, and needs only the index: no advisory of a package tells of libraries inside its wheel.
audit: setup-dev
	$(PY) -m pip list --outdated --disable-pip-version-check
	$(PY) -m pip_audit --strict --progress-spinner off --desc on -r requirements.txt -r requirements-dev.txt

# No file of ours over 500 lines, but for the page that make bench writes.
lengths:
	@find $(wildcard $(SOURCES) templates docs .ci Makefile README.md) -type f -not -path docs/benchmarks.md \
	  \( -name '*.py' -o -name '*.html' -o -name '*.css' -o -name '*.js' -o -name '*.sql' -o -name '*.md' \
	     -o -name '*.sh' -o -name run -o -name Makefile \) -exec awk \
	  'END { if (FNR > 500) { print FILENAME ": " FNR " lines, at most 500 are allowed"; exit 1 } }' {} \;  \
	  | { ! grep . ; }

SECONDS ?= 600
SEED ?=
# ONLY="kill_tool store_killed" names the faults that come; the table at a run's end has their names.
ONLY ?=
chaos: setup-dev
	CHAOS_SECONDS=$(SECONDS) CHAOS_SEED=$(SEED) CHAOS_ONLY="$(ONLY)" $(PY) -m pytest tests/chaos/test_chaos.py -m chaos -s $(PYTEST_ARGS)

# Long runs each of one thing: schedules and retention, replaces that are killed, restores through outages,
# workers that wake late.
chaos-more: setup-dev
	$(PY) -m pytest tests/chaos --ignore tests/chaos/test_chaos.py -m chaos -s $(PYTEST_ARGS)

soak: SECONDS = 1800
soak: setup-dev
	$(PY) -m bench.soak --seconds $(SECONDS)

# The same properties as in make test, which share the time among them; make fuzz PYTEST_ARGS="-k urls".
fuzz: setup-dev
	FUZZ_SECONDS=$(or $(SECONDS),600) $(PY) -m pytest tests/fuzz -s $(PYTEST_ARGS)

drills: setup-dev
	DRILLS=100 $(PY) -m pytest tests/drill/test_many.py -n $(TEST_PROCESSES) --dist load $(PYTEST_ARGS)

matrix: setup-dev
	@$(PY) -m tests.restore.matrix

# Writes docs/benchmarks.md; make bench ONLY="queue backup" runs these and keeps the rest of the page.
bench: setup-dev
	$(PY) -m bench $(ONLY)

bench-full: setup-dev
	$(PY) -m bench --full $(ONLY)

# Ratios that must not get much worse; part of CI.
bench-guard: setup-dev
	$(PY) -m bench.guard

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	find $(wildcard $(SOURCES)) -name __pycache__ -type d -prune -exec rm -rf {} +
