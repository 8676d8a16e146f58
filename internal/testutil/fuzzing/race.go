//go:build race

package fuzzing

// raceEnabled disables the allocation checks, because the race detector inflates allocations.
const raceEnabled = true
