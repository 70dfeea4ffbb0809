# The targets that measure. The Makefile includes this file.

.PHONY: bench bench-report bench-locust bench-compare bench-peers bench-redis bench-calls bench-memory bench-entries bench-rounds bench-scripts bench-bounds bench-snapshot bench-network bench-cache
.PHONY: bench-busy bench-sick bench-limited bench-writer bench-transfer bench-backlog bench-python bench-width bench-features

##@ benchmarks: throughput, latency, memory, comparisons

bench: $(BENCH)  ## measure the main figures of the docs (about 60 minutes): ONLY=section or scenario SECONDS=per run QUICK=1
	@$(BIN)/python -m bench $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS)) $(if $(QUICK),--quick)

bench-compare: $(DEV)  ## compare this checkout with an earlier commit, in paired runs: BASE=commit ONLY=workload STREAM=1
	@$(BIN)/python -m bench.compare $(or $(BASE),HEAD~1) $(if $(ONLY),--only "$(ONLY)") $(if $(STREAM),--stream)

bench-peers: $(DEV)  ## compare with others (needs Go): ONLY=etcd|NATS|Redis|RabbitMQ ROWS=text RUNS=n SECONDS=n CHECKOUT=path
	@$(BIN)/python -m bench.peers $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS)) \
		$(if $(ROWS),--rows "$(ROWS)") $(if $(RUNS),--rounds $(RUNS)) $(if $(CHECKOUT),--checkout "$(CHECKOUT)")

bench-python: $(BENCH)  ## compare with Python peers: ONLY=library|jobs|workers|batches SYSTEM=name RUNS=n SECONDS=n QUEUES=n BASE=commit
	@$(BIN)/python -m bench.python $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS)) \
		$(if $(QUEUES),--queues $(QUEUES)) $(if $(BASE),--base "$(BASE)") \
		$(if $(SYSTEM),--system "$(SYSTEM)") $(if $(RUNS),--rounds $(RUNS)) $(if $(CHECKOUT),--checkout "$(CHECKOUT)")

bench-features: $(DEV)  ## time each feature through each interface: ONLY=text SIZE=small|large RUNS=n BASE=commit
	@$(BIN)/python -m bench.features $(if $(ONLY),--only "$(ONLY)") $(if $(SIZE),--size $(SIZE)) \
		$(if $(RUNS),--rounds $(RUNS)) $(if $(BASE),--base "$(BASE)") $(if $(CHECKOUT),--checkout "$(CHECKOUT)")

bench-busy: $(DEV)  ## compare with etcd on a busy host (about 15 minutes): ONLY=pauses|loops|idle|killed|sharers|frozen RUNS=n
	@$(BIN)/python -m bench.busy $(if $(ONLY),--only "$(ONLY)") $(if $(RUNS),--runs $(RUNS))

bench-sick: $(DEV)  ## compare with etcd while one node is sick (about 2 minutes): ONLY=leader|follower|disk RUNS=n
	@$(BIN)/python -m bench.sick $(if $(ONLY),--only "$(ONLY)") $(if $(RUNS),--runs $(RUNS))

bench-limited: $(DEV)  ## count elections in containers with 0.2 processors each, for five minutes: SECONDS=n
	@$(BIN)/python -m bench.busy.containers $(if $(SECONDS),--seconds $(SECONDS))

bench-redis: $(DEV)  ## compare Redis commands and BullMQ jobs with Redis, alone and with replicas: ONLY=text SECONDS=per run
	@$(BIN)/python -m bench.redis_benchmark $(if $(ONLY),--only "$(ONLY)") $(if $(SECONDS),--seconds $(SECONDS))

bench-transfer: $(DEV)  ## import a million keys from Redis during a leader kill, export them, and compare
	$(BIN)/python -m bench.transfer

bench-backlog: $(DEV)  ## check a backlog on disk, and a large cache: PART="table large cycle cache drained" MIB=size
	@$(BIN)/python -m bench.backlog $(PART) $(if $(MIB),--mib $(MIB))

bench-writer: $(DEV)  ## measure a hot Redis key through all nodes, and other clients beside a long script
	$(BIN)/python -m bench.one_writer

bench-report: $(DEV)  ## update the measured tables and charts of the docs from the results of `make bench`
	@$(BIN)/python -m bench.report

bench-locust: $(BENCH)  ## start Locust's web page on port 8089 to generate load: ADDRESS=http://a.node:8001
	@$(BIN)/locust --locustfile bench/locustfile.py --web-host 127.0.0.1 $(if $(ADDRESS),--host $(ADDRESS))

bench-calls: $(DEV)  ## count the nodes' Python function calls per request: BASE=commit to compare with
	@$(BIN)/python -m bench.calls $(BASE)

bench-memory: $(DEV)  ## measure the bytes per lock, queued message and cache key
	$(BIN)/python -m bench.costs.memory

bench-width: $(DEV)  ## measure 10,000 idle items, a failover of 40,000 locks, and workers of many queues: ONLY=items|locks|sets
	@$(BIN)/python -m bench.costs.width $(if $(ONLY),--only $(ONLY)) $(if $(RUNS),--rounds $(RUNS))

bench-bounds: $(DEV)  ## measure work that could block a node: the next three targets
	@status=0; for each in scripts entries rounds; do \
		$(MAKE) --no-print-directory bench-$$each || status=1; echo; done; exit $$status

bench-scripts: $(DEV)  ## measure CPU time of the most expensive Redis scripts
	@$(BIN)/python -m bench.costs.scripts

bench-entries: $(DEV)  ## measure CPU time of the most expensive log entry of each command: ONLY=text
	@$(BIN)/python -m bench.costs.entries $(if $(ONLY),--only "$(ONLY)")

bench-rounds: $(DEV)  ## measure the longest event loop stall under many concurrent requests: ONLY=text
	@$(BIN)/python -m bench.costs.loop_stall $(if $(ONLY),--only "$(ONLY)")

bench-snapshot: $(DEV)  ## measure the longest event loop stall during a snapshot of a million messages
	$(BIN)/python -m bench.costs.snapshot_stall

bench-network: $(DEV)  ## measure writes and elections on slow networks and disks (as root, with Debian's vde-wirefilter)
	@$(BIN)/python -m bench.faults.network $(if $(SECONDS),--seconds $(SECONDS))

bench-cache: $(DEV)  ## measure how long a frozen node delays the writes of a cache line that it holds
	$(BIN)/python -m bench.costs.cache
