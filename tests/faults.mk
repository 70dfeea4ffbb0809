# The targets that inject faults. The Makefile includes this file.

.PHONY: sim sim-selftest sim-admission sim-shell sim-space sim-health sim-scaling sim-shell-selftest fuzz-stream fuzz-http fuzz-lua
.PHONY: chaos-clients chaos-library chaos-network chaos-operator chaos-upgrade soak sim-soak
.PHONY: check-history check-history-selftest check-leases

##@ faults: simulation, fuzzing, faults on real clusters

sim: $(DEV)  ## simulate groups of Raft cores: SEEDS=n SEED=first
	@$(BIN)/python -m tests.simulation --core --seeds $(or $(SEEDS),300) $(if $(SEED),--seed $(SEED))

sim-selftest: $(DEV)  ## plant bugs in Raft, and check that a seed catches each
	@$(BIN)/python -m tests.simulation --core --selftest

sim-admission: $(DEV)  ## try every order of a few wipes, stops, starts, cuts and recoveries
	@$(BIN)/python -m tests.raft.admission.search

sim-shell: $(DEV)  ## run whole nodes in a simulated world: SEEDS=n SEED=first
	@$(BIN)/python -m tests.simulation --coverage --seeds $(or $(SEEDS),200) $(if $(SEED),--seed $(SEED))
	@$(BIN)/python -m tests.simulation --payloads --coverage --seeds $(or $(SEEDS),200) $(if $(SEED),--seed $(SEED))

sim-space: $(DEV)  ## fill and empty small disks in the simulated world: SEEDS=n SEED=first
	@$(BIN)/python -m tests.simulation --space --coverage --seeds $(or $(SEEDS),300) $(if $(SEED),--seed $(SEED))

sim-health: $(DEV)  ## compare simulated runs with and without the verdicts of sickness: SEEDS=n SEED=first
	@$(BIN)/python -m tests.simulation --health --coverage --seeds $(or $(SEEDS),500) $(if $(SEED),--seed $(SEED))

sim-scaling: $(DEV)  ## count what ten times as many queues, consumers, locks or watches cost: ONLY=text SIZE=n
	@$(BIN)/python -m tests.simulation.scaling $(if $(ONLY),--only "$(ONLY)") $(if $(SIZE),--size $(SIZE))

sim-shell-selftest: $(DEV)  ## plant bugs outside the Raft core, and check that a seed or a directed test catches each
	@$(BIN)/python -m tests.simulation --selftest

fuzz-stream: $(DEV)  ## send random frames to a node's stream: FRAMES=n SEED=n
	@$(BIN)/python -m tests.services.protocols.http.stream.frames --frames $(or $(FRAMES),20000) $(if $(SEED),--seed $(SEED))

fuzz-http: $(DEV)  ## send requests generated from /openapi.json for ten minutes: SECONDS=n SEED=n
	@$(BIN)/python -m tests.services.protocols.http.openapi.run --seconds $(or $(SECONDS),600) $(if $(SEED),--seed $(SEED))

fuzz-lua: $(DEV)  ## run generated Lua scripts and check that none ends its process: SCRIPTS=n SEED=first
	@$(BIN)/python -m tests.services.protocols.redis.lua_fuzz $(if $(SCRIPTS),--scripts $(SCRIPTS)) $(if $(SEED),--seed $(SEED))

chaos-clients: $(DEV)  ## measure the pauses of Redis and SQS clients in four languages under faults: ONLY=text FAULT=name
	@$(BIN)/python -m tests.chaos.clients $(if $(ONLY),--only "$(ONLY)") $(if $(FAULT),--fault "$(FAULT)")

chaos-library: $(DEV)  ## inject faults for two minutes while twenty programs use the library: SECONDS=n SEED=n (partitions as root)
	$(BIN)/python -m tests.chaos.library --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))

chaos-network: $(DEV)  ## move addresses, stop lookups and lose large packets for ten minutes: SECONDS=n SEED=n (needs root and Go)
	@$(BIN)/python -m tests.chaos.network $(if $(SECONDS),--seconds $(SECONDS)) $(if $(SEED),--seed $(SEED))

chaos-operator: $(DEV)  ## run random commands on a local cluster for ten minutes while clients write: SECONDS=n SEED=n
	@$(BIN)/python -m tests.chaos.operator --seconds $(or $(SECONDS),600) $(if $(SEED),--seed $(SEED))

chaos-upgrade: $(DEV)  ## restart every node three times and check that no client program is affected: ROUNDS=n SEED=n FROM=release
	@$(BIN)/python -m tests.chaos.upgrade --rounds $(or $(ROUNDS),3) $(if $(SEED),--seed $(SEED)) \
		$(if $(FROM),--release $(FROM))

soak: $(DEV)  ## load all services for an hour, with a fault each minute: SECONDS=n SEED=n ONLY=protocol LEAK=MiB (partitions as root)
	@$(BIN)/python -m tests.chaos.soak $(if $(SECONDS),--seconds $(SECONDS)) $(if $(SEED),--seed $(SEED)) \
		$(if $(ONLY),--only "$(ONLY)") $(if $(LEAK),--leak $(LEAK))

sim-soak: $(DEV)  ## run the soak test in the simulator, and check that no type of object grows: CYCLES=n SEED=n
	@$(BIN)/python -m tests.chaos.soak.simulated $(if $(CYCLES),--cycles $(CYCLES)) $(if $(SEED),--seed $(SEED))

check-history: $(DEV)  ## let Porcupine check 200,000 operations of real nodes under 50 faults: SECONDS=n SEED=n (needs Go)
	@$(BIN)/python -m tests.chaos.history $(if $(SECONDS),--seconds $(SECONDS)) $(if $(SEED),--seed $(SEED))

check-history-selftest: $(DEV)  ## plant three bugs in real nodes, and check that Porcupine rejects their histories: SEED=n
	@$(BIN)/python -m tests.chaos.history --selftest $(if $(SEED),--seed $(SEED))

check-leases: $(DEV)  ## let Spin search a model of the cache's read leases (needs spin and gcc)
	@$(BIN)/python -m tests.lease_model
