// Package paths tests the ways between nodes on a simulated internet: addresses, routers, homes and relays.
package paths
