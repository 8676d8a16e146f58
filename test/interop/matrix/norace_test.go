//go:build integration && !race

package matrix_test

const raceEnabled = false

// parallelism is how many are held at a time: most of them wait for a cat.
const parallelism = 16
