//go:build !linux

package localuser

import (
	"errors"
	"net/netip"
)

// Supported reports whether this system can identify the owner of a TCP socket.
const Supported = false

func owner(_, _ netip.AddrPort) (int, error) { return 0, errors.ErrUnsupported }
