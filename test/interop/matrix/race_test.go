//go:build integration && race

package matrix_test

const raceEnabled = true

// conversations is how many are held at a time. With the race detector they work more than they
// wait, and nngcat gives a respondent one second.
const conversations = 6
