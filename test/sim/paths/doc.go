// Package paths tests routing between nodes on a simulated internet: addresses, routers, homes and relays.
package paths
