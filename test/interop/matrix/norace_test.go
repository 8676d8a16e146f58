//go:build integration && !race

package matrix_test

const raceEnabled = false

// conversations is how many are held at a time: most of them wait for a cat.
const conversations = 16
