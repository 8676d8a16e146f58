package tcp

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

var interfaces struct {
	sync.Mutex
	networks []netip.Prefix
	read     time.Time
}

// Networks implements underlay.Machine.Networks for the operating system's network.
func Networks() []netip.Prefix {
	interfaces.Lock()
	defer interfaces.Unlock()
	if time.Since(interfaces.read).Abs() < time.Second {
		return interfaces.networks
	}
	interfaces.networks = nil
	interfaces.read = time.Now()
	addrs, _ := net.InterfaceAddrs() // on error, no other host counts as a neighbor
	for _, addr := range addrs {
		if prefix, err := netip.ParsePrefix(addr.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			interfaces.networks = append(interfaces.networks, prefix)
		}
	}
	return interfaces.networks
}
