// Package state tests shared state through its public API, on complete nodes in simulated time.
package state
