# "make" lists the targets. A variable can be set on the command line: make sim SEEDS=50

# Empty means the version of the git tag or the development version, and all platforms.
VERSION =
PLATFORMS =
DIST = dist

RUNS = 20
CHAOS = 1m
CYCLES = 200
RESETS = 10m
SEEDS = 1000
NODES = 8
ROUNDS = 6
SOAK = 10m
KILLS = 500
LINKS = 200
EXECS = 100000000
SAMPLE = 40
IDLE = 1m
CLUSTERS = parley/sim/100,memberlist/sim/100,parley/sim/400,memberlist/sim/400,parley/sim/1000,parley/real/400,memberlist/real/400,parley/real/800

# These runs also check the promised times on the real clock.
TIMED = PARLEY_TEST_LONG=1 PARLEY_TEST_TIMED=1 go test -tags integration -count=1 -v -p 1 -parallel 1 -timeout 8h

.PHONY: help build release check test ci nightly long stress mixed sim scale fuzz mutate timed chaos faults resets soak kills links

help:
	@echo 'make build    build bin/parley'
	@echo 'make release  archives, deb and rpm packages and checksums in dist/; for one platform, add PLATFORMS=linux/amd64'
	@echo 'make check    the quick checks: format, vet, imports, links, generated lists, and the root package'
	@echo 'make test     the quick tests: go test ./...'
	@echo 'make ci       the gate: what must pass before a change lands, with a fixed seed'
	@echo 'make nightly  the gate and the long runs, with a random seed; PARLEY_TEST_SEED=N repeats one'
	@echo
	@echo 'One kind of run, for as long as you like:'
	@echo 'make long     all tests, including the integration tests and the long forms'
	@echo 'make stress   the tests RUNS=$(RUNS) times while all CPUs are busy, with the time of each run'
	@echo 'make mixed    the fault scenarios with nodes of the released version among them'
	@echo 'make sim      SEEDS=$(SEEDS) clusters of NODES=$(NODES), for ROUNDS=$(ROUNDS) times 100 simulated seconds; a failure replays exactly'
	@echo 'make fuzz     the fuzzing engine on all targets in turn, EXECS=$(EXECS) executions in all'
	@echo 'make mutate   mutation testing of the package in PKG=DIRECTORY, on SAMPLE=$(SAMPLE) random operators'
	@echo
	@echo 'These also check real time, so they need an idle machine:'
	@echo 'make timed    all tests and their long forms, one at a time'
	@echo 'make scale    the table of 100 to 1,000 nodes; IDLE=$(IDLE) of simulated idling'
	@echo 'make chaos    connections that break in every way, CHAOS=$(CHAOS) per test'
	@echo 'make faults   CYCLES=$(CYCLES) restarts, kills, suspensions, partitions, descriptor shortages'
	@echo 'make resets   reset connections, packet loss and a slow receiver, RESETS=$(RESETS) each'
	@echo 'make soak     10,000 acknowledged messages a second for SOAK=$(SOAK)'
	@echo 'make kills    KILLS=$(KILLS) kills of the senders and receivers of an outbox'
	@echo 'make links    LINKS=$(LINKS) cuts and suspensions of agents in network namespaces (needs root)'

build:
	go build -o bin/ ./cmd/parley

release:
	@go run ./deploy/release -version '$(VERSION)' -platforms '$(PLATFORMS)' -out '$(DIST)'

check:
	.ci/run format seeds
	go vet -tags integration ./...
	go test -vet=off . ./test/architecture
	go test -tags integration -vet=off -run '^Test(Help|Reference|APIList|Links|README|GoCode|.*HaveTests)' ./cmd/internal/cli ./test/released ./test/manual

test:
	go test ./...

long:
	PARLEY_TEST_LONG=1 go test -tags integration -timeout 30m ./...

ci:
	.ci/run

nightly:
	.ci/run --nightly

stress:
	.ci/stress $(RUNS)

mixed:
	PARLEY_TEST_LONG=1 PARLEY_TEST_EXTERNAL=1 go test -tags integration -count=1 -v -timeout 1h -run TestMixedFaults ./test/released

sim:
	PARLEY_TEST_COUNT=$(SEEDS) .ci/sim -nodes $(NODES) -rounds $(ROUNDS)

scale:
	go test -tags integration -count=1 -v -timeout 8h -run TestScale ./test/sim/scale -columns $(CLUSTERS) -idle $(IDLE)

# An input that fails stays in testdata/fuzz of its package.
fuzz:
	go run ./.ci/fuzz -execs $(EXECS)

mutate:
	@SAMPLE='$(SAMPLE)' .ci/mutate $(PKG)

timed:
	$(TIMED) ./...

chaos:
	PARLEY_TEST_DURATION=$(CHAOS) $(TIMED) ./test/faults/chaos ./test/tools/chaos

faults:
	PARLEY_TEST_COUNT=$(CYCLES) $(TIMED) -run 'RollingRestart|Kill|Suspend|Partition|Descriptors' ./test/faults/processes

resets:
	PARLEY_TEST_DURATION=$(RESETS) $(TIMED) -run 'Resets|Loss|Slow' ./test/faults/processes

soak:
	PARLEY_TEST_DURATION=$(SOAK) $(TIMED) -run Soak ./test/faults/processes

kills:
	PARLEY_TEST_COUNT=$(KILLS) $(TIMED) -run Kill ./outbox

links:
	PARLEY_TEST_COUNT=$(LINKS) $(TIMED) -run LinkCycles ./test/faults/netns
