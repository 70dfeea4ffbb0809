# Everything that one does with the project, from a fresh clone with Python 3.11 and make. `make help` lists it.

TOPOLOGY ?=
MODE ?=
PORT_OFFSET ?=
GROUP ?= lock
NODE ?=
PYTHON ?= $(shell command -v python3.11 || command -v python3)

VENV := .venv
BIN := $(VENV)/bin
# What was installed when; made anew when the list of dependencies changes.
RUN := $(VENV)/.installed-run
DEV := $(VENV)/.installed-dev
BENCH := $(VENV)/.installed-bench
# Type checkers and editors ignore `__path__`, so they find the packages through these links. Python does not use them.
LINKS := mufakat_server/common mufakat_server/raft mufakat_server/services

# Of others' packages we install the files whose hashes are in the lock files, and build none: a build would fetch tools
# that nobody has locked. What builds our own package is locked, so that this step needs no network.
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
INSTALL_LOCKED := $(INSTALL) --only-binary :all: --require-hashes --requirement
INSTALL_OURS := $(INSTALL) --no-index --no-deps --no-build-isolation --editable clients/python --editable .
NOT_INSTALLED := { echo "This could not be installed. The lock files name packages for Python 3.11 to 3.14; say" \
	"PYTHON=/path/to/it after a 'make clean' if $(PYTHON) is another one."; exit 1; }

# The same files for a build of the image that cannot reach PyPI, for the Pythons of Debian 12 and 13. Once fetched, they
# follow the lock file.
WHEELS := docker/wheels/pip.conf
DOWNLOAD := $(BIN)/python -m pip download --quiet --disable-pip-version-check --dest docker/wheels --python-version

# Both files are for every system and every Python from the oldest on. Versions that still fit stay as they are.
COMPILE := $(BIN)/uv pip compile --quiet --no-config --universal --python-version 3.11 --fork-strategy fewest \
	--generate-hashes --only-binary :all: --custom-compile-command 'make lock'
BUILD_REQUIRES := import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["build-system"]["requires"], sep="\n")

# All that starts nodes runs on one worker (tests/conftest.py). A test that hangs ends its worker; another one would only
# begin it again.
PYTEST := $(BIN)/python -m pytest --numprocesses auto --max-worker-restart 0 --dist loadgroup --no-loadscope-reorder

# Every warning is an error. A page that was read before would not warn again, so all are read anew.
SITE := $(BIN)/sphinx-build --quiet --fail-on-warning --fresh-env --conf-dir docs --doctree-dir build/doctrees

# Nodes and commands that are started again and again would compile all of their source each time.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help
.PHONY: up down status logs kill-leader scale dev
.PHONY: test test-all test-deployment test-docker lint docs demo screenshots
.PHONY: monitoring dashboards dashboard-pictures
.PHONY: sim sim-selftest sim-shell sim-shell-selftest fuzz-stream fuzz-http
.PHONY: bench bench-report bench-locust bench-first-minutes bench-compare bench-peers bench-redis bench-calls bench-stream-beside bench-large-values bench-library bench-failover bench-idle bench-memory bench-recovery bench-restart bench-entries bench-rounds bench-crowd bench-scripts bench-schedules bench-bounds bench-snapshot bench-network bench-thin-line bench-cache bench-hit-ratio
.PHONY: chaos-library chaos-operator chaos-upgrade soak-disk
.PHONY: base-image lock clean

help:  ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-18s %s\n", $$1, $$2}' Makefile

up: $(RUN) $(wildcard $(WHEELS))  ## start a cluster: TOPOLOGY=separated|combined MODE=docker|local PORT_OFFSET=n
	@$(BIN)/mufakat up $(if $(TOPOLOGY),--topology $(TOPOLOGY)) $(if $(MODE),--mode $(MODE)) \
		$(if $(PORT_OFFSET),--port-offset $(PORT_OFFSET))

down: $(RUN)  ## stop it; what it stored is kept
	@$(BIN)/mufakat down

status: $(RUN)  ## show the nodes and who leads
	@$(BIN)/mufakat status

logs: $(RUN)  ## show the nodes' logs and follow them: NODE=node1 for one
	@$(BIN)/mufakat logs --follow $(NODE)

kill-leader: $(RUN)  ## kill the leader of GROUP=lock|queue|cache, show who leads next
	@$(BIN)/mufakat kill-leader --group $(GROUP)

scale: $(RUN)  ## add nodes to GROUP=lock|queue|cache, or remove added ones, until it has N=3 to 9
	@$(BIN)/mufakat scale --group $(GROUP) $(or $(N),3)

dev: $(DEV)  ## one node with all services on port 8001, reloading when a file changes
	@MUFAKAT_NODE_ID=node1 MUFAKAT_GROUPS=lock,queue,cache MUFAKAT_CLUSTER=node1=127.0.0.1:8001 \
		MUFAKAT_REDIS_PORT=6380 MUFAKAT_DATA_DIR=$${MUFAKAT_HOME:-.mufakat}/dev $(BIN)/adev runserver --root . --port 8001 \
		--app-factory create_app services/app.py

test: $(DEV)  ## run the tests: each promise once, in under five minutes on two processors
	@$(PYTEST) -m "not long and not docker"

test-all: test  ## then all others: long campaigns, and what needs a Docker engine
	@$(PYTEST) -m "long and not docker"
	@$(MAKE) --no-print-directory test-docker

test-deployment: $(DEV)  ## run the pods of docker/kubernetes on network namespaces, and cut zones off (as root)
	$(BIN)/python -m pytest tests/deployment/test_manifests.py tests/deployment/*_pods.py

test-docker: $(DEV)  ## run the tests that need a Docker engine; starts one where it can (as root on Debian)
	@docker/with-engine.sh tests/docker/run.sh

lint: $(DEV) | $(LINKS)  ## check the style and the types
	$(BIN)/ruff check .
	$(BIN)/mypy mufakat_server docker/monitoring clients/python/mufakat clients/python/mufakat_cli \
		clients/python/examples/jobs bench

docs: $(DEV)  ## make the site of the docs in build/site, and what of the pages comes from the code
	@$(BIN)/python -m docs.tables --write
	@$(BIN)/python -m docs.images.draw
	@$(SITE) . build/site
	@echo "The site is made: open build/site/index.html."

demo: $(DEV)  ## watch a cluster at work while its leader is killed; draws docs/images/failover.png
	@$(BIN)/python -m bench.demo --picture docs/images/failover.png

screenshots: $(DEV)  ## take the pictures of the page and the dashboards anew, with Chromium and Prometheus
	@$(BIN)/python -m docs.images.screenshots
	@$(BIN)/python -m docs.images.dashboards

monitoring: $(RUN)  ## watch the cluster that is up, with the Prometheus of this machine: PORT=n
	@$(BIN)/python -m docker.monitoring.local $(if $(PORT),--port $(PORT))

dashboards: $(RUN)  ## make the dashboards for Grafana from docker/monitoring/boards.py, and the alerts for Kubernetes
	@$(BIN)/python -m docker.monitoring.grafana
	@$(BIN)/python -m docker.monitoring.kubernetes

dashboard-pictures: $(DEV)  ## draw the dashboards in build/dashboards, from what `make monitoring` sees: PORT=n MINUTES=n
	@$(BIN)/python -m docker.monitoring.pictures $(if $(PORT),--port $(PORT)) $(if $(MINUTES),--minutes $(MINUTES))

sim: $(DEV)  ## run the deterministic simulator: SEEDS=n SEED=first
	@$(BIN)/python -m tests.sim --seeds $(or $(SEEDS),300) $(if $(SEED),--seed $(SEED))

sim-selftest: $(DEV)  ## plant known bugs and count the seeds until each is caught
	@$(BIN)/python -m tests.sim --selftest

sim-shell: $(DEV)  ## run whole nodes in a simulated world: SEEDS=n SEED=first
	@$(BIN)/python -m tests.simulation --coverage --seeds $(or $(SEEDS),200) $(if $(SEED),--seed $(SEED))

sim-shell-selftest: $(DEV)  ## plant bugs of what surrounds the core and count the seeds until each is caught
	@$(BIN)/python -m tests.simulation --selftest

fuzz-stream: $(DEV)  ## send a node anything over the stream: FRAMES=n SEED=n
	@$(BIN)/python -m tests.services.stream.frames --frames $(or $(FRAMES),20000) $(if $(SEED),--seed $(SEED))

fuzz-http: $(DEV)  ## ten minutes of requests that are made up from /openapi.json: SECONDS=n SEED=n
	@$(BIN)/python -m tests.services.openapi.run --seconds $(or $(SECONDS),600) $(if $(SEED),--seed $(SEED))

bench-first-minutes: $(RUN)  ## how long a stranger needs: clone, make up, the page, the first lock
	@$(BIN)/python -m bench.first_minutes

bench: $(DEV)  ## all scenarios, in under ten minutes: ONLY=one of them SECONDS=of each measurement
	@$(BIN)/python -m bench $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS))

bench-compare: $(DEV)  ## this checkout beside an earlier one, in pairs: BASE=commit ONLY=a piece of work
	@$(BIN)/python -m bench.compare $(or $(BASE),HEAD~1) $(if $(ONLY),--only "$(ONLY)")

bench-peers: $(DEV)  ## beside etcd, NATS, Redis and RabbitMQ, in about ten minutes: ONLY="NATS 2.15" SECONDS=of each turn
	@$(BIN)/python -m bench.peers $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS))

bench-redis: $(DEV)  ## `redis-benchmark` at a node of ours and at Redis, in turns: SECONDS=of each turn
	@$(BIN)/python -m bench.redis_benchmark $(if $(SECONDS),--seconds $(SECONDS))

bench-report: $(DEV)  ## write the figures of docs/performance.md and draw its pictures, from what was measured last
	@$(BIN)/python -m bench.report

bench-locust: $(BENCH)  ## a web page on port 8089 from which users are sent to a cluster: ADDRESS=http://a.node:8001
	@$(BIN)/locust --locustfile bench/locustfile.py --web-host 127.0.0.1 $(if $(ADDRESS),--host $(ADDRESS))

bench-failover: $(DEV)  ## how long writes stop when the leader is killed, frozen or stopped
	$(BIN)/python -m bench.faults.failover

bench-calls: $(DEV)  ## calls of Python functions that a request costs the nodes: BASE=commit to compare with
	@$(BIN)/python -m bench.calls $(BASE)

bench-stream-beside: $(DEV)  ## what a busy stream does to others, how soon messages arrive, what an idle one takes
	@$(BIN)/python -m bench.costs.streams

bench-large-values: $(DEV)  ## how long a lock takes beside clients that put large values into the cache
	@$(BIN)/python -m bench.large_values

bench-library: $(DEV)  ## what the library for Python costs: its calls beside the same by hand, idle clients, held locks
	@$(BIN)/python -m bench.costs.library

bench-idle: $(DEV)  ## processor time and memory of nodes that nobody asks anything
	@$(BIN)/python -m bench.costs.idle

bench-memory: $(DEV)  ## bytes that a lock, a queued message and a cache key cost
	$(BIN)/python -m bench.costs.memory

bench-recovery: $(DEV)  ## seconds to come back from a log of 200,000 entries
	$(BIN)/python -m bench.costs.recovery

bench-restart: $(DEV)  ## seconds without service when all nodes with a million messages are killed and started again
	$(BIN)/python -m bench.costs.restart

bench-bounds: $(DEV)  ## what could keep a node from its work, in four minutes: the next five targets and bench-restart
	@status=0; for each in entries scripts rounds schedules crowd restart; do \
		$(MAKE) --no-print-directory bench-$$each || status=1; echo; done; exit $$status

bench-scripts: $(DEV)  ## processor time of the most expensive Redis scripts
	@$(BIN)/python -m bench.costs.scripts

bench-schedules: $(DEV)  ## how late messages are whose 100,000 schedules are due in one minute
	@$(BIN)/python -m bench.costs.schedules

bench-entries: $(DEV)  ## processor time of the most expensive log entry of each command: ONLY=text
	@$(BIN)/python -m bench.costs.entries $(if $(ONLY),--only "$(ONLY)")

bench-rounds: $(DEV)  ## the longest time for which a crowd of requests keeps a node from everything else: ONLY=text
	@$(BIN)/python -m bench.costs.loop_stall $(if $(ONLY),--only "$(ONLY)")

bench-crowd: $(DEV)  ## what others notice while 9,900 readers are granted a lock
	@$(BIN)/python -m bench.costs.many_readers

bench-snapshot: $(DEV)  ## largest stall of the event loop while a million messages are snapshotted
	$(BIN)/python -m bench.costs.snapshot_stall

bench-network: $(DEV)  ## what slow networks and disks do to writes and elections (as root, with Debian's vde-wirefilter)
	@$(BIN)/python -m bench.faults.network $(if $(SECONDS),--seconds $(SECONDS))

bench-thin-line: $(DEV)  ## what a follower behind a thin line costs its leader, and how often entries are sent to it
	@$(BIN)/python -m bench.faults.slow_link

bench-cache: $(DEV)  ## writes of what other nodes hold, fills, a frozen holder
	$(BIN)/python -m bench.costs.cache

bench-hit-ratio: $(DEV)  ## hits of a bounded node on a Zipf trace, beside an ideal LRU
	$(BIN)/python -m bench.costs.hit_ratio

chaos-library: $(DEV)  ## two minutes of faults under twenty programs that use the library: SECONDS=n SEED=n (partitions as root)
	$(BIN)/python -m tests.chaos.library --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))

chaos-operator: $(DEV)  ## ten minutes of random commands on a local cluster while clients write: SECONDS=n SEED=n
	@$(BIN)/python -m tests.chaos.operator --seconds $(or $(SECONDS),600) $(if $(SEED),--seed $(SEED))

chaos-upgrade: $(DEV)  ## three routine restarts of every node under programs of all kinds, which are not to notice: ROUNDS=n SEED=n
	@$(BIN)/python -m tests.chaos.upgrade --rounds $(or $(ROUNDS),3) $(if $(SEED),--seed $(SEED))

soak-disk: $(DEV)  ## three minutes of writes on 64 MiB disks, one of which is filled on purpose (as root)
	$(BIN)/python -m bench.faults.soak_disk

base-image: $(WHEELS)  ## what the image is built from where neither its base nor PyPI can be reached from Docker
	@docker/base-image.sh

lock: $(DEV)  ## make the lock files follow pyproject.toml: UPGRADE=all or a package takes what is newest
	@$(BIN)/python -c '$(BUILD_REQUIRES)' | $(COMPILE) pyproject.toml - --extra dev --output-file requirements/dev.txt \
		$(if $(UPGRADE),$(if $(filter all,$(UPGRADE)),--upgrade,--upgrade-package $(UPGRADE)))
	@$(BIN)/python -c '$(BUILD_REQUIRES)' | $(COMPILE) pyproject.toml - --constraint requirements/dev.txt \
		--no-annotate --output-file requirements/run.txt --upgrade
	@$(COMPILE) pyproject.toml --extra bench --constraint requirements/dev.txt --no-annotate \
		--output-file requirements/bench.txt $(if $(UPGRADE),--upgrade)

clean:  ## delete what was installed; the data of a cluster stays
	rm -rf $(VENV) $(LINKS) *.egg-info

$(LINKS):
	@ln -s ../$(@F) $@

$(BIN)/python:
	@test -n "$(PYTHON)" || { echo "No python3 was found. Install Python 3.11 or newer, or say PYTHON=/path/to/it."; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo "$(PYTHON) is older than Python 3.11. Install a newer one, or say PYTHON=/path/to/it."; exit 1; }
	@echo "Making $(VENV) with $(PYTHON)."
	@$(PYTHON) -m venv $(VENV) || { rm -rf $(VENV); \
		echo "$(PYTHON) cannot make a virtual environment. On Debian: apt-get install python3-venv."; exit 1; }

$(RUN): pyproject.toml clients/python/pyproject.toml requirements/run.txt | $(BIN)/python
	@echo "Installing what the nodes need."
	@$(INSTALL_LOCKED) requirements/run.txt || $(NOT_INSTALLED)
	@$(INSTALL_OURS)
	@touch $@

$(DEV): pyproject.toml clients/python/pyproject.toml requirements/dev.txt | $(BIN)/python
	@echo "Installing what the nodes and the tests need."
	@$(INSTALL_LOCKED) requirements/dev.txt || $(NOT_INSTALLED)
	@$(INSTALL_OURS)
	@touch $(RUN) $@

$(BENCH): requirements/bench.txt $(DEV)
	@echo "Installing Locust."
	@$(INSTALL_LOCKED) requirements/bench.txt || $(NOT_INSTALLED)
	@touch $@

$(WHEELS): requirements/run.txt | $(BIN)/python
	@echo "Fetching the packages for the image."
	@rm -f docker/wheels/*.whl $@
	@for version in 3.11 3.13; do \
		$(DOWNLOAD) $$version --only-binary :all: --require-hashes --requirement requirements/run.txt || $(NOT_INSTALLED); \
	done
	@printf '[global]\nno-index = true\nfind-links = /src/docker/wheels\n' > $@
