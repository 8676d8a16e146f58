//go:build !linux || 386

package tcp

import (
	"net"
	"syscall"
	"time"
)

// socketOptions keeps the operating system's defaults.
func socketOptions(time.Duration) func(network, address string, c syscall.RawConn) error { return nil }

// RoundTrip is not known here.
func RoundTrip(net.Conn) time.Duration { return 0 }

// unanswered is not known here.
func unanswered(net.Conn) time.Duration { return 0 }
