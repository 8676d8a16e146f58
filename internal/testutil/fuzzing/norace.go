//go:build !race

package fuzzing

const raceEnabled = false
