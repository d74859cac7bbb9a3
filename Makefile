# Requires only Linux, Python 3.14 or newer and make. Packages are installed in .venv, and PostgreSQL in var.
#
#   make demo         Back up and restore a sample database, and revert a wrong DELETE
#   make run          Run the web server and one worker at http://127.0.0.1:8000
#   make test         Run the cheap tests, and one real backup, restore, migration, history and revert
#   make test-changed Also run the tests of the files changed since tests/base.txt (or SINCE=COMMIT)
#   make test-all     Run every test, which takes several hours, or one of ten parts (PART=1)
#   make test-costs   Measure the tests, and update tests/costs.txt
#   make test-slow    Run the slow tests
#   make e2e          Run the browser tests
#   make check        Check style, types, imports, migrations and security
#   make audit        Check the dependencies for known vulnerabilities (needs network access)
#   make lock         Update the image's requirements-lock.txt (LOCK_ARGS=--upgrade for the newest versions)
#   make docs         Generate the references in docs/cli.md and docs/configuration.md
#   make site         Build the manual as a site with search in var/site/html, and check its links
#   make screenshots  Regenerate the screenshots in docs/images
#   make chaos        Inject faults under load and check that nothing is lost (SECONDS=600, SEED=...)
#   make fuzz         Compare random inputs against libpq, psql, pg_dump and pg_restore (SECONDS=600)
#   make bench        Measure speed and memory, and update docs/benchmarks.md
#   make bench-full   Run the benchmarks at full size (takes hours)
#   make soak         Check for memory growth at one backup per second (SECONDS=1800)
#   make drills       Run drills of 100 valid backups across versions, formats and options (10 minutes)
#   make recoveries   Recover 100 servers with drawn settings, and compare the binary values (10 minutes)
#   make repairs      Revert 500 random mistakes, and compare them with a model (90 minutes)
#   make accidents    Repair realistic accidents under writes, and compare with a twin database (30 minutes)
#   make matrix       Restore every format, codec and mode into the same and newer major versions
#   make test-major   Run the set-ups, recoveries and reverts on one PostgreSQL version (MAJOR=19)
#   make test-newest  Run the repair and WAL tests with the newest build of each PostgreSQL version
#   make test-locked  Run the quick tests with the image's Python version and locked packages

# lz4 has no wheel for Python 3.15 yet, so the version in .python-version is preferred.
PYTHON_VERSION := $(file < .python-version)
PYTHON ?= $(or $(shell command -v python$(PYTHON_VERSION)),python3)
IS_CURRENT := import sys; sys.exit(sys.version_info < (3, 14))
PYTEST_ARGS ?=
VENV := .venv
PY := $(VENV)/bin/python
PIP := $(PY) -m pip install --quiet --disable-pip-version-check
SOURCES := pgbr jobs schedules dashboard tests bench manage.py gunicorn.conf.py hatch_build.py docs/practice.py docs/site/build.py
SITE := var/site
IMAGE_PYTHON_VERSION = $(shell sed -n 's/^FROM python:\([0-9.]*\).*/\1/p' Dockerfile | tail -n 1)
LOCKED_VENV := var/locked-venv
# Tests also wait for servers and workers. On two cores, more than four processes are no faster.
TEST_PROCESSES ?= 4
E2E_PROCESSES ?= 3
# quick, changed, merge, ci or all. See tests/README.md.
TIER = quick
# PART=3 is the third of these parts, and PART=3/4 is the third of four.
PARTS := 10
SELECTION = --tier $(TIER) $(if $(SINCE),--since "$(SINCE)") $(if $(MINUTES),--minutes $(MINUTES)) \
  $(if $(PART),--part $(PART)$(if $(findstring /,$(PART)),,/$(PARTS)))
# A test that runs longer than this prints every thread's traceback and fails.
TEST_TIMEOUT_SECONDS ?= 1500
# A number, or "random". The targets for a release draw a seed, and the others use a fixed one.
test-all chaos chaos-more: SEED ?= random
export TEST_SEED = $(SEED)
# Otherwise every test process compiles the tests again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help current-python setup setup-dev lock run demo docs site test test-changed test-all test-costs test-locked test-slow e2e screenshots check style types imports migrations lengths security audit drills recoveries repairs accidents matrix test-major test-newest chaos chaos-more soak fuzz bench bench-full bench-guard clean
.DEFAULT_GOAL := help

help:
	@sed -n 's/^#  *\(make .*\)/\1/p' Makefile

# Packages -----------------------------------------------------------------------------------------

# Created only if it is missing, so that upgrading the system's python3 does not rebuild it.
$(PY):
	@$(PYTHON) -c '$(IS_CURRENT)' 2>/dev/null || { \
	  echo "pgbr needs Python 3.14 or newer; '$(PYTHON)' is $$($(PYTHON) --version 2>&1)." >&2; \
	  echo "Specify another interpreter: make PYTHON=python3.14 ..." >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
	  echo "'$(PYTHON)' cannot create virtual environments. Install its venv module" >&2; \
	  echo "(Debian and Ubuntu: apt-get install python3-venv)." >&2; exit 1; }
	@echo "Setting up $(VENV)"
	@$(PYTHON) -m venv $(VENV) || { rm -rf $(VENV); exit 1; }

# A checkout of an earlier release can have an environment with an older Python.
current-python: | $(PY)
	@$(PY) -c '$(IS_CURRENT)' || { \
	  echo "pgbr needs Python 3.14 or newer. Delete $(VENV), which has an older one, and run make again." >&2; exit 1; }

$(VENV)/installed: requirements.txt | current-python
	@echo "Installing packages"
	@$(PIP) -r requirements.txt
	@touch $@

$(VENV)/installed-dev: requirements-dev.txt requirements-extra.txt requirements.txt | current-python
	@echo "Installing packages for tests and checks"
	@$(PIP) -r requirements-dev.txt
	@touch $(VENV)/installed $@

# The site generator has its own environment, so that its dependencies cannot conflict with pgbr's.
$(SITE)/venv/installed: docs/site/requirements.txt
	@echo "Installing the site generator"
	@$(PYTHON) -m venv --clear $(SITE)/venv
	@$(SITE)/venv/bin/python -m pip install --quiet --disable-pip-version-check -r $<
	@touch $@

# This Python is downloaded from conda-forge, as PostgreSQL is.
$(LOCKED_VENV)/locked: requirements-lock.txt Dockerfile | $(VENV)/installed-dev
	@echo "Installing Python $(IMAGE_PYTHON_VERSION) and the locked packages"
	@bin=$$($(PY) -m tests.conda_programs python $(IMAGE_PYTHON_VERSION)) && "$$bin/python" -m venv --clear $(@D)
	@$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes --only-binary :all: -r $<
	@touch $@

setup: $(VENV)/installed

setup-dev: $(VENV)/installed-dev

# uv records the hashes of every platform's files, so one lock file serves amd64 and arm64.
lock: setup-dev
	$(VENV)/bin/uv pip compile --quiet --generate-hashes --python-version $(IMAGE_PYTHON_VERSION) --python-platform linux \
	  --custom-compile-command "make lock" --output-file requirements-lock.txt $(LOCK_ARGS) requirements.txt requirements-extra.txt

# Use ----------------------------------------------------------------------------------------------

run: setup
	@$(PY) manage.py run

demo: setup
	@$(PY) manage.py demo

# Development --------------------------------------------------------------------------------------

test-changed: TIER = changed
test-costs: TIER = ci
test-costs: SELECTION += --record-costs
# .ci/run unpacks some programs there.
test test-changed test-costs: export PATH := $(CURDIR)/var/programs/usr/bin:$(CURDIR)/var/programs/usr/sbin:$(PATH)
test test-changed test-costs: setup-dev
	$(PY) -m pytest -n $(TEST_PROCESSES) --dist loadfile $(strip $(SELECTION)) \
	  -o faulthandler_timeout=$(TEST_TIMEOUT_SECONDS) -o faulthandler_exit_on_timeout=true $(PYTEST_ARGS)

# PYTEST_ARGS could leave a part empty, which pytest treats as an error, so such a run is not divided.
test-all:
	@failed=; for part in $(or $(PART),$(if $(PYTEST_ARGS),1/1),$$(seq $(PARTS))); do \
	  $(MAKE) test TIER=all PART=$$part SEED=$(SEED) || failed="$$failed $$part"; \
	done; \
	[ -z "$$failed" ] || { echo "Failed parts:$$failed" >&2; exit 1; }

test-locked: $(LOCKED_VENV)/locked
	$(MAKE) test VENV=$(LOCKED_VENV)

# Slow tests run many jobs, kill workers and servers, measure memory, and simulate years of schedules.
test-slow: setup-dev
	$(PY) -m pytest -n $(TEST_PROCESSES) --dist loadfile -m "(slow or exhaustive) and not e2e" $(PYTEST_ARGS)

e2e: setup-dev
	$(PY) -m pytest -n $(E2E_PROCESSES) --dist loadfile tests/e2e -m e2e $(PYTEST_ARGS)

screenshots: setup-dev
	$(PY) -m pytest tests/e2e/screenshots.py -m e2e $(PYTEST_ARGS)

docs: setup-dev
	$(PY) -m tests.documents.generated

site: $(SITE)/venv/installed
	$(SITE)/venv/bin/python docs/site/build.py $(SITE)
	@echo "To read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory $(SITE)/html 8080"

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

# Tests and benchmarks use seeded random numbers, write to /tmp, call local servers and run programs from PATH.
security: setup-dev
	$(PY) -m bandit --quiet --configfile pyproject.toml --recursive $(wildcard $(filter-out tests bench,$(SOURCES)))
	$(PY) -m bandit --quiet --configfile pyproject.toml --skip B108,B310,B311,B607 --recursive tests bench

# Not part of check, so that a new advisory cannot fail an unchanged build. Run it before releases and after upgrades.
# --strict fails if the advisory service has no data for a package.
# Outdated packages are listed first, because advisories do not cover the libraries bundled in a wheel.
audit: setup-dev
	$(PY) -m pip list --outdated --disable-pip-version-check
	$(PY) -m pip_audit --strict --progress-spinner off --desc on -r requirements.txt -r requirements-dev.txt
	$(PY) -m pip_audit --strict --progress-spinner off --desc on --disable-pip -r requirements-lock.txt

# Files are limited to 500 lines, except for the generated benchmark page, command reference and squashed migrations.
lengths:
	@find $(wildcard $(SOURCES) templates docs .ci Makefile README.md) -type f -not -path docs/benchmarks.md -not -path docs/cli.md \
	  -not -path '*/migrations/*_squashed_*' \
	  \( -name '*.py' -o -name '*.html' -o -name '*.css' -o -name '*.js' -o -name '*.sql' -o -name '*.md' \
	     -o -name '*.sh' -o -name run -o -name Makefile \) -exec awk \
	  'END { if (FNR > 500) { print FILENAME ": " FNR " lines, at most 500 are allowed"; exit 1 } }' {} \;  \
	  | { ! grep . ; }

SECONDS ?= 600
# ONLY="kill_tool store_killed" selects the faults to inject. The table at the end of a run lists their names.
ONLY ?=
chaos: setup-dev
	CHAOS_SECONDS=$(SECONDS) CHAOS_ONLY="$(ONLY)" $(PY) -m pytest tests/chaos/test_chaos.py -m chaos -s $(PYTEST_ARGS)

# Long single-topic runs: schedules and retention, killed replace restores, restores during outages,
# and paused workers that resume late.
chaos-more: setup-dev
	$(PY) -m pytest tests/chaos --ignore tests/chaos/test_chaos.py -m chaos -s $(PYTEST_ARGS)

soak: SECONDS = 1800
soak: setup-dev
	$(PY) -m bench.soak --seconds $(SECONDS)

# The property tests, which share SECONDS, and about five minutes of generated API requests.
# To select some: make fuzz PYTEST_ARGS="-k urls".
fuzz: setup-dev
	FUZZ_SECONDS=$(or $(SECONDS),600) $(PY) -m pytest tests/fuzz tests/dashboard/api/test_schemathesis.py -s $(PYTEST_ARGS)

drills: setup-dev
	DRILLS=100 $(PY) -m pytest tests/jobs/drill/test_many.py -n $(TEST_PROCESSES) --dist load $(PYTEST_ARGS)

recoveries: setup-dev
	RECOVERY_DRAWS=100 $(PY) -m pytest tests/jobs/pitr/test_drawn_recoveries.py -rx -n $(TEST_PROCESSES) --dist load $(PYTEST_ARGS)

# The drawn reverts are five long tests. Among hundreds of short ones, they would all go to one process.
repairs: setup-dev
	REPAIR_DRAWS=500 KEY_DRAWS=300 AUDITED_BATCHES=30 BOTH_WAYS=30 $(PY) -m pytest tests/jobs/repair/audited tests/jobs/repair/test_both_ways.py tests/jobs/repair/test_drawn_keys.py tests/jobs/repair/test_drawn_merges.py tests/jobs/repair/test_unlocked.py tests/jobs/repair/test_unlocked_updates.py -rP --show-capture=stdout -n 5 --dist load $(PYTEST_ARGS)
	REPAIR_DRAWS=500 $(PY) -m pytest tests/jobs/repair/test_drawn_reverts.py -rP --show-capture=stdout -n 5 --dist load $(PYTEST_ARGS)
	SHARE_POOLS=1 REPAIR_DRAWS=100 $(PY) -m pytest tests/jobs/repair/test_drawn_reverts.py -n 5 --dist load $(PYTEST_ARGS)
	FORCE_REPLAY=1 $(PY) -m pytest $(addprefix tests/jobs/repair/,audited test_reissued_keys.py test_sequences.py test_set_rule.py) -n 2 $(PYTEST_ARGS)

accidents: setup-dev
	$(PY) -m pytest tests/jobs/repair/accidents -q -rP --show-capture=stdout $(PYTEST_ARGS)

matrix: setup-dev
	@$(PY) -m tests.jobs.restore.matrix

# The tests that depend most on the server's version, and that name none in their assertions.
MAJOR_TESTS := tests/setups tests/jobs/pitr/test_drawn_recoveries.py tests/jobs/repair/test_drawn_reverts.py \
  $(patsubst %,tests/jobs/pitr/test_%.py,data_directory indexer partial_recovery points recovery recovery_settings \
    setting_decisions tablespaces transaction_counts transaction_search) \
  $(patsubst %,tests/jobs/repair/test_%.py,definitions published transaction_refusals transaction_rows)
test-major: setup-dev
	TEST_MAJOR=$(or $(MAJOR),$(error Specify a version, as in MAJOR=19)) RECOVERY_DRAWS=25 REPAIR_DRAWS=100 \
	  $(PY) -m pytest $(MAJOR_TESTS) -n $(TEST_PROCESSES) --dist loadfile $(PYTEST_ARGS)

# The drawn tests cover every major version. With MAJOR=15, the others run on that one too.
# Each version gets 100 drawn reverts, because their test also checks the share of each version's exact results.
NEWEST_TESTS := tests/jobs/repair tests/jobs/row_history $(filter tests/jobs/pitr/%,$(MAJOR_TESTS))
test-newest: setup-dev
	TEST_NEWEST=1 TEST_MAJOR=$(MAJOR) RECOVERY_DRAWS=25 AUDITED_BATCHES=5 \
	  $(PY) -m pytest $(NEWEST_TESTS) --ignore tests/jobs/repair/accidents -n $(TEST_PROCESSES) --dist loadfile $(PYTEST_ARGS)
	TEST_NEWEST=1 TEST_MAJOR=$(MAJOR) REPAIR_DRAWS=$(if $(MAJOR),100,500) \
	  $(PY) -m pytest tests/jobs/repair/test_drawn_reverts.py -n 5 --dist load $(PYTEST_ARGS)

# Updates docs/benchmarks.md, and saves other results in var/bench. make bench ONLY="queue speed" runs only those.
bench: setup-dev
	$(PY) -m bench $(ONLY)

bench-full: setup-dev
	$(PY) -m bench --full $(ONLY)

# Fails on a large performance regression. CI runs it.
bench-guard: setup-dev
	$(PY) -m bench.guard

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	find $(wildcard $(SOURCES)) -name __pycache__ -type d -prune -exec rm -rf {} +
