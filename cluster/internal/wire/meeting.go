package wire

import "net/netip"

// A meeting is the hole punching handshake between two leaves. It starts as a relayed connection whose ConnectRequest
// has FlagHolePunch:
//
//	leaf to home      Meets, instead of Accepted
//	home to both      Meets, and a sized Introduction that is encrypted with the gossip key
//	                  both dial each other, from the ports that the home has seen
//	caller to leaf    on that connection: a PreambleToken
//	leaf to caller    on that connection: Accepted
//	caller to leaf    Accepted, on whichever of the two connections the caller keeps

// Introduction tells two leaves the addresses at which their home sees them. It is encoded as two addresses, Copies (1
// byte), and a sized seal.
type Introduction struct {
	Caller, Leaf netip.AddrPort
	Copies       bool   // the home will relay if hole punching fails
	Seal         []byte // the home's signature over the ConnectRequest's token and Signed
}

func (i Introduction) Signed() []byte {
	return appendBool(appendAddr(appendAddr(nil, i.Caller), i.Leaf), i.Copies)
}

func (i Introduction) Append(b []byte) []byte {
	return append(append(b, i.Signed()...), Sized(i.Seal)...)
}

// ParseIntroduction decodes an Introduction. The result aliases b.
func ParseIntroduction(b []byte) (Introduction, error) {
	r := &reader{b: b}
	return result(r, Introduction{Caller: r.addr(), Leaf: r.addr(), Copies: r.number(1) == 1, Seal: r.sized(2)})
}
