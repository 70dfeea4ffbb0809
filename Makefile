# All project tasks. They work in a fresh clone with Python 3.14 or newer and make. `make help` lists them.

TOPOLOGY ?=
MODE ?=
PORT_OFFSET ?=
GROUP ?= lock
NODE ?=
# Two dependencies have no wheels for a later Python yet (docs/start/installation.md#python-315). The loop starts each
# candidate, because pyenv also lists versions that are not activated.
PYTHON ?= $(shell for name in python$$(cat .python-version) python3.15; do \
	$$name -c "" 2> /dev/null && command -v $$name && exit; done; command -v python3)
MAMBA ?= micromamba

VENV := .venv
BIN := $(VENV)/bin
LOCKS := release/requirements
# Stamp files of the installations. They are rebuilt when the dependencies change.
RUN := $(VENV)/.installed-run
TEST := $(VENV)/.installed-test
DEV := $(VENV)/.installed-dev
BENCH := $(VENV)/.installed-bench

# Third-party packages are installed only as wheels with locked hashes, because a source build would download unlocked
# tools. The build tools for our own packages are locked, so that step needs no network. The lock files are complete,
# so pip need not resolve them again.
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
INSTALL_LOCKED := $(INSTALL) --no-deps --only-binary :all: --require-hashes --requirement
INSTALL_OURS := $(INSTALL) --no-index --no-deps --no-build-isolation --editable clients/python --editable .
NOT_INSTALLED = { echo "The installation failed. The lock files cover Python 3.14 and 3.15, and $(VENV) has" \
	"$$($(BIN)/python --version). To change that, run 'make clean', and repeat with PYTHON=/path/to/python."; exit 1; }

# The locked wheels for an image build without access to PyPI. pip selects them by the Python that runs it. Once they
# exist, they are updated when the lock file changes.
WHEELS := docker/wheels/pip.conf
DOWNLOAD := $(BIN)/python -m pip download --quiet --disable-pip-version-check --dest docker/wheels

# The lock files cover every platform and every supported Python. Versions that still fit are not upgraded.
COMPILE := $(BIN)/uv pip compile --quiet --no-config --universal --python-version 3.14 --fork-strategy fewest \
	--generate-hashes --only-binary :all: --custom-compile-command 'make lock'
UPGRADING = $(if $(UPGRADE),$(if $(filter all,$(UPGRADE)),--upgrade,--upgrade-package $(UPGRADE)))
BUILD_REQUIRES := import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["build-system"]["requires"], sep="\n")

# tests/selection.py assigns the tests to groups.
PYTEST := $(BIN)/python -m pytest --numprocesses auto --dist loadgroup

# Every warning is an error. Sphinx does not repeat the warnings of cached pages, so the cache is not used.
SITE := $(BIN)/sphinx-build --quiet --fail-on-warning --fresh-env --conf-dir docs --doctree-dir build/doctrees

RELEASE = $(BIN)/python -m release $(if $(filter rehearsal,$@),--rehearse) "$(VERSION)"

# Nodes report Redis 7.4. Debian 12 and Ubuntu 24.04 have 7.0, so the comparison uses the build of conda-forge.
REDIS_7_4 := $(CURDIR)/build/redis-7.4

# Without bytecode files, every start of a node or command would compile all source files again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help
.PHONY: up down status logs kill-leader start scale dev
.PHONY: test test-long test-nightly test-affected test-all coverage
.PHONY: test-deployment test-kubernetes test-docker test-redis lint docs demo screenshots
.PHONY: monitoring dashboards dashboard-pictures
.PHONY: base-image release rehearsal lock clean

include tests/faults.mk bench/benchmarks.mk

# make ignores a misspelled variable, and rejects an unknown target only after it has run the others. Both
# `make kill-leader cache` and `make kill-leader group=cache` would kill the leader of the default group.
ON_COMMAND_LINE = $(strip $(foreach name,$(1),$(if $(filter command line,$(origin $(name))),$(name))))
ASKED = $(filter $(1),$(MAKECMDGOALS))
REJECT = $(if $(strip $(1)),$(error $(2)))
LOWER_CASE := $(call ON_COMMAND_LINE,group Group mib mode n node Node part port_offset timeout topology)
$(call REJECT,$(LOWER_CASE),Write the variable `$(firstword $(LOWER_CASE))` in upper case)
$(call REJECT,$(call ON_COMMAND_LINE,GROUPS NODES),Write GROUP or NODE in the singular)
# `lock` is also a target, but never follows these.
TARGETS := $(filter-out lock,$(shell sed -n 's/^\.PHONY://p' $(MAKEFILE_LIST)))
STRAY := $(firstword $(if $(call ASKED,kill-leader scale down start logs),$(filter-out $(TARGETS) help-%,$(MAKECMDGOALS))))
ifneq ($(and $(call ASKED,down),$(STRAY)$(if $(filter-out down,$(MAKECMDGOALS)),,$(call ON_COMMAND_LINE,GROUP NODE))),)
$(error `down` stops all nodes and takes no name. `$(BIN)/mufakat stop NODE` stops one)
endif
$(call REJECT,$(and $(call ASKED,kill-leader scale),$(filter lock queue cache,$(STRAY))),Write GROUP=$(STRAY) instead of `$(STRAY)`)
$(call REJECT,$(and $(call ASKED,start logs),$(STRAY)),Write NODE=$(STRAY) instead of `$(STRAY)`)
$(call REJECT,$(STRAY),`$(STRAY)` is no target. `make help` shows the variables)
ifneq ($(and $(call ASKED,kill-leader scale),$(call ON_COMMAND_LINE,NODE)),)
ifeq ($(and $(call ASKED,start logs),$(call ON_COMMAND_LINE,GROUP)),)
$(error `$(call ASKED,kill-leader scale)` takes GROUP=lock|queue|cache, not a node. `$(BIN)/mufakat kill $(NODE)` kills one)
endif
endif
$(call REJECT,$(if $(NODE),,$(call ASKED,start)),Name a node: `make start NODE=node1`. `make up` starts the cluster)
$(call REJECT,$(and $(call ASKED,release),$(call ON_COMMAND_LINE,TESTS PART)),A release runs all its checks. `make rehearsal` makes no commit)

# These targets run `mufakat`, which then gives its advice as make commands.
up down status logs kill-leader start scale monitoring: export _MUFAKAT_CALLER := make

# `##@ Title` starts a group that `make help` shows. For `##@ topic: summary`, it shows only the summary.
help:
	@awk -F ':.*## ' '/^##@ [A-Z]/ {print substr($$0, 5)} \
		/^##@ [a-z]/ {if (!more++) print "More targets"; split(substr($$0, 5), topic, ": "); \
			printf "  make %-17s %s\n", "help-" topic[1], topic[2]} \
		/^[a-z-]+:.*## / && !more {printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

help-%:
	@awk -F ':.*## ' '/^##@ / {shown = /^##@ $*:/} END {if (!count) {print "No such topic; see `make help`."; exit 1}} \
		/^[a-z-]+:.*## / && shown {count++; printf "  make %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Cluster

up: $(RUN) $(wildcard $(WHEELS))  ## start a cluster: TOPOLOGY=separated|combined MODE=docker|local PORT_OFFSET=n TIMEOUT=s
	@$(BIN)/mufakat up $(if $(TOPOLOGY),--topology $(TOPOLOGY)) $(if $(MODE),--mode $(MODE)) \
		$(if $(PORT_OFFSET),--port-offset $(PORT_OFFSET)) $(if $(TIMEOUT),--timeout $(TIMEOUT))

down: $(RUN)  ## stop the cluster and keep its data
	@$(BIN)/mufakat down

status: $(RUN)  ## show the nodes and the leaders
	@$(BIN)/mufakat status

logs: $(RUN)  ## follow the logs of all nodes, or of one: NODE=node1
	@$(BIN)/mufakat logs --follow $(NODE)

kill-leader: $(RUN)  ## kill the leader of GROUP=lock|queue|cache; FORCE=1 never asks
	@$(BIN)/mufakat kill-leader --group $(GROUP) $(if $(filter 1,$(FORCE)),--force)

start: $(RUN)  ## restart a killed or stopped node: NODE=node1
	@$(BIN)/mufakat start $(NODE) $(if $(TIMEOUT),--timeout $(TIMEOUT))

scale: $(RUN)  ## resize GROUP=lock|queue|cache to N=3 to 9 nodes
	@$(BIN)/mufakat scale --group $(GROUP) $(or $(N),3) $(if $(TIMEOUT),--timeout $(TIMEOUT))

monitoring: $(RUN)  ## monitor the cluster with the installed Prometheus: PORT=n
	@$(BIN)/python -m docker.monitoring.local $(if $(PORT),--port $(PORT))

demo: $(DEV)  ## show a cluster under load while its leader is killed: PICTURE=file
	@mkdir -p build
	@$(BIN)/python -m bench.demo --picture $(or $(PICTURE),build/failover.png)

##@ Development

test: $(TEST)  ## run the main tests (four minutes on two processors)
	@$(PYTEST) --tier main

lint: $(DEV)  ## check the style and the types
	$(BIN)/ruff check .
	$(BIN)/ruff format --check --quiet .
	$(BIN)/mypy mufakat_server docker/monitoring release clients/python/mufakat clients/python/mufakat_cli \
		clients/python/examples/documents clients/python/examples/jobs clients/python/examples/webhooks \
		bench docs/python_api.py

dev: $(DEV)  ## run one node on port 8001, and reload when a file changes
	@MUFAKAT_NODE_ID=node1 MUFAKAT_GROUPS=lock,queue,cache MUFAKAT_CLUSTER=node1=127.0.0.1:8001 \
		MUFAKAT_REDIS_PORT=6380 MUFAKAT_DATA_DIR=$${MUFAKAT_HOME:-.mufakat}/dev \
		$(BIN)/adev runserver --root . --port 8001 tests/development_node.py

docs: $(DEV)  ## update the generated docs, and build the site in build/site
	@$(BIN)/python -m docs.tables --write
	@$(BIN)/python -m docs.images.draw
	@$(SITE) . build/site
	@echo "The site is built: open build/site/index.html."

clean:  ## delete the installed packages and keep the cluster's data
	rm -rf $(VENV) build/main-tests build/oldest build/newest build/releases *.egg-info

##@ tests: the slower tiers, containers, the comparison with Redis

test-long: $(DEV)  ## run the slower tests that .ci/run adds to the main tests
	@$(PYTEST) --tier long

test-nightly: $(DEV)  ## run what is too slow for .ci/run, or only some parts: PART="docker bugs"
	@$(BIN)/python -m tests.nightly $(PART)

test-affected: $(DEV)  ## run the nightly parts that some commits affect: COMMITS=origin/main..HEAD; LIST=1 only names them
	@$(BIN)/python -m tests.nightly --affected-by "$(or $(COMMITS),origin/main..HEAD)" $(if $(filter 1,$(LIST)),--list)

coverage: $(DEV)  ## run test and test-long, and report the product's branch coverage in all their processes
	@$(BIN)/python -m tests.branches $(MAKE) --no-print-directory --jobs 1 test test-long

test-all:  ## run test, test-long and test-nightly
	@$(MAKE) --no-print-directory --jobs 1 test test-long test-nightly

test-deployment: $(DEV)  ## check the Kubernetes manifests, the Helm chart and the proxies of the docs, without a cluster
	$(BIN)/python -m pytest tests/deployment

test-kubernetes: $(DEV)  ## test on a real Kubernetes: its own (as root), or CONTEXT=name LOAD="kind load docker-image"; ONLY=text
	@MAMBA=$(MAMBA) docker/with-engine.sh tests/kubernetes/run.sh $(if $(ONLY),-k "$(ONLY)")

test-docker: $(DEV) $(wildcard $(WHEELS))  ## run the tests that need a Docker engine; starts one if possible (as root on Debian)
	@docker/with-engine.sh tests/docker/run.sh

test-redis: $(DEV) $(REDIS_7_4)/bin/redis-server  ## compare with Redis 7.4 from conda-forge: MAMBA=micromamba|conda
	@TEST_REDIS_7_4=$(REDIS_7_4)/bin/redis-server $(PYTEST) -m "not docker" \
		$$(grep -rl --include 'test_*.py' needs_redis_7_4 tests)

##@ maintenance: pictures, dashboards, lock files, releases

screenshots: $(DEV)  ## update the screenshots of the web page and the picture of the metrics (needs Chromium and Prometheus)
	@$(BIN)/python -m docs.images.screenshots
	@$(BIN)/python -m docs.images.dashboards

dashboards: $(RUN)  ## generate the Grafana dashboards from docker/monitoring/boards.py, and the Kubernetes alerts
	@$(BIN)/python -m docker.monitoring.grafana
	@$(BIN)/python -m docker.monitoring.kubernetes

dashboard-pictures: $(DEV)  ## draw the dashboards in build/dashboards from the data of `make monitoring`: PORT=n MINUTES=n
	@$(BIN)/python -m docker.monitoring.pictures $(if $(PORT),--port $(PORT)) $(if $(MINUTES),--minutes $(MINUTES))

base-image: $(WHEELS)  ## prepare a base image and wheels for builds where Docker reaches neither the base image nor PyPI
	@docker/base-image.sh

# The first call rejects a wrong request before an engine is started.
release: $(DEV)  ## build, test and tag a release in dist/: VERSION=1.2.3
	@$(RELEASE) --check
	@docker/with-engine.sh $(RELEASE)

rehearsal: $(DEV)  ## run all steps of a release, but make no commit or tag: VERSION=1.2.3
	@$(RELEASE) --check
	@docker/with-engine.sh $(RELEASE)

lock: $(DEV)  ## update the lock files from pyproject.toml; UPGRADE=all or UPGRADE=package also upgrades
	@$(BIN)/python -c '$(BUILD_REQUIRES)' | $(COMPILE) pyproject.toml - --extra dev --output-file $(LOCKS)/dev.txt \
		$(UPGRADING)
	@$(BIN)/python -c '$(BUILD_REQUIRES)' | $(COMPILE) pyproject.toml - --constraint $(LOCKS)/dev.txt \
		--no-annotate --output-file $(LOCKS)/run.txt --upgrade
	@$(BIN)/python -c '$(BUILD_REQUIRES)' | $(COMPILE) pyproject.toml - --extra test --constraint $(LOCKS)/dev.txt \
		--no-annotate --output-file $(LOCKS)/test.txt --upgrade
	@$(COMPILE) pyproject.toml --extra bench --constraint $(LOCKS)/dev.txt --no-annotate \
		--output-file $(LOCKS)/bench.txt $(UPGRADING)

# Installations

$(REDIS_7_4)/bin/redis-server:
	@echo "Installing Redis 7.4 with $(MAMBA)."
	@$(MAMBA) create --yes --quiet --prefix $(REDIS_7_4) --override-channels --channel conda-forge redis-server=7.4

$(BIN)/python:
	@test -n "$(PYTHON)" || { echo "No python3 was found. Install Python 3.14 or newer, or set PYTHON=/path/to/it."; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || \
		{ echo "$(PYTHON) is older than Python 3.14. Install a newer one, or set PYTHON=/path/to/it."; exit 1; }
	@echo "Creating $(VENV) with $(PYTHON)."
	@$(PYTHON) -m venv $(VENV) || { rm -rf $(VENV); \
		echo "$(PYTHON) cannot make a virtual environment. On Debian: apt-get install python3-venv."; exit 1; }

$(RUN): pyproject.toml clients/python/pyproject.toml $(LOCKS)/run.txt | $(BIN)/python
	@echo "Installing the runtime dependencies."
	@$(INSTALL_LOCKED) $(LOCKS)/run.txt || $(NOT_INSTALLED)
	@$(INSTALL_OURS)
	@touch $@

# Most files of the test tools are never imported, so pip does not compile them.
$(TEST): pyproject.toml clients/python/pyproject.toml $(LOCKS)/test.txt | $(BIN)/python
	@echo "Installing the runtime and test dependencies."
	@$(INSTALL_LOCKED) $(LOCKS)/test.txt --no-compile || $(NOT_INSTALLED)
	@$(INSTALL_OURS)
	@touch $(RUN) $@

$(DEV): pyproject.toml clients/python/pyproject.toml $(LOCKS)/dev.txt | $(BIN)/python
	@echo "Installing the dependencies for development."
	@$(INSTALL_LOCKED) $(LOCKS)/dev.txt --no-compile || $(NOT_INSTALLED)
	@$(INSTALL_OURS)
	@touch $(RUN) $(TEST) $@

$(BENCH): $(LOCKS)/bench.txt $(DEV)
	@echo "Installing Locust, Dramatiq and SAQ."
	@$(INSTALL_LOCKED) $(LOCKS)/bench.txt || $(NOT_INSTALLED)
	@touch $@

$(WHEELS): $(LOCKS)/run.txt | $(BIN)/python
	@$(BIN)/python --version | grep -qF " $$(cat .python-version)." || \
		{ echo "The image has Python $$(cat .python-version), so its packages need a $(VENV) with that version."; exit 1; }
	@echo "Fetching the packages for the image."
	@rm -f docker/wheels/*.whl $@
	@$(DOWNLOAD) --only-binary :all: --require-hashes --requirement $(LOCKS)/run.txt || $(NOT_INSTALLED)
	@printf '[global]\nno-index = true\nfind-links = /src/docker/wheels\n' > $@
