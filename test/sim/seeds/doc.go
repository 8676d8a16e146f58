// Package seeds simulates a cluster of eight nodes for ten minutes, some seconds of a
// processor's time, and checks what Parley promises.
//
// Each node is started by parley.Start, for half of the seeds with the settings of the agent
// (package preset). The network is in memory (package simnet) and the time is that of a
// testing/synctest bubble, so a suspicion of six seconds or a partition of a minute costs only
// what is computed in it.
//
// A seed gives the plan: the nodes stand at up to three sites with far links between them.
// In rounds, links are cut, lossy, slow, thin and reset, and nodes
// are killed, lose their power, leave, and come back, at the same address or at another.
// All that time they send to each other. Each round ends with a calm, in which all live
// nodes must list exactly the live ones within fifteen seconds (P14), and the validators
// of package history judge all that was sent.
//
// All nodes also set and delete the keys of a shared map. Each read must be a write that was made, and none
// older than what that node has read before. Five seconds after the members agree, each must have what any had.
//
// Every third seed has identities, and three of its eight nodes cannot be dialed, so they are
// leaves. Running nodes of those seeds also take other addresses. The flag -leaves makes all seeds so.
//
// A test run does some seeds, counting from PARLEY_TEST_SEED, for one round. The long form does
// a thousand seeds of ten minutes, and prints a table:
//
//	PARLEY_TEST_COUNT=1000 go test ./test/sim/seeds -run TestSeeds -timeout 3h -v
//
// and one seed is played again, with its plan and what the nodes logged, by
//
//	go test ./test/sim/seeds -run TestSeeds -v -replay 17
//
// The flags -nodes and -rounds change the size of the cluster and the length of those runs.
//
// The seed gives the plan, the load, and the fate of what each host sends to each other.
// It does not give which of two goroutines runs first, which peer memberlist picks, and in
// which order a map is ranged over: Go has no seed for those. So a failure may take some
// attempts (-count) to come again.
package seeds
