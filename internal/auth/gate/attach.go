package gate

import (
	"crypto/x509"
	"runtime"
	"sync"
	"weak"
)

// gates has the Gate of each *identity.Identity. A socket may have been given nothing of its node but that.
var gates sync.Map

// Attach makes g the gate of all that use id. It stays so after End, so that a shut gate has no way around it.
func Attach[Identity any](id *Identity, g *Gate) {
	var key any = weak.Make(id)
	if _, replaced := gates.Swap(key, g); !replaced {
		runtime.AddCleanup(id, gates.Delete, key)
	}
}

// Of returns the gate that is attached to id, or nil.
func Of[Identity any](id *Identity) *Gate {
	attached, _ := gates.Load(weak.Make(id))
	g, _ := attached.(*Gate)
	return g
}

// Between returns the gate for a connection: g, or nil if the node is connected to itself.
func (g *Gate) Between(own, peer *x509.Certificate) *Gate {
	if own.Equal(peer) {
		return nil
	}
	return g
}
