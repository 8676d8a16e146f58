package fuzzing

import (
	"os"
	"testing"
)

// Dir returns a directory that all processes of a fuzz target share. It is for random fixtures that the inputs depend
// on, such as certificates, because an input from one process is replayed in another. made is true in the first
// process, which must fill the directory.
func Dir(f *testing.F) (dir string, made bool) {
	f.Helper()
	const variable = "PARLEY_CHILD_FUZZ"
	if dir := os.Getenv(variable); dir != "" {
		return dir, false
	}
	dir = f.TempDir()
	f.Setenv(variable, dir) // inherited by the worker processes
	return dir, true
}
