// Package scale measures large clusters in one process and prints the table of docs/internals/benchmarks.md ("make scale").
//
// Each column is one cluster with the LAN profile, which runs the scenarios in order. A column is named
// SYSTEM/CLOCK/NODES:
//
//	parley      whole nodes of package parley, without a key
//	memberlist  bare memberlist, with its LAN defaults and no compression
//	sim         simulated time on package simnet: a round trip takes 1.2 ms, and computing takes no time
//	real        the real clock and loopback sockets, without the scenarios that need a faulty network
//
// A simulated Parley column fails if a scenario does not finish or a live node is listed as failed. Times are printed
// but not asserted, because gossip is random. For example:
//
//	go test -tags integration ./test/sim/scale -v -columns parley/sim/400,memberlist/sim/400 -scenarios kill,cut
package scale
