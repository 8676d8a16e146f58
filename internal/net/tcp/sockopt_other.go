//go:build !linux || 386

package tcp

import (
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// This platform keeps the default socket options and has no TCP_INFO, so these functions report that nothing is
// known.
func socketOptions(time.Duration) controlFunc { return nil }

func deferPortChoice(control controlFunc) controlFunc { return control }

func kernelProgress(net.Conn) (underlay.Progress, bool) { return underlay.Progress{}, false }

func kernelRetransmissions(net.Conn) int { return 0 }

func unanswered(net.Conn) time.Duration { return 0 }

func IsClosed(net.Conn) bool { return false }

func sinceData(net.Conn) time.Duration { return 0 }
