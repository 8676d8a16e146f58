package shell

import (
	"errors"
	"io/fs"
	"os/exec"
	"regexp"
)

// singleProgram matches a command line that runs exactly one program. Only for such a line does a missing program
// prove that nothing has run.
var singleProgram = regexp.MustCompile("^[^;&|()`\n]*$")

func isAbsent(program string) bool {
	_, err := exec.LookPath(program)
	return errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist)
}
