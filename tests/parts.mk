# The parts of `make test-all`. Each can be run singly: `make test-all PARTS="release stories"`.
# tests/architecture/test_parts.py fails if a test is in none of them.

# These also run in .ci/run.

part-static: ## Lint and types
	@$(MAKE) lint lint-workflows type

part-quick: ## The tests of `make test`
	@$(MAKE) test

part-servers: ## Unit tests with a real etcd, database, directory or program
	@$(MAKE) test ARGS="$(PARALLEL) $(WITH_SERVERS)"

part-slow: ## The tests marked slow in the folders of the two parts above
	@$(MAKE) test-slow ARGS="-m 'slow and not extended' $(QUICK)"

OTHERS := -m 'not (alone or extended)' $(addprefix --ignore ,$(QUICK))

part-end-to-end: ## Real managers, agents and counterparts
	@$(MAKE) test-slow ARGS="$(PARALLEL_SLOW) $(OTHERS) tests/e2e"

part-hostile: ## Attacks, noise for the decoders, a short fault run on three managers, and a small scale run
	@$(MAKE) test-slow ARGS="$(OTHERS) tests/adversarial tests/faults tests/fuzz tests/scale tests/stories"

part-alone: ## Tests that need the machine for themselves
	@$(MAKE) test-slow ARGS="-m alone tests/adversarial/test_floods.py"

part-containers: ## The lab, a user's compose file, the small cluster and `compose adopt`, in Docker 20.10
	@$(MAKE) test-containers ARGS="-m 'not (extended or new_docker)'"

# These files share their clusters, which use the processor until pytest ends. So the others are a part of their own.
SHARING := $(patsubst %,tests/release/test_%.py,agents backups commands data_directories)

part-release: ## Stores and backups of every release; commands and agents of the newest
	@$(MAKE) test-release ARGS="-m 'not extended'" RELEASE_TESTS="$(SHARING)"

part-upgrade: ## The API of every release; rolling upgrades, units and programs of the newest
	@$(MAKE) test-release ARGS="-m 'not extended' $(addprefix --ignore ,$(SHARING))"

part-stories: ## Four stories with a fixed seed
	@$(MAKE) stories SEED=1 ARGS="--stories 4 --patience 90 --shrink 8"

part-simulate: ## Ten stories with faults on the simulated cluster, with a fixed seed
	@$(MAKE) simulate SEED=1 ARGS="--stories 10 --shrink 8"

# One decoder of each package is fuzzed: that fails if the fuzzer instruments none of their code.
part-package: ## The wheel, the fuzzer's view of the code, and a client generated from the OpenAPI file
	@$(MAKE) test-wheel ARGS=tests/unit/seal
	@$(MAKE) fuzz SECONDS_EACH=1 ARGS="dotenv local-answer"
	@$(MAKE) test-client

ON_NEWEST_PYTHON := tests/e2e/test_chain.py tests/unit/cli/test_main*.py tests/unit/agent/cli/test_main.py
ON_NEWEST_PYTHON += tests/architecture/test_private_names.py tests/unit/api/test_listener_bounded_requests.py
ON_NEWEST_PYTHON += tests/unit/cli/test_help_pages.py tests/unit/lab/test_tasks_decoding.py
ON_NEWEST_PYTHON += tests/unit/pki/test_ca_files.py tests/unit/protocol/test_ids.py

part-newest-python: ## In a minimal root with Python 3.15: the lab, the chain, the parsers, the installed package
	@SUITE=forky WITH_PYTHON=3.15 tools/keep_ownership.sh tools/test_fresh.sh \
		"make lab && make test ARGS='$(ON_NEWEST_PYTHON)' && tools/test_install.sh"

WITHOUT_ROOT := tests/e2e/test_chain.py tests/adversarial/test_canary.py tests/unit/features/doctor
WITHOUT_ROOT += tests/unit/agent/test_hardening.py tests/unit/agent/workload

# Without CI, as on a student's laptop: tests that need root are skipped, and so are the lab's steps.
part-no-root: ## In a minimal root, as an ordinary user: the lab and some quick tests
	@env -u CI SUITE=forky AS=user tools/keep_ownership.sh tools/test_fresh.sh \
		"make lab && make test ARGS='$(WITHOUT_ROOT)'"

part-installed: ## The README's installation under the units: etcd, a hook and a restart
	@$(MAKE) test-slow ARGS="-m 'not extended' tests/year"

# These do not run in .ci/run.

part-year: ## One installation through the events of a year (EVENTS="idle_days a_new_address" for some)
	@tools/keep_ownership.sh tools/setup_conda.sh other-python python=3.12
	@PYTEST_ADDOPTS="--reruns 0 -s" $(MAKE) test-slow ARGS="-m extended tests/year"

part-extended: ## Long variants of the slow tests, every scenario's page and every task
	@$(MAKE) test-slow ARGS="$(PARALLEL_SLOW) -m 'extended and not new_etcd' tests/e2e tests/faults"

part-extended-containers: ## Long variants in containers, with upgrades from the older releases
	@$(MAKE) test-containers ARGS="-m 'extended and not new_docker'"

part-extended-release: ## Commands, agents and rolling upgrades of the older releases
	@$(MAKE) test-release ARGS="-m 'extended and not new_etcd'"

part-new-docker: ## What needs Docker 26 or later
	@ENGINE_SUITE=forky $(MAKE) test-containers ARGS="-m new_docker"

part-rootless: ## The README's commands on a rootless Docker
	@ENGINE_SUITE=forky ROOTLESS=yes $(MAKE) test-containers ARGS="-m rootless"

part-new-etcd: ## What needs etcd 3.6 and 3.7; set STRONGROOM_TEST_ETCD_36 and _37 to their paths
	@$(MAKE) test-slow ARGS="-m new_etcd tests/e2e/test_etcd_upgrade.py"
	@$(MAKE) test-release ARGS="-m new_etcd"

part-arm64: venv ## Under emulation of arm64: the installation from the lock, a secret to a file, and `exec`
	@tools/keep_ownership.sh tools/test_arm64.sh

part-features: ## Types and the main job without each feature, and without all of them
	@$(MAKE) test-features

part-inputs: ## More inputs for every property, decoder and route
	@$(MAKE) property
	@$(MAKE) fuzz SECONDS_EACH=1
	@$(MAKE) fuzz-api

part-random: ## Three minutes each of stories, of the simulation and of faults, with fresh seeds
	@$(MAKE) stories simulate faults SEED=$$RANDOM

part-mutants: ## A hundred mutants of the code that guards a secret, with a fresh seed
	@$(MAKE) mutants SEED=$$RANDOM

# The root has no servers, so tests are skipped there.
part-readme: ## `make lab` and `make test` in a minimal root
	@env -u CI $(MAKE) test-fresh

part-readme-no-root: ## The same as an ordinary user, and as root of a container that may not mount
	@env -u CI AS=user $(MAKE) test-fresh
	@env -u CI AS=container $(MAKE) test-fresh
