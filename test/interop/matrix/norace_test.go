//go:build integration && !race

package matrix_test

const raceEnabled = false

// parallelism is the number of concurrent conversations. Most of them are waiting for a cat.
const parallelism = 16
