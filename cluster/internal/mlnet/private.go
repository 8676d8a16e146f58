package mlnet

import (
	"bytes"
	"errors"
	"iter"
	"net"
	"net/netip"

	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

// A private node (see underlay.Binding) talks only to processes of its own user. For TCP, the kernel identifies the peer.
// The source of a UDP packet proves nothing, because any user can send from any loopback address. A private node
// therefore gossips a random cookie, which only its own user can learn, and expects it at the start of each packet.

// Cookies looks up the cookies of a node and its peers. The cookie of a node that is not private is empty.
type Cookies interface {
	// For returns the cookie that starts a packet to addr. key identifies the receiver, and may be empty.
	For(key string, addr netip.AddrPort) string

	// From yields the cookies that may start a packet from addr.
	From(addr netip.AddrPort) iter.Seq[string]

	// HasOpenMember reports whether a live node of the cluster is not private.
	HasOpenMember() bool
}

// judgeCaller implements localuser.Judge. A node that is not private may hang up before its stream has been accepted,
// and then cannot be identified. Admitting that stream loses nothing, because anyone can join through such a node.
func (cfg Config) judgeCaller(peer net.Addr, err error) (admit bool) {
	if err == localuser.ErrClosed && cfg.Cookies.HasOpenMember() {
		return true
	}
	cfg.OnReject(peer, err)
	return false
}

// ErrNoCookie is routine after a restart, because members still send the cookie of the previous instance.
var ErrNoCookie = errors.New("the packet lacks this node's cookie")

// writePacket encrypts a packet for the instance with the given key, and sends it.
func (t *Transport) writePacket(packet []byte, key string, to netip.AddrPort) error {
	// A node holds its UDP port for as long as it listens on the TCP port. After that, another user may take it.
	if tcp.CheckReceiver(t.Binding, to) != nil {
		return nil // like any packet to a node that is gone, it is lost
	}
	packet = t.Keys().Encrypt(packet)
	if t.Cookies != nil && to.Addr().IsLoopback() {
		packet = append([]byte(t.Cookies.For(key, to)), packet...)
	}
	_, err := t.udp.WriteToUDPAddrPort(packet, to)
	return err
}

// openPacket is the reverse of writePacket.
func (t *Transport) openPacket(packet []byte, from netip.AddrPort) ([]byte, error) {
	if t.Cookies == nil {
		return t.Keys().Decrypt(packet)
	}
	for cookie := range t.Cookies.From(from) {
		if rest, ok := bytes.CutPrefix(packet, []byte(cookie)); ok {
			return t.Keys().Decrypt(rest)
		}
	}
	return nil, ErrNoCookie
}
