package fuzzing

import (
	"os"
	"testing"
)

// Dir is for what a target makes at random, and its inputs have to match: certificates, say. A target
// runs in several processes, and inputs of one are tried in another; the first, which is to
// fill the directory, has made it.
func Dir(f *testing.F) (dir string, made bool) {
	f.Helper()
	const variable = "PARLEY_CHILD_FUZZ"
	if dir := os.Getenv(variable); dir != "" {
		return dir, false
	}
	dir = f.TempDir()
	f.Setenv(variable, dir) // which the others get
	return dir, true
}
