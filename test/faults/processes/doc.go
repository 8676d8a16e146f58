// Package processes holds scenarios with real processes: nodes that are restarted one
// after the other, stand still, are cut off from each other and lose their connections
// ten times a second, while each of them sends to all others. Every process records
// what it does, and package history checks all promises over the records together.
//
// All nodes are started by parley.Start. Each scenario has nodes with the settings of the agent
// (package preset) and nodes with the library's defaults.
//
// They are short by default. PARLEY_TEST_COUNT=200 sets the number of restarts,
// suspensions or partitions, and PARLEY_TEST_DURATION=10m the time of resets and loss.
// PARLEY_TEST_TIMED=1 also checks the promised times, which needs an idle machine.
// Partitions need Linux, root, iproute2 and iptables, and skip where one is missing.
package processes
