//go:build race

package sp

// raceEnabled reports whether the race detector is on, in which case sync.Pool drops items at random.
const raceEnabled = true
