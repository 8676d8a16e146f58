// Package processes tests real node processes under rolling restarts, suspensions, partitions and ten connection
// resets per second, while each node sends to all others. Every process records its events, and package history
// checks all promises against the merged records.
//
// All nodes are started by parley.Start. Each scenario has nodes with the settings of the agent
// (package preset) and nodes with the library's defaults.
//
// The scenarios are short by default. PARLEY_TEST_COUNT=200 sets the number of restarts, suspensions or partitions,
// and PARLEY_TEST_DURATION=10m sets the duration of resets and loss. PARLEY_TEST_TIMED=1 also checks the promised
// time bounds, which needs an idle machine. Partition tests need Linux, root, iproute2 and iptables, and are skipped
// otherwise.
package processes
