//go:build race

package fuzzing

// raceEnabled says that everything takes more memory than it does without the race detector.
const raceEnabled = true
