//go:build integration && race

package matrix_test

const raceEnabled = true

// parallelism is how many are held at a time. With the race detector they work more than they
// wait, and nngcat gives a respondent one second.
const parallelism = 6
