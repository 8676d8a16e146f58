//go:build !unix

package tunnel

import "io"

func halfCloser(out io.Writer, _ io.Reader) io.Writer { return out }
