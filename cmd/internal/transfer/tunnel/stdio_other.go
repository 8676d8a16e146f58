//go:build !unix

package tunnel

import "io"

func closingAlone(out io.Writer, _ io.Reader) io.Writer { return out }
