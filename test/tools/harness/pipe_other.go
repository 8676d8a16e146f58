//go:build !unix

package harness

import (
	"io"
	"testing"
	"time"
)

// connect leaves the copying of output to package exec.
func connect(testing.TB, *io.Writer, *Buffer) (finish func(time.Duration)) {
	return func(time.Duration) {}
}
