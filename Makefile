# Everything a person or CI runs. `make help` lists it; ARGS="..." is handed to the program behind a target.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
# Unless one is named, tools/setup_venv.sh chooses it.
PYTHON ?=
PY := .venv/bin/python
PYTEST := tools/keep_ownership.sh $(PY) -m pytest
ARGS ?=
# Without bytecode each of the thousands of commands that the tests start compiles its modules anew.
unexport PYTHONDONTWRITEBYTECODE
# A file of tests stays on one worker: its tests may share a cluster. The long ones come first.
PARALLEL ?= -n 4 --dist loadfile --no-loadscope-reorder
PARALLEL_SLOW ?= -n 2 --dist loadfile --no-loadscope-reorder

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  %-24s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: venv
venv: ## Make or refresh .venv from the hash-pinned lock
	@tools/keep_ownership.sh tools/setup_venv.sh all "$(PYTHON)"

.PHONY: tools
tools: ## Unpack this distribution's etcd and libfaketime into .tools; nothing is installed on the host
	@tools/keep_ownership.sh tools/unpack_tools.sh

.PHONY: test-tools
test-tools: venv ## Get all that the slow tests need besides: other etcds, compose, cosign, conda's Python, clients
	@tools/keep_ownership.sh tools/unpack_tools.sh --other-etcd --compose
	@tools/keep_ownership.sh tools/setup_cosign.sh
	@tools/keep_ownership.sh tools/setup_conda.sh conda-python \
		"python=$$($(PY) -c 'import sysconfig; print(sysconfig.get_python_version())')"
	@tools/keep_ownership.sh tools/setup_peers.sh clients

.PHONY: lab
lab: ## Run `strongroom lab` (ARGS=--list names its scenarios, ARGS=--help the rest)
	@tools/keep_ownership.sh tools/setup_venv.sh lab "$(PYTHON)"
	@tools/keep_ownership.sh tools/unpack_tools.sh --etcd-only
	@STRONGROOM_LAB_STARTED_BY=make tools/keep_ownership.sh .venv/bin/strongroom lab $(ARGS)

# Of the tests that start a cluster, only two are here: the main job, and the search for a value that leaked.
QUICK := tests/adversarial/test_canary.py tests/e2e/test_chain.py \
	tests/architecture tests/property tests/simulation tests/unit tests/vectors
# An ordinary edit can break these: they name lines to plant bugs in, and every decoder.
QUICK += tests/faults/test_mutants.py tests/fuzz/test_reach.py tests/stories/test_planted.py
# These unit tests start etcd, databases, directories or other programs. They are the part `servers`.
WITH_SERVERS := $(addprefix tests/unit/,manager engine hook agent/programs agent/features/service_logs \
	features/hook_programs features/sign_on)

.PHONY: test
test: venv tools ## Run the quick tests; with ARGS="PATH ...", those below PATH that are not marked slow
	@$(PYTEST) $(if $(ARGS),,$(PARALLEL) $(QUICK) $(WITH_SERVERS:%=--ignore %)) -m "not slow and not release" $(ARGS)

.PHONY: test-all
test-all: ## Run every test, in the parts listed below (PARTS="release stories" for some; needs root)
	@tools/test_all.sh $(PARTS)

include $(dir $(lastword $(MAKEFILE_LIST)))tests/parts.mk

.PHONY: test-slow
test-slow: test-tools ## Run the tests marked slow
	@$(PYTEST) $(if $(ARGS),-m slow $(ARGS),$(PARALLEL_SLOW) -m "slow and not alone")
	@$(if $(ARGS),,$(PYTEST) -m "slow and alone")

RELEASE_TESTS ?= tests/release

.PHONY: test-release
test-release: test-tools ## Run every earlier release beside this checkout: its commands, agents and data keep working
	@tools/keep_ownership.sh tools/setup_release.sh $(PY)
	@$(PYTEST) $(RELEASE_TESTS) $(ARGS)

.PHONY: test-features
test-features: venv ## Delete each feature in a copy; run mypy and the main job there (ARGS="all NAME ..."; needs root)
	@$(PY) -m mypy
	@tools/keep_ownership.sh $(PY) -m tests.features $(ARGS)

EXAMPLES ?= 200

.PHONY: property
property: venv ## Run the property tests with more random inputs than `make test` (EXAMPLES=1000)
	@EXAMPLES=$(EXAMPLES) $(PYTEST) $(if $(ARGS),,$(PARALLEL_SLOW)) tests/property $(ARGS)

.PHONY: e2e
e2e: venv tools ## Run the end-to-end tests, slow ones included
	@$(PYTEST) tests/e2e $(ARGS)

.PHONY: adversarial
adversarial: venv tools ## Run the attacks, slow ones included
	@$(PYTEST) tests/adversarial $(ARGS)

MINUTES ?= 3
SEED ?= 0

.PHONY: faults
faults: venv tools ## Run a cluster under faults and judge it (MINUTES=60 SEED=7 ARGS="--managers 5 --only kill")
	@tools/keep_ownership.sh $(PY) -m tests.faults --minutes $(MINUTES) --seed $(SEED) $(ARGS)

.PHONY: faults-mutants
faults-mutants: venv tools ## Plant bugs and show that the fault runs find each (ARGS="NAME ...")
	@tools/keep_ownership.sh $(PY) -m tests.faults.mutants $(ARGS)

.PHONY: stories
stories: venv tools ## Type random operator actions on a real cluster and check each against a model (MINUTES=30 SEED=7)
	@tools/keep_ownership.sh $(PY) -m tests.stories --minutes $(MINUTES) --seed $(SEED) $(ARGS)

.PHONY: stories-planted
stories-planted: venv tools ## Plant bugs and show that random stories find each (ARGS="NAME ...")
	@tools/keep_ownership.sh $(PY) -m tests.stories.planted $(ARGS)

.PHONY: simulate
simulate: venv ## Play random stories with faults on a cluster in one process, in simulated time (MINUTES=20 SEED=7)
	@tools/keep_ownership.sh $(PY) -m tests.simulation --minutes $(MINUTES) --seed $(SEED) $(ARGS)

.PHONY: simulate-planted
simulate-planted: venv ## Plant bugs and show that the simulation finds each (ARGS="NAME ...")
	@tools/keep_ownership.sh $(PY) -m tests.simulation.planted $(ARGS)

.PHONY: mutants
mutants: venv tools ## Change 100 lines that guard a secret, one by one; their tests must notice (SEED=7; needs root)
	@tools/keep_ownership.sh $(PY) -m tests.mutants --seed $(SEED) $(ARGS)

AGENTS ?= 1000
SECRETS ?= 10000
SERVICES ?= 200

.PHONY: scale
scale: venv tools ## Run thousands of agents under churn and judge it (AGENTS=5000 SECRETS=100000 SERVICES=1000 MINUTES=30)
	@tools/keep_ownership.sh $(PY) -m tests.scale --agents $(AGENTS) --secrets $(SECRETS) \
		--services $(SERVICES) --minutes $(MINUTES) --seed $(SEED) $(ARGS)

SECONDS_EACH ?= 20

.PHONY: fuzz
fuzz: venv tools ## Fuzz every decoder, guided by branches taken (SECONDS_EACH=60 ARGS="csr old-leaf")
	@tools/keep_ownership.sh tools/setup_fuzz.sh
	@tools/keep_ownership.sh build/fuzz-venv/bin/python -m tests.fuzz --seconds $(SECONDS_EACH) $(ARGS)

.PHONY: fuzz-api
fuzz-api: venv tools ## Fuzz the API of a real manager from its own description (ARGS="--examples 50")
	@tools/keep_ownership.sh tools/setup_fuzz.sh
	@tools/keep_ownership.sh build/fuzz-venv/bin/python -m tests.fuzz.api $(ARGS)

.PHONY: test-client
test-client: venv tools ## Generate a client from the OpenAPI file, and use it at a real manager
	@tools/keep_ownership.sh tools/setup_fuzz.sh
	@tools/keep_ownership.sh build/fuzz-venv/bin/python -m tests.release.generated_client

.PHONY: coverage
coverage: venv tools ## Run the tests that are not marked slow and show which branches they miss
	@tools/keep_ownership.sh $(PY) -m coverage run -m pytest -m "not slow and not release" $(ARGS)
	@$(PY) -m coverage report

.PHONY: test-wheel
test-wheel: venv tools ## Build the wheel and run the unit tests against it, outside the checkout
	@tools/keep_ownership.sh tools/test_wheel.sh $(PY) $(ARGS)

.PHONY: test-fresh
test-fresh: ## Run the README's commands in a minimal Debian root (AS=user for an ordinary account; needs root)
	@tools/keep_ownership.sh tools/test_fresh.sh $(ARGS)

.PHONY: test-install
test-install: ## Install from a wheel and a git URL in a minimal Debian root; run `dev` and `lab` as root and as a user
	@tools/keep_ownership.sh tools/test_fresh.sh tools/test_install.sh

IN_ENGINE := tools/keep_ownership.sh tools/container_engine.sh $(PY) -m pytest tests/containers

.PHONY: test-containers
test-containers: venv tools ## Build the images and test the lab in containers, in an engine of its own (needs root)
	@tools/keep_ownership.sh tools/unpack_tools.sh --other-etcd --registry --compose
ifeq ($(ARGS)$(ENGINE_SUITE),)
	@$(IN_ENGINE) -m 'not new_docker'
	@ENGINE_SUITE=forky $(IN_ENGINE) -m new_docker
else
	@$(IN_ENGINE) $(ARGS)
endif

.PHONY: bench
bench: venv tools ## Measure; prints a table, writes build/bench/latest.json (ARGS="--full")
	@tools/keep_ownership.sh $(PY) -m tests.bench.run $(ARGS)

.PHONY: bench-compose
bench-compose: venv tools ## Measure containers that wait for their secrets, in an engine of its own (needs root)
	@tools/keep_ownership.sh tools/container_engine.sh $(PY) -m tests.bench.compose

.PHONY: bench-peers
bench-peers: venv tools ## Measure beside OpenBao and Docker Swarm, turn by turn (ARGS="--full")
	@tools/keep_ownership.sh tools/setup_peers.sh
	@tools/keep_ownership.sh $(PY) -m tests.bench.peers.run $(ARGS)

.PHONY: bench-release
bench-release: venv tools ## Measure beside release 0.4.0, turn by turn (ARGS="--full")
	@tools/keep_ownership.sh tools/setup_release.sh $(PY)
	@tools/keep_ownership.sh $(PY) -m tests.bench.release.run $(ARGS)

.PHONY: lint
lint: venv ## Check style, spelling, layers and the generated docs
	@$(PY) -m ruff check .
	@$(PY) -m ruff format --check .
	@.venv/bin/codespell
	@.venv/bin/lint-imports
	@$(PY) tools/generate_docs.py --check

.PHONY: lint-workflows
lint-workflows: ## Check the hosted CI's workflow with actionlint (needs actionlint or micromamba)
	@tools/keep_ownership.sh tools/lint_workflows.sh

.PHONY: type
type: venv ## Check types
	@$(PY) -m mypy
	@$(PY) -m mypy tools

.PHONY: format
format: venv ## Format the code
	@$(PY) -m ruff format .
	@$(PY) -m ruff check --fix .

.PHONY: docs
docs: venv ## Write the generated parts of the docs
	@$(PY) tools/generate_docs.py

.PHONY: docs-check
docs-check: venv ## Check that the docs match the code
	@$(PY) tools/generate_docs.py --check
	@$(PYTEST) tests/architecture $(ARGS)

.PHONY: screenshots
screenshots: venv tools ## Take the README's pictures of `strongroom ui` (needs chromium)
	@tools/keep_ownership.sh $(PY) -m tests.screenshots

.PHONY: tour-picture
tour-picture: venv tools ## Take the tour on a terminal, and save one screen as the README's picture (needs root)
	@tools/keep_ownership.sh $(PY) -m tests.tour_picture

.PHONY: wheel
wheel: venv ## Build the wheel and the source archive into dist/
	@tools/keep_ownership.sh $(PY) -m hatchling build --directory dist

.PHONY: lock
lock: ## Resolve the dependencies again and write both locks (needs uv)
	@tools/lock.sh $(ARGS)

.PHONY: clean
clean: ## Remove everything that make made
	@rm -rf --one-file-system .venv .tools .lab build dist .hypothesis .coverage*
	@rm -rf .pytest_cache .mypy_cache .ruff_cache .import_linter_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
