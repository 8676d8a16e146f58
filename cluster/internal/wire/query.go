package wire

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"time"
)

// A Query asks a member about its cluster without joining it. It travels in a FrameCheck, behind the fields of a Check
// that requests nothing, so an earlier release answers with FrameChecked and hangs up. A release that knows queries
// follows FrameChecked with these frames.
const (
	FrameView     = 64 // a View
	FrameDeparted = 65 // a Departed, View.Departed times
)

// Query has the asker's short name, and 1 if it wants the departed members.
type Query struct {
	Asker        string
	WantDeparted bool
}

// queryPrefix is an empty Check with an empty key.
var queryPrefix = append(Check{}.Append(nil), 0)

// Append appends the body of the FrameCheck.
func (q Query) Append(b []byte) []byte {
	return appendBool(appendShort(append(b, queryPrefix...), q.Asker), q.WantDeparted)
}

// ParseQuery decodes the body of a FrameCheck. It fails for an ordinary Check.
func ParseQuery(b []byte) (Query, error) {
	rest, isQuery := bytes.CutPrefix(b, queryPrefix)
	r := &reader{b: rest, malformed: !isQuery}
	return result(r, Query{Asker: r.name(), WantDeparted: r.number(1) == 1})
}

// View answers a Query: a short name, two flags (1 each), and a count (4).
type View struct {
	Oldest     string // the live member that has run longest
	KnowsAsker bool   // the asker is or was a member of this cluster
	HasSeed    bool   // a seed of the answering node is another live member
	Departed   uint32 // frames that follow
}

// Append appends the encoding of v.
func (v View) Append(b []byte) []byte {
	b = appendBool(appendBool(appendShort(b, v.Oldest), v.KnowsAsker), v.HasSeed)
	return binary.BigEndian.AppendUint32(b, v.Departed)
}

// ParseView decodes a View.
func ParseView(b []byte) (View, error) {
	r := &reader{b: b}
	return result(r, View{Oldest: r.name(), KnowsAsker: r.number(1) == 1, HasSeed: r.number(1) == 1, Departed: uint32(r.number(4))})
}

// Departed is a node that failed or left: 1 if it left, the age in milliseconds (4), an address, and two sized fields.
type Departed struct {
	Left        bool
	Age         time.Duration  // since it departed, so that the clocks need not agree
	Addr        netip.AddrPort // an unsigned record has none
	Record      []byte
	Certificate []byte // in DER, if the record's seal only names it
}

// Append appends the encoding of d.
func (d Departed) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(appendBool(b, d.Left), uint32(min(max(d.Age.Milliseconds(), 0), 1<<32-1)))
	return append(append(appendAddr(b, d.Addr), Sized(d.Record)...), Sized(d.Certificate)...)
}

// ParseDeparted decodes a Departed. The result aliases b.
func ParseDeparted(b []byte) (Departed, error) {
	r := &reader{b: b}
	return result(r, Departed{
		Left: r.number(1) == 1, Age: time.Duration(r.number(4)) * time.Millisecond,
		Addr: r.addr(), Record: r.sized(2), Certificate: r.sized(2),
	})
}
