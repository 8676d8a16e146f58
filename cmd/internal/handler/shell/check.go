package shell

import (
	"errors"
	"io/fs"
	"os/exec"
	"regexp"
)

// singleProgram matches a command line that runs one program and nothing else. If that program
// is missing, nothing has run. In other lines, something may have run before the missing one.
var singleProgram = regexp.MustCompile("^[^;&|()`\n]*$")

// isAbsent reports whether there is no program of that name or path.
func isAbsent(program string) bool {
	_, err := exec.LookPath(program)
	return errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist)
}
