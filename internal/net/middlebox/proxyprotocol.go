package middlebox

import (
	"bufio"
	"errors"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// ErrProxyProtocol means that a connection to a gossip port started with a HAProxy PROXY header. Both sides report
// it.
var ErrProxyProtocol = errors.New(wiretext.ProxyProtocol)

// ProxyProtocolAnswer is a node's response to a PROXY header. A TLS client sees only its first five bytes.
const ProxyProtocolAnswer = "PROXY protocol is not supported\r\n"

// BeginsProxyProtocol reports whether r begins with version 1 or 2 of the PROXY protocol. It consumes nothing.
func BeginsProxyProtocol(r *bufio.Reader) bool {
	return hasPrefix(r, "PROXY ") || hasPrefix(r, "\r\n\r\n\x00\r\nQUIT\n")
}

// hasPrefix does not wait for bytes after the first mismatch, because the peer may be waiting for a reply.
func hasPrefix(r *bufio.Reader, prefix string) bool {
	for n := 1; n <= len(prefix); n++ {
		if head, _ := r.Peek(n); string(head) != prefix[:n] {
			return false
		}
	}
	return true
}
