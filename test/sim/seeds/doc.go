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
// leaves. Two of them track other leaves on demand. Running nodes of those seeds also take other addresses.
// The flag -leaves makes all seeds so.
//
// With the integration tag, go test runs a few seeds for one round each, starting at PARLEY_TEST_SEED.
// "make sim" runs a thousand seeds for ten minutes each, and prints a summary. The flags -nodes and
// -rounds change the size of the cluster and the length of those runs.
//
// # Replay
//
// A seed determines the plan, the load and the behavior of the network. On the standard Go runtime it does
// not determine goroutine scheduling, map order, or the peers that memberlist picks. "make sim" and the
// nightly run therefore use .ci/sim, which builds the test with a deterministic runtime (see .ci/overlay)
// and runs each seed in its own process. A failure prints the command that repeats it with the complete log:
//
//	.ci/sim -replay=17 -nodes=8 -rounds=6
//
// The replay is exact for the same source code and Go version.
package seeds
