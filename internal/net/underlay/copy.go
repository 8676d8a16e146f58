package underlay

import (
	"io"
	"net"
	"sync"
)

// Splice copies bytes between two connections until both directions have finished or one has failed. The caller must
// close both.
func Splice(a, b net.Conn, copyBytes func(to io.Writer, from io.Reader) (int64, error)) {
	copyOneWay := func(to, from net.Conn) {
		_, err := copyBytes(to, from)
		// Propagate the half-close and keep the other direction open, because a sender of pushes waits for that
		// direction to finish.
		if err == nil && CloseWrite(to) == nil {
			return
		}
		_ = to.Close()
		_ = from.Close()
	}
	var back sync.WaitGroup
	back.Go(func() { copyOneWay(a, b) })
	copyOneWay(b, a)
	back.Wait()
}
