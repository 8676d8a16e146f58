//go:build !unix

package harness

import (
	"io"
	"testing"
	"time"
)

// connect does nothing on this system, where package exec copies the output.
func connect(testing.TB, *io.Writer, *Buffer) (finish func(time.Duration)) {
	return func(time.Duration) {}
}
