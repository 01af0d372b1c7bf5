# The suites for one subject each. The Makefile includes this file, and docs/contributing/testing.md describes them.

# The procedures of docs/guides/managers.md after 120 days, on new disks and full ones; needs the git history.
.PHONY: walks
walks: test-prerequisites
	@$(PYTEST) -q tests/e2e/test_documented_procedures.py $(OPTIONS)

# A lab of the last release, built from the repository's history, is upgraded node by node under load.
.PHONY: test-upgrade
test-upgrade: test-prerequisites
	@$(PYTEST) -q tests/e2e/test_upgrade.py $(OPTIONS)

# The suites that are a directory of tests/e2e. All but identity, operations and unattended need micromamba.
DIRECTORY_SUITES = test-identity test-operations test-projects test-kubernetes test-volumes test-routes test-unattended test-windows \
  test-migration
PREPARE_kubernetes = $(PY) tests/lib/kubernetes/manifest_tools.py
PREPARE_migration = PYTHONPATH=tests $(PY) -c "from lib.docker_migration.migration_lab import docker_programs; docker_programs()"
PREPARE_projects = deploy/install-prerequisites.sh --projects && PYTHONPATH=tests $(PY) -c "from peers.docker_api import clients; clients.install()" \
  && deploy/install-prerequisites.sh mmdebstrap \
  && PYTHONPATH=tests $(PY) -c "from lib.monitoring.log_collector import collector_files; collector_files()" \
  && PYTHONPATH=tests $(PY) -c "from lib.applications import clustered_programs, vault; clustered_programs.install(); vault.install()"
PREPARE_routes = deploy/install-prerequisites.sh libnginx-mod-stream && $(PY) tests/lib/kubernetes/manifest_tools.py
PREPARE_unattended = deploy/install-prerequisites.sh wireguard-go
PREPARE_volumes = $(PY) tests/lib/volumes/backup_stores.py
PREPARE_windows = deploy/install-prerequisites.sh binutils wine wine64
.PHONY: $(DIRECTORY_SUITES) test-exhaustive
test-operations test-kubernetes: long-prerequisites
test-routes: test-haproxy
$(DIRECTORY_SUITES): test-%: prepare-%
	@$(PYTEST) -q tests/e2e/$* $(OPTIONS)

prepare-%: test-prerequisites FORCE
	@$(PREPARE_$*)

# OPTIONS='--sample-minutes 20 --sample-seed 1' runs a part.
test-exhaustive release-check: $(addprefix prepare-,kubernetes migration projects routes unattended volumes)
test-exhaustive: long-prerequisites
	@$(PYTEST) -q $(TESTS) -m exhaustive $(OPTIONS)

# The migration suite with Debian 13's Docker and Compose.
.PHONY: test-migration-trixie
test-migration-trixie:
	@deploy/install-prerequisites.sh mmdebstrap
	@PYSWARM_TEST_DOCKER=trixie $(MAKE) test-migration

# All tests of the proxy and of ACME that need no lab, also those that CI leaves out; then the proxy's with Debian 13's
# HAProxy. That is downloaded before pytest starts, which hides mmdebstrap.
.PHONY: test-haproxy
test-haproxy: test-prerequisites
	@$(PYTEST) -q tests/manager/features/routes/haproxy tests/manager/features/routes/certificates
	@deploy/install-prerequisites.sh mmdebstrap
	@PYSWARM_TEST_HAPROXY=trixie PYTHONPATH=tests $(PY) -c "from lib.routes.haproxy import haproxy_command; haproxy_command()"
	@PYSWARM_TEST_HAPROXY=trixie $(PYTEST) -q tests/manager/features/routes/haproxy

# The README's picture of the dashboard, from a lab: about two minutes, most of it waiting for usage history.
.PHONY: screenshot
screenshot: long-prerequisites
	@deploy/install-prerequisites.sh fonts-inter
	@$(PY) tests/run_with_cleanup.py $(PY) tests/screenshot.py

# Inject faults into real managers and check their clients' histories. `make test-long` includes a short run.
ROUNDS ?= 1000
.PHONY: nemesis
nemesis: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/e2e/nemesis.py --rounds $(ROUNDS) --managers $(MANAGERS) $(if $(filter-out 0,$(SEED)),--seed $(SEED)) $(OPTIONS)

# Half-broken nodes on a lab: each must be repaired or reported within 30 s. The short form has one fault of each kind
# but clocks, which tests/e2e/test_clones_and_clocks.py covers.
.PHONY: nemesis-gray nemesis-gray-short
nemesis-gray: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/run_with_cleanup.py $(PY) tests/e2e/nemesis.py --gray --rounds 17 $(OPTIONS)

nemesis-gray-short:
	@$(MAKE) nemesis-gray OPTIONS='--rounds 6 --kinds stop-runtime,disk-full,sysctl-forwarding,link-bridge,route-overlay,clone'

# PostgreSQL on real DRBD in two virtual machines, through FAULTS kills, partitions and power cuts that SEED chooses.
FAULTS ?= 50
.PHONY: test-sync-faults
test-sync-faults: test-prerequisites
	@deploy/install-prerequisites.sh mmdebstrap qemu-system-x86
	@FAULTS=$(FAULTS) SEED=$(SEED) $(PYTEST) -q -s tests/vm/test_sync_faults.py $(OPTIONS)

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

# Whole clusters on a virtual clock: deaths, blips, leader changes, updates.
.PHONY: sim-cluster
sim-cluster: dev
	@$(PY) tests/sim/run_cluster.py --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# The prediction of `pyswarm why --without`, compared with the loss of those nodes in simulated clusters.
.PHONY: sim-node-loss
sim-node-loss: dev
	@$(PY) tests/sim/run_cluster.py --node-loss --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Replicas on full nodes must keep their data, their room and a version that works.
.PHONY: sim-replicas
sim-replicas: dev
	@$(PY) tests/sim/run_cluster.py --replicas --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# The second scenario of sim-replicas alone: nothing is lost or done twice under default settings.
.PHONY: sim-defaults
sim-defaults: dev
	@$(PY) tests/sim/run_cluster.py --defaults --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# The first scenario of sim-replicas must lead to the same decisions with every history limit.
.PHONY: sim-history
sim-history: dev
	@$(PY) tests/sim/run_cluster.py --history --seeds $(SEEDS) --first $(SEED) $(OPTIONS)

# Kill the runtime daemon at each step of a container's lifecycle, and its spawner at random. CI runs a few rounds.
.PHONY: kills
kills: test-prerequisites
	@KILL_ROUNDS=$(ROUNDS) $(if $(filter-out 0,$(SEED)),KILL_SEED=$(SEED)) $(PYTEST) -q -s --timeout 0 tests/agent_runtime/container/test_killed_anywhere.py

# The same at each step of a build, a commit and a prune of the build cache.
.PHONY: kills-build
kills-build: test-prerequisites
	@KILL_PLACES=0 $(PYTEST) -q -s -m "not quick" --timeout 0 tests/agent_runtime/builder/test_killed_builds.py

# Damaged layer archives and any config.json, many more than `make test` tries.
EXAMPLES ?= 20000
.PHONY: fuzz
fuzz: test-prerequisites
	@FUZZ_EXAMPLES=$(EXAMPLES) $(PYTEST) -q --timeout 0 tests/agent_runtime/image/layers/test_extract_fuzz.py \
	  tests/agent_runtime/bundle/test_config_validation.py

# `pyswarm deploy` on mocks of AWS and Azure, whose machines are virtual ones here: docs/contributing/testing.md.
.PHONY: cloud-test
cloud-test: long-prerequisites
	@deploy/install-prerequisites.sh binutils mmdebstrap qemu-system-x86 openssh-client
	@$(PYTEST) -q -s tests/cloud $(OPTIONS)

# What `make package` builds, installed in throw-away Debians, by pip, and under systemd in a virtual machine. PYTHONS
# may name interpreters for pip. The short form, for CI: this architecture's .deb on a copy of this machine in memory.
.PHONY: test-package test-package-short
test-package: test-prerequisites package
	@deploy/install-prerequisites.sh mmdebstrap slirp4netns
	@PYSWARM_PACKAGES=$(CURDIR)/dist PYTHONS="$(PYTHONS)" $(PYTEST) -q tests/package tests/vm/test_package.py $(OPTIONS)

test-package-short: test-prerequisites xterm
	@$(PYTEST) -q tests/package -k "checksums or copy-deb or data_files or (binaries and amd64)"

# HEAD on newly installed Debian 12, 13 and testing, then under QEMU with AppArmor and on arm64. The short form, for the
# release check: the README and a project of one's own on a developer's Debian 13.
.PHONY: test-platforms test-platforms-short
test-platforms: long-prerequisites package
	@deploy/install-prerequisites.sh slirp4netns $(VM_PACKAGES)
	@PYSWARM_PACKAGES=$(CURDIR)/dist $(PYTEST) -v tests/platforms tests/package/test_distribution_upgrade.py \
	  tests/vm/test_debian_13.py tests/vm/test_isolation.py tests/vm/test_arm_worker.py $(OPTIONS)

test-platforms-short: long-prerequisites
	@deploy/install-prerequisites.sh mmdebstrap slirp4netns
	@$(PYTEST) -q -x tests/platforms/test_laptop.py -k "not whole_quick_suite"

# The test suites of crun, runc and podman, run on our runtime, and Docker commands compared with runc.
SUITES ?= crun runc podman docker
.PHONY: test-peers
test-peers: test-prerequisites
	@set -e; for suite in $(SUITES); do $(PY) tests/run_with_cleanup.py $(PY) tests/peers/$${suite}_suite.py $(OPTIONS); done

# Builds compared with dockerd's, images to and from docker, podman and skopeo, SIGKILL at each step. `make test-long`
# runs a sample. DOCKERFILES=FOLDER also compares our parser with BuildKit's on those files.
.PHONY: test-images
test-images: test-prerequisites
	@ALL_IMAGES=1 $(PYTEST) -q tests/peers/images tests/agent_runtime/image/test_killed_image_store.py \
	  tests/agent_runtime/builder/test_killed_builds.py $(OPTIONS)
	@$(if $(DOCKERFILES),$(PY) tests/run_with_cleanup.py $(PY) tests/peers/images/dockerfiles.py $(DOCKERFILES))

# Docker's real clients against our engine, compared with dockerd's recorded answers. OPTIONS=--short is CI's part.
.PHONY: test-clients
test-clients: test-prerequisites
	@command -v npm > /dev/null || deploy/install-prerequisites.sh npm
	@$(PY) tests/run_with_cleanup.py $(PY) tests/peers/docker_api/run.py $(OPTIONS)

# The plans of `up` for the public projects of tests/peers/compose_projects.tsv, against Compose. Needs micromamba.
.PHONY: test-compose-projects
test-compose-projects: test-prerequisites
	@$(PY) tests/run_with_cleanup.py $(PY) tests/peers/compose_projects.py $(PROJECTS) $(OPTIONS)

# Two releases of HEAD from a local server, on newly installed Debian 12 and 13: the install script, tampered downloads,
# `apt upgrade` under a running container, and purge.
.PHONY: test-release
test-release: test-prerequisites
	@deploy/install-prerequisites.sh apt-utils gnupg gpgv mmdebstrap slirp4netns
	@$(PYTEST) -q tests/release $(OPTIONS)
