package shell

import (
	"errors"
	"os"
)

// filledPipe is not needed on Windows, where the job object kills the command if this process dies.
func filledPipe([]byte) (*os.File, error) { return nil, errors.ErrUnsupported }
