// Package seeds simulates a cluster of eight nodes for ten minutes, which takes a few seconds of CPU time, and checks
// Parley's guarantees.
//
// Each node is started by parley.Start, and half of the seeds use the agent's settings (package preset). The network
// is in memory (package simnet), and time runs in a testing/synctest bubble, so a six-second suspicion or a
// one-minute partition costs only the computation within it.
//
// A random seed determines the plan. The nodes are spread over up to three sites, with high-latency links between
// them. In each round, links suffer partitions, loss, latency, low bandwidth and resets. Nodes are killed, lose power
// or leave, and then restart at the same address or a new one. The nodes send to each other throughout. Each round
// ends with a fault-free period, in which all live nodes must list exactly the live ones within fifteen seconds
// (P14), and the validators of package history check all messages.
//
// All nodes also set and delete the keys of a shared map. Each read must return a value that was written, and that is
// no older than the node's earlier reads. Five seconds after the member lists agree, every node must have every write
// that any node had.
//
// Every third seed uses identities, and three of its eight nodes cannot be dialed, so they are leaves. Two of those
// track other leaves on demand. Running nodes also change their addresses in those runs. The flag -leaves applies
// this to all seeds.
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
