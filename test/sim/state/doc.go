// Package state tests shared state as a program uses it, on whole nodes in simulated time.
package state
