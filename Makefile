# All Python packages, including the development tools, are installed into .venv. Run `make` to list the targets.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.NOTPARALLEL:
.DEFAULT_GOAL := help
.PHONY: help demo dist docs test test-slow test-system test-servers soak lint packages lock clean

PYTHON ?= python3
# Only the command line sets VERSION, because many environments have a variable of this name.
VERSION :=
BIN := .venv/bin
PYTEST := $(BIN)/pytest --continue-on-collection-errors --dist loadscope
QUICK := --files quick -m "not system"
# One worker for each core, up to a limit, because every worker imports all selected tests.
WORKERS := $(shell cores=$$(nproc); echo $$((cores < 6 ? cores : 6)))
STORIES := tests/simulation/test_chain_stories.py
PACKAGES := $$(sed 's/\#.*//' packages.txt)
INSTALLED := .venv/.installed
COMPILED := .venv/.compiled
COMPILED_QUICK := .venv/.compiled-quick
unexport PYTHONDONTWRITEBYTECODE  # the tests load the same modules thousands of times
PIP := -m pip --disable-pip-version-check --no-input --quiet --quiet

help:
	@echo "make demo         Run two sites on this machine: apply a change, disconnect a site and let it catch up"
	@echo "make dist         Build the release archive and the client's wheel in dist/; INTERPRETER, PYTHONS, ARCHITECTURES and VERSION change the archive"
	@echo "make docs         Build the manual as a site with search in build/docs"
	@echo "make test         Run the static checks and the quick tests in about three minutes; needs no root"
	@echo "make test-slow    Run the slow tests that need neither root nor system packages"
	@echo "make test-system  Run all other deterministic tests; as root, install the packages of packages.txt first"
	@echo "make soak         Run a random search or a measurement with SOAK=\"SUITE SECONDS\", or list the suites"
	@echo "make lint         Run only the static checks: ruff, mypy and lint-imports"
	@echo "make packages     Install the missing Debian packages of packages.txt (needs root)"
	@echo "make lock         Regenerate requirements.lock and distribution/wheels.lock from pyproject.toml"
	@echo "make clean        Remove all generated files, including .venv"

demo: $(INSTALLED)
	@$(BIN)/tiercast demo

dist: $(INSTALLED)
	@$(BIN)/python -m distribution --pythons "$(PYTHONS)" --architectures "$(ARCHITECTURES)" --version "$(VERSION)" \
	  --interpreter "$(INTERPRETER)"

docs: $(INSTALLED)
	@$(BIN)/python -m distribution.manual build/docs
	@echo "built build/docs; to read it with search, run: python3 -m http.server --bind 127.0.0.1 --directory build/docs"

# The static checks run beside the tests and report last, so that one run shows every problem.
test:
	@echo "make test takes up to three minutes on two idle cores, once the packages are installed"
	@$(MAKE) --silent $(INSTALLED)
	@report=$$(mktemp); trap 'rm -f "$$report"' EXIT; \
	$(MAKE) --no-print-directory lint >"$$report" 2>&1 & \
	$(MAKE) --silent $(COMPILED_QUICK); \
	failed=0; $(PYTEST) --numprocesses $(WORKERS) $(QUICK) || failed=1; \
	wait $$! || failed=1; cat "$$report"; \
	[ $$failed = 0 ] || { echo "a test or a static check failed; see above" >&2; exit 1; }; \
	echo "the tests and the static checks passed; make test-slow and make test-system run the other tests"

# Some of these tests wait for real connections, so there is one more worker.
test-slow: $(INSTALLED)
	@$(PYTEST) --numprocesses $$(($(WORKERS) + 1)) --files slow -m "not system"

# The stories of the simulation only compute, so they get the time in which the other tests and their set-up leave a core
# idle. Linux divides the time among sessions first, so the stories need a session with a low priority of its own.
# They run on the release's Python, whose build needs only one of the Debian packages.
test-system: $(COMPILED)
	@$(MAKE) --no-print-directory packages PACKAGES=binutils
	@echo "preparing the Python for the stories"; $(BIN)/python -m tests.simulation.chain.interpreter
	@report=$$(mktemp); \
	setsid sh -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$$@"' - \
	  $(PYTEST) --numprocesses $(WORKERS) $(STORIES) >"$$report" 2>&1 & stories=$$!; \
	trap 'rm -f "$$report"; [ -z "$$stories" ] || kill -- -$$stories' EXIT; \
	failed=0; $(MAKE) --no-print-directory test-servers || failed=1; \
	echo "waiting for $(STORIES)"; wait $$stories || failed=1; stories=; cat "$$report"; exit $$failed

# These tests spend more time waiting than computing, so there are more workers than cores.
test-servers: packages $(COMPILED)
	@$(BIN)/python -m tests.support.release_builds & $(BIN)/python -m tests.support.etcd_releases; \
	wait $$! || echo "the tests that install a release will fail" >&2
	@echo "installing the release archive of this checkout"; $(BIN)/python -m tests.support.installation
	@$(PYTEST) --numprocesses 5 -m system --ignore $(STORIES)

# An interrupted run resumes where it stopped. The results are appended to build/soak/results.md.
soak: $(INSTALLED)
	@$(BIN)/python -m tests.soak $(SOAK)

lint: $(INSTALLED)
	@failed=0; \
	for check in "ruff check" "ruff format --check" "mypy" "lint-imports"; do \
	  TIMEFORMAT="$$(printf '%-22s' "$$check") %1R s"; \
	  time $(BIN)/$$check || failed=1; \
	done; exit $$failed

# Packages are installed without dependency resolution and then checked, so only packages in the lock file get in.
$(INSTALLED): requirements.lock pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	  echo "tiercast needs Python 3.11 or newer, but found $$($(PYTHON) --version 2>&1); select another interpreter: make PYTHON=python3.11" >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
	  echo "this Python cannot create virtual environments; on Debian, run: apt-get install python3-venv" >&2; exit 1; }
	@echo "installing the packages of requirements.lock into .venv (this takes about half a minute, once)"
	@$(PYTHON) -m venv --clear .venv
	@$(BIN)/python $(PIP) install --no-deps --no-compile --only-binary :all: $$(grep -E '^(pip|setuptools)==' requirements.lock)
	@$(BIN)/python $(PIP) install --no-deps --no-build-isolation --no-compile -r requirements.lock
	@$(BIN)/python $(PIP) install --no-deps --no-build-isolation --editable .
	@$(BIN)/python -m pip --disable-pip-version-check check
	@touch $@

# The test modules are compiled once for all workers. The tests themselves report a module that cannot be imported.
$(COMPILED): $(INSTALLED)
	@$(BIN)/pytest --collect-only --quiet >/dev/null 2>&1 || true
	@touch $@

$(COMPILED_QUICK): $(INSTALLED)
	@$(BIN)/pytest --collect-only --quiet $(QUICK) >/dev/null 2>&1 || true
	@touch $@

packages:
	@if [ "$$(id -u)" != 0 ]; then \
	  echo "not running as root: Debian packages will not be installed, and tests that need root will be skipped"; exit 0; fi; \
	if ! command -v dpkg-query apt-get >/dev/null; then \
	  echo "this system is not Debian: install the packages listed in packages.txt yourself"; exit 0; fi; \
	missing=(); \
	for package in $(PACKAGES); do \
	  dpkg-query --show --showformat '$${Status}' "$$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$$package"); \
	done; \
	if [ $${#missing[@]} != 0 ]; then \
	  echo "installing the Debian packages $${missing[*]}"; \
	  export DEBIAN_FRONTEND=noninteractive; policy=/usr/sbin/policy-rc.d; \
	  if [ ! -e $$policy ]; then \
	    trap "rm -f $$policy" EXIT; printf '#!/bin/sh\nexit 101\n' > $$policy; chmod 755 $$policy; fi; \
	  apt-get update --quiet=2 && apt-get install --quiet=2 --yes --no-install-recommends "$${missing[@]}"; \
	  if [ -d /run/systemd/system ]; then \
	    for service in nginx redis-server postgresql patroni prometheus prometheus-alertmanager haproxy rsyslog; do \
	      [[ " $${missing[*]} " != *" $$service "* ]] || systemctl --quiet disable $$service; done; \
	    [[ " $${missing[*]} " != *" php-fpm "* ]] || \
	      for unit in /lib/systemd/system/php*-fpm.service; do systemctl --quiet disable "$${unit##*/}"; done; fi; fi

# Starts from an empty environment, so that the lock file contains only what pyproject.toml requires.
lock:
	@rm -rf build/lock && $(PYTHON) -m venv build/lock
	@build/lock/bin/python $(PIP) install --only-binary :all: --no-binary etcd3,pysyncobj '.[dev,speed]'
	@{ echo "# Every Python package, pinned. Made by \`make lock\` from pyproject.toml; not edited by hand."; \
	  echo "--only-binary :all:"; \
	  echo "--no-binary etcd3,pysyncobj"; \
	  build/lock/bin/python -m pip freeze --all --exclude tiercast \
	    | sed "s/^backports.zstd==.*/&; python_version < '3.14'/"; } > build/lock/requirements
	@mv build/lock/requirements requirements.lock && rm -rf build/lock
	@grep -c == requirements.lock | sed 's/$$/ packages pinned in requirements.lock/'
	@$(MAKE) --silent $(INSTALLED) && $(BIN)/python -m distribution.wheels

clean:
	rm -rf .venv build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find coordinator nodeagent bench tests -name __pycache__ -prune -exec rm -rf {} +
