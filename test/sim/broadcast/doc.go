// Package broadcast tests best-effort broadcasts under load and faults, in simulated time.
package broadcast
