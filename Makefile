# All Python packages, including the development tools, are installed into .venv. Run `make` to list the targets.

.NOTPARALLEL:
.DEFAULT_GOAL := help
.PHONY: help demo dist docs test test-slow test-system test-extended test-all soak lint packages lock clean

PYTHON ?= python3
# Only the command line sets VERSION, because many environments have a variable of this name.
VERSION :=
BIN := .venv/bin
INSTALLED := .venv/.installed
unexport PYTHONDONTWRITEBYTECODE

help:
	@echo "make demo           Run two sites on this machine: apply a change, disconnect a site and let it catch up"
	@echo "make dist           Build the release archive, a deb, an rpm and the client's wheel in dist/; INTERPRETER, PYTHONS, ARCHITECTURES and VERSION change the archive"
	@echo "make docs           Build the manual as a site with search in build/docs"
	@echo "make test           Run the static checks and the quick tests; needs no root"
	@echo "make test-slow      Run the slow tests that need neither root nor system packages"
	@echo "make test-system    Run the system tests; as root, install the packages of packages.txt first"
	@echo "make test-extended  Run the second tier of the tests, which .ci/run leaves out"
	@echo "make test-all       Run every deterministic test"
	@echo "make soak           Run a random search or a measurement with SOAK=\"SUITE SECONDS\", or list the suites"
	@echo "make lint           Run only the static checks: ruff, mypy and lint-imports"
	@echo "make packages       Install the missing Debian packages of packages.txt (needs root)"
	@echo "make lock           Regenerate requirements.lock and distribution/wheels.lock from pyproject.toml"
	@echo "make clean          Remove all generated files, including .venv"

$(INSTALLED): requirements.lock pyproject.toml
	@scripts/create-venv $(PYTHON)
	@touch $@

demo: $(INSTALLED)
	@$(BIN)/tiercast demo

dist: $(INSTALLED)
	@$(BIN)/python -m distribution --pythons "$(PYTHONS)" --architectures "$(ARCHITECTURES)" --version "$(VERSION)" \
	  --interpreter "$(INTERPRETER)"

docs: $(INSTALLED)
	@$(BIN)/python -m distribution.manual build/docs
	@echo "built build/docs; to read it with search, run: python3 -m http.server --bind 127.0.0.1 --directory build/docs"

test: $(INSTALLED)
	@echo "make test-all runs the other tests too"
	@scripts/test quick

test-slow test-system test-extended: $(INSTALLED)
	@scripts/test $(@:test-%=%)

test-all: $(INSTALLED)
	@scripts/test quick slow system extended

# An interrupted run resumes where it stopped. The results are appended to build/soak/results.md.
soak: $(INSTALLED)
	@$(BIN)/python -m tests.soak $(SOAK)

lint: $(INSTALLED)
	@scripts/lint

packages:
	@scripts/install-packages

lock:
	@scripts/lock-requirements $(PYTHON)
	@$(MAKE) --silent $(INSTALLED) && $(BIN)/python -m distribution.wheels

clean:
	rm -rf .venv build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find coordinator nodeagent tiercast tiercast_cli tiercast_core bench distribution tests -name __pycache__ -prune -exec rm -rf {} +
