PYTHON ?= python3
# demo, serve, test, rule and coverage take DATABASE=postgresql, and then start a temporary server.
DATABASE = sqlite
# test and coverage take AREA=all, AREA=rest or a folder of tests such as AREA=celery,
# TIER=processes, and options for pytest in ARGS.
AREA = core
TIER = quick
BIN := .venv/bin
DEMO := .venv/.demo
INSTALLED := .venv/.installed
ANALYSIS := .venv/.analysis
# pip fails with PYTHON_LAZY_IMPORTS=all.
EAGER := PYTHON_LAZY_IMPORTS=normal
# --no-compile halves the time: most installed modules are never imported.
INSTALL := $(EAGER) $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --editable .
PYTEST := $(BIN)/python -m pytest
SELECTION = -q -n 2 --dist loadgroup $(addprefix --tier=,$(TIER)) --area=$(AREA) $(ARGS)
COVERAGE := $(BIN)/python -m coverage
MYPY_ON := $(BIN)/mypy --config-file= --strict --follow-imports=silent --cache-dir=/dev/null --platform=
NOX := $(BIN)/python -m nox
VERSION := $(shell cat .python-version)
# Ends make with one sentence, unless the interpreter is new enough.
REQUIRE = $(1) -c 'import sys; sys.exit(sys.version_info < tuple(map(int, "$(VERSION)".split("."))))' \
	2>/dev/null || { echo "django-mqlite needs Python $(VERSION) or newer, which $(1) is not: $(2)."; exit 1; }

# The tests start thousands of processes, and each would compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help demo test rule test-all nox serve lint docs schema links mutants coverage model fuzz crash soak screenshots clean

help: ## Show this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1	\2/p' Makefile | expand -t 20

demo: $(DEMO) ## Run the shop, kill a worker, and audit every order
	@$(BIN)/python -m example_project.demo --database $(DATABASE)

test: $(INSTALLED) ## Test the core and a sample of the rest; or AREA=celery, or AREA=all
	@$(if $(filter postgresql,$(DATABASE)),MQLITE_TEST_ENGINE=postgresql) \
	$(PYTEST) $(SELECTION)
	@$(if $(filter core,$(AREA)),echo "That was the core and a sample of the rest. Try AREA=celery or AREA=all.")

rule: $(INSTALLED) ## Run the tests of a rule of docs/development/conformance.md, for example RULE=4.2
	@$(if $(filter postgresql,$(DATABASE)),MQLITE_TEST_ENGINE=postgresql) \
	$(PYTEST) -v --tier quick --tier processes --rule '$(RULE)'

test-all: $(INSTALLED) ## Run the checks before a release; needs PostgreSQL, git, micromamba and Wine
	@$(NOX) --tags all

nox: $(INSTALLED) ## Run nox with ARGS, for example ARGS=--list
	@$(NOX) $(ARGS)

serve: $(DEMO) ## Start the shop and a worker, and print their URLs
	@$(BIN)/python -m example_project.serve --database $(DATABASE) $${PORT:+--port $$PORT}

lint: $(INSTALLED) ## Check style, types and layers
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(MYPY_ON)darwin django_mqlite/utils/platforms/macos.py django_mqlite/utils/platforms/posix.py
	$(MYPY_ON)win32 django_mqlite/utils/platforms/windows.py
	$(BIN)/lint-imports --no-cache
	$(PYTEST) -q tests/guards/test_layers.py -k annotations

docs: $(INSTALLED) ## Build the manual as a website; warnings and broken internal links are errors
	$(BIN)/python -m sphinx -W --keep-going -q -d build/doctrees -b html docs build/html
	@echo "Open build/html/index.html"

schema: $(INSTALLED) ## Rewrite the SQL in schema/ from the migrations; needs PostgreSQL
	$(BIN)/python -m tests.migrations.write_golden_schema
	MQLITE_TEST_ENGINE=postgresql $(BIN)/python -m tests.migrations.write_golden_schema

links: $(INSTALLED) ## Check the external links of the documentation over the network
	$(BIN)/python -m sphinx -q -d build/doctrees -b linkcheck docs build/links

mutants: $(ANALYSIS) ## Plant faults in the core, and check that the quick tests catch them
	@$(BIN)/python -m tests.mutants $(if $(SEED),--seed $(SEED)) $(ARGS)

coverage: $(ANALYSIS) ## Report the branches that no test takes, in any process; options as for test
	@$(COVERAGE) erase
	@$(if $(filter postgresql,$(DATABASE)),MQLITE_TEST_ENGINE=postgresql) \
	$(COVERAGE) run -m pytest $(SELECTION); status=$$?; \
	$(COVERAGE) combine --quiet && $(COVERAGE) report && \
	$(COVERAGE) html --directory build/coverage/html && exit $$status

model: $(INSTALLED) ## Run the model test with many more examples
	@seed=$${SEED:-$$(date +%s)}; echo "Seed $$seed: repeat this run with make model SEED=$$seed"; \
	$(PYTEST) -n 2 --dist worksteal tests/model --hypothesis-profile thorough --hypothesis-seed $$seed \
		-o faulthandler_timeout=0

fuzz: $(INSTALLED) ## Send REQUESTS=100000 generated requests to the HTTP broker
	@MQLITE_TEST_FUZZ_REQUESTS=$${REQUESTS:-100000} $(PYTEST) tests/http/test_generated_requests.py \
		--capture=no -o faulthandler_timeout=0

crash: $(INSTALLED) ## Run the tests that kill real processes, with 200 kills each, and other long tests
	@MQLITE_TEST_CRASH_ROUNDS=$${ROUNDS:-200} MQLITE_TEST_IDLE_LOOKS=240 MQLITE_TEST_MANY=10000 \
	MQLITE_TEST_SCHEDULE_DAYS=7 \
	$(PYTEST) -n 2 --dist loadgroup tests/crash tests/http/test_faults.py tests/concurrency/test_limits.py tests/concurrency/test_schedules.py \
		tests/integration/worker/upkeep/test_registry.py tests/integration/worker/running/test_event_loop.py \
		-o faulthandler_timeout=0

soak: $(INSTALLED) ## Run a producer and a worker for MINUTES=30, and measure their growth
	@$(BIN)/python -m benchmarks.workers.soak --minutes $${MINUTES:-30}

screenshots: $(INSTALLED) ## Rewrite the screenshots of docs/admin.md; needs chromium
	@MQLITE_SCREENSHOTS=docs/screenshots $(PYTEST) tests/browser/test_busy_shop.py

clean: ## Remove the virtual environments and every cache
	rm -rf .venv .nox .hypothesis .mypy_cache .pytest_cache .ruff_cache .import_linter_cache build dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(BIN)/python:
	@$(call REQUIRE,$(PYTHON),name another interpreter with PYTHON=python$(VERSION))
	@$(EAGER) $(PYTHON) -m venv .venv || { rm -rf .venv; exit 1; }

$(DEMO): pyproject.toml | $(BIN)/python
	@$(call REQUIRE,$(BIN)/python,run make clean first)
	@echo "Installing the shop into .venv ..."
	@$(INSTALL) --group demo
	@touch $@

$(INSTALLED): pyproject.toml | $(BIN)/python
	@$(call REQUIRE,$(BIN)/python,run make clean first)
	@echo "Installing the development tools into .venv ..."
	@$(INSTALL) --group dev
	@touch $@ $(DEMO)

$(ANALYSIS): $(INSTALLED)
	@echo "Installing Cosmic Ray and Coverage.py into .venv ..."
	@$(INSTALL) --group analysis
	@touch $@
