# The suites beyond the everyday ones. The Makefile includes this file, and docs/contributing/testing.md describes them.
# A selection of tests gets no target: run it with `make test-all TESTS=PATH`, and name it in suites.toml.

# --- what the tests of some folders need besides

PREPARED = cloud kubernetes migration platforms projects release routes unattended vm volumes windows
PREPARE_cloud = deploy/install-prerequisites.sh binutils mmdebstrap qemu-system-x86 openssh-client
PREPARE_kubernetes = $(PY) tests/lib/kubernetes/manifest_tools.py
PREPARE_migration = $(if $(PYSWARM_TEST_DOCKER),deploy/install-prerequisites.sh mmdebstrap patchelf &&) \
  PYTHONPATH=tests $(PY) -c "from lib.docker_migration.migration_lab import docker_programs; docker_programs()"
PREPARE_platforms = deploy/install-prerequisites.sh mmdebstrap slirp4netns
PREPARE_projects = deploy/install-prerequisites.sh --projects && PYTHONPATH=tests $(PY) -c "from peers.docker_api import clients; clients.install()" \
  && deploy/install-prerequisites.sh mmdebstrap \
  && PYTHONPATH=tests $(PY) -c "from lib.monitoring.log_collector import collector_files; collector_files()" \
  && PYTHONPATH=tests $(PY) -c "from lib.applications import clustered_programs, vault; clustered_programs.install(); vault.install()"
PREPARE_release = deploy/install-prerequisites.sh apt-utils gnupg gpgv mmdebstrap slirp4netns
PREPARE_routes = deploy/install-prerequisites.sh libnginx-mod-stream && $(PY) tests/lib/kubernetes/manifest_tools.py
PREPARE_unattended = deploy/install-prerequisites.sh wireguard-go
PREPARE_vm = deploy/install-prerequisites.sh $(VM_PACKAGES)
PREPARE_volumes = $(PY) tests/lib/volumes/backup_stores.py
PREPARE_windows = deploy/install-prerequisites.sh binutils wine wine64
# Another release's HAProxy is downloaded before pytest starts, which hides mmdebstrap.
PREPARE_haproxy = deploy/install-prerequisites.sh mmdebstrap \
  && PYTHONPATH=tests $(PY) -c "from lib.routes.haproxy import haproxy_command; haproxy_command()"

prepare-%: test-prerequisites FORCE
	@$(PREPARE_$*)

test-all: $(foreach folder,$(PREPARED),$(if $(filter tests/$(folder)% tests/e2e/$(folder)%,$(TESTS)),prepare-$(folder)))
test-all: $(if $(PYSWARM_TEST_HAPROXY),prepare-haproxy)
test-exhaustive release-check: $(addprefix prepare-,kubernetes migration projects routes unattended volumes)

# --- the tiers that CI leaves out

.PHONY: test-thorough test-exhaustive test-cgroup2
test-thorough: long-prerequisites
	@$(PYTEST) -q $(PARALLEL) $(TESTS) -m thorough

# OPTIONS='--sample-minutes 20 --sample-seed 1' runs a part.
test-exhaustive: long-prerequisites
	@$(PYTEST) -q $(TESTS) -m exhaustive $(OPTIONS)

# A machine with cgroup v1 boots user-mode Linux, which it builds once. One pytest for all files would be too large there.
CGROUP2_MARKERS ?= kernel and (quick or long) and not e2e
CGROUP2_PACKAGES = bc bison flex mmdebstrap
test-cgroup2: long-prerequisites
	@deploy/install-prerequisites.sh $(CGROUP2_PACKAGES)
	@$(PY) -m pytest --collect-only -qq $(TESTS) -m "$(CGROUP2_MARKERS)" > build/cgroup2-tests || { cat build/cgroup2-tests; exit 1; }
	@sed -i -n 's/: [0-9]*$$//p' build/cgroup2-tests
	@$(PY) tests/run_on_cgroup2.py xargs --arg-file build/cgroup2-tests --max-args 20 $(PYTEST) -q -m "$(CGROUP2_MARKERS)" $(OPTIONS)

# What `make package` builds, installed in throw-away Debians, by pip, and under systemd in a virtual machine. PYTHONS
# may name interpreters for pip.
.PHONY: test-package
test-package: test-prerequisites package
	@deploy/install-prerequisites.sh mmdebstrap slirp4netns
	@PYSWARM_PACKAGES=$(CURDIR)/dist PYTHONS="$(PYTHONS)" $(PYTEST) -q tests/package tests/vm/test_package.py $(OPTIONS)

# HEAD on newly installed Debian 12, 13 and testing, then under QEMU with AppArmor and on arm64.
.PHONY: test-platforms
test-platforms: long-prerequisites package
	@deploy/install-prerequisites.sh slirp4netns $(VM_PACKAGES)
	@PYSWARM_PACKAGES=$(CURDIR)/dist $(PYTEST) -v tests/platforms tests/package/test_distribution_upgrade.py \
	  tests/vm/test_debian_13.py tests/vm/test_isolation.py tests/vm/test_arm_worker.py $(OPTIONS)

# --- simulators, faults and mutants

# The consensus code on a virtual clock, network and disk: SEEDS runs, starting at SEED.
SEEDS ?= 2000
SEED ?= 0
.PHONY: sim
sim: dev
	@$(PY) tests/sim/run.py --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Each rule of the consensus code is disabled in turn, and a test must fail.
.PHONY: sim-mutations
sim-mutations: dev
	@$(PY) tests/sim/mutations.py $(OPTIONS)

# Each condition in the code that deletes data or decides on access is changed in turn, and a test must fail.
# Its sandbox is read-only, so pytest cannot record its progress there; the run keeps its own.
.PHONY: mutations
mutations: long-prerequisites
	@env --unset=PYSWARM_TEST_PROGRESS $(PY) tests/mutation/run.py $(OPTIONS)

# Whole clusters on a virtual clock: deaths, blips, leader changes, updates. OPTIONS=--help lists other scenarios.
.PHONY: sim-cluster
sim-cluster: dev
	@$(PY) tests/sim/run_cluster.py --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Inject faults into real managers and check their clients' histories. `make test-long` includes a short run.
# With OPTIONS=--gray, nodes are half-broken instead, and each must be repaired or reported within 30 s.
ROUNDS ?= 1000
.PHONY: nemesis
nemesis: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/e2e/nemesis.py --rounds $(ROUNDS) --managers $(MANAGERS) $(if $(filter-out 0,$(SEED)),--seed $(SEED)) $(OPTIONS)

# Seeded sequences of commands and faults around a site with PostgreSQL: 1,000 steps.
.PHONY: test-lifecycle
test-lifecycle: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/e2e/lifecycle.py $(OPTIONS)

# A year of a cluster's life on five hosts, after which nothing may have grown. OPTIONS=--short has one host.
.PHONY: test-soak
test-soak: test-prerequisites
	@$(PY) tests/e2e/soak.py $(OPTIONS)

# --- comparisons with other programs

# The test suites of crun, runc and podman, run on our runtime, and Docker commands compared with runc.
SUITES ?= crun runc podman docker
.PHONY: test-peers
test-peers: test-prerequisites
	@set -e; for suite in $(SUITES); do $(PY) tests/run_with_cleanup.py $(PY) tests/peers/$${suite}_suite.py $(OPTIONS); done

# Docker's real clients against our engine, compared with dockerd's recorded answers. OPTIONS=--short is CI's part.
.PHONY: test-clients
test-clients: test-prerequisites
	@command -v npm > /dev/null || deploy/install-prerequisites.sh npm
	@$(PY) tests/run_with_cleanup.py $(PY) tests/peers/docker_api/run.py $(OPTIONS)

# The plans of `up` for the public projects of tests/peers/compose_projects.tsv, against Compose. Needs micromamba.
.PHONY: test-compose-projects
test-compose-projects: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/peers/compose_projects.py $(PROJECTS) $(OPTIONS)

# --- reports

# Measured code is slower, so a test that fails does not keep the report from being written.
# coverage.py itself imports what test_idle_memory.py forbids.
COVERAGE_MARKERS ?= quick or long
.PHONY: coverage
coverage: long-prerequisites
	@rm -rf build/coverage && mkdir -p -m 1777 build/coverage
	@$(PY) tests/run_with_cleanup.py $(PY) -m coverage run -m pytest -p lib.harness.coverage_plugin -q $(PARALLEL) $(TESTS) \
	  --deselect tests/architecture/test_idle_memory.py -m "$(COVERAGE_MARKERS)"; \
	  status=$$?; $(PY) tests/coverage_report.py $(OPTIONS) && exit $$status

# The README's picture of the dashboard, from a lab: about two minutes, most of it waiting for usage history.
.PHONY: screenshot
screenshot: long-prerequisites
	@deploy/install-prerequisites.sh fonts-inter
	@$(PY) tests/run_with_cleanup.py $(PY) tests/screenshot.py
