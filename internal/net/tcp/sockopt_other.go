//go:build !linux || 386

package tcp

import (
	"net"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// socketOptions keeps the operating system's defaults.
func socketOptions(time.Duration) func(network, address string, c syscall.RawConn) error { return nil }

// kernelProgress is not known here.
func kernelProgress(net.Conn) (underlay.Progress, bool) { return underlay.Progress{}, false }

// kernelRetransmissions is not known here.
func kernelRetransmissions(net.Conn) int { return 0 }

// unanswered is not known here.
func unanswered(net.Conn) time.Duration { return 0 }

// isClosed is not known here.
func isClosed(net.Conn) bool { return false }

func sinceData(net.Conn) time.Duration { return 0 }
