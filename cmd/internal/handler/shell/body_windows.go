package shell

import (
	"errors"
	"os"
)

// filledPipe is not supported. The job object ends all programs of a command together with this process.
func filledPipe([]byte) (*os.File, error) { return nil, errors.ErrUnsupported }
