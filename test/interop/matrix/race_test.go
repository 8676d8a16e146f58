//go:build integration && race

package matrix_test

const raceEnabled = true

// parallelism is the number of concurrent conversations. With the race detector they are CPU-bound, and nngcat gives
// a respondent only one second.
const parallelism = 6
