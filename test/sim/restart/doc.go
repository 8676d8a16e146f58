// Package restart tests in simulated time that a cluster reunites after ordinary stops and starts. Its nodes embed only
// package cluster.
package restart
