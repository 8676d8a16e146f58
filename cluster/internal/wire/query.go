package wire

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"time"
)

// A Query asks a member about its cluster without joining it. It is sent in a FrameCheck, after the fields of an empty
// Check. The member responds with FrameChecked, followed by these frames.
const (
	FrameView     = 64 // a View
	FrameDeparted = 65 // a Departed; sent View.Departed times
)

// Query is encoded as the requester's short name, WantDeparted (1 byte), and optionally Instance (8), Epoch (8) and
// Holder.
type Query struct {
	Asker        string
	WantDeparted bool

	// Instance and Epoch are set if the requester claims its name, and asks for View.Holder.
	Instance, Epoch uint64

	// Holder is set if a running node in the requester's cluster has the responding node's name.
	Holder ViewMember
}

// queryPrefix is an empty Check with an empty key.
var queryPrefix = append(Check{}.Append(nil), 0)

func (q Query) Append(b []byte) []byte {
	b = appendBool(appendShort(append(b, queryPrefix...), q.Asker), q.WantDeparted)
	b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, q.Instance), q.Epoch)
	return appendAddr(q.Holder.append(b), q.Holder.Addr)
}

// ParseQuery decodes the body of a FrameCheck. It fails for an ordinary Check.
func ParseQuery(b []byte) (Query, error) {
	rest, isQuery := bytes.CutPrefix(b, queryPrefix)
	r := &reader{b: rest, malformed: !isQuery}
	q := Query{Asker: r.name(), WantDeparted: r.number(1) == 1}
	if len(r.b) > 0 {
		q.Instance, q.Epoch, q.Holder = r.number(8), r.number(8), ViewMember{r.instance(), r.addr()}
	}
	return result(r, q)
}

const MaxViewEntries = 64

// View answers a Query. It is encoded as two flags (1 byte each), a count (1) and that many ViewMembers, a count (1)
// and that many addresses, Departed (4), and optionally IsStranded (1), Instance (8), IsNewcomer (1), Holder and
// NameWasFreed (1).
type View struct {
	KnowsAsker   bool             // a node with the requester's name is or was in this cluster
	HasJoined    bool             // the responding node has joined one of its seeds, or is doing so
	Members      []ViewMember     // the first live members, sorted by name
	Seeds        []netip.AddrPort // the responding node's seeds
	Departed     uint32           // number of FrameDeparted frames that follow
	IsStranded   bool             // the responding node expects other nodes, and has met none since it started
	Instance     uint64           // the responding node's
	IsNewcomer   bool             // the responding node has met no other node since it started
	Holder       netip.AddrPort   // the running node that has the name that the requester claims, if any
	NameWasFreed bool             // the cluster knows that name, and its node is down, shutting down or not answering
}

type ViewMember struct {
	Instance
	Addr netip.AddrPort
}

func (v View) Append(b []byte) []byte {
	b = append(appendBool(appendBool(b, v.KnowsAsker), v.HasJoined), byte(len(v.Members)))
	for _, m := range v.Members {
		b = appendAddr(m.append(b), m.Addr)
	}
	b = append(b, byte(len(v.Seeds)))
	for _, addr := range v.Seeds {
		b = appendAddr(b, addr)
	}
	b = appendBool(binary.BigEndian.AppendUint32(b, v.Departed), v.IsStranded)
	b = appendAddr(appendBool(binary.BigEndian.AppendUint64(b, v.Instance), v.IsNewcomer), v.Holder)
	return appendBool(b, v.NameWasFreed)
}

func ParseView(b []byte) (View, error) {
	r := &reader{b: b}
	v := View{KnowsAsker: r.number(1) == 1, HasJoined: r.number(1) == 1}
	count := func() uint64 {
		count := r.number(1)
		r.malformed = r.malformed || count > MaxViewEntries
		return min(count, MaxViewEntries)
	}
	for range count() {
		v.Members = append(v.Members, ViewMember{r.instance(), r.addr()})
	}
	for range count() {
		v.Seeds = append(v.Seeds, r.addr())
	}
	v.Departed = uint32(r.number(4))
	v.IsStranded = len(r.b) > 0 && r.number(1) == 1
	if len(r.b) > 0 {
		v.Instance, v.IsNewcomer, v.Holder, v.NameWasFreed = r.number(8), r.number(1) == 1, r.addr(), r.number(1) == 1
	}
	return result(r, v)
}

// Departed describes a node that is not alive. It is encoded as the short name, Status (1), the age in milliseconds
// (4), an address, and two sized fields.
type Departed struct {
	Name        string
	Status      byte
	Age         time.Duration  // time since the departure; relative, so that clocks need not agree
	Addr        netip.AddrPort // needed because an unsigned record has no address
	Record      []byte         // empty if the node left too long ago to be listed
	Certificate []byte         // in DER; set if the record's seal has only the fingerprint
}

const (
	DepartedLeft     = 1
	DepartedFailed   = 2
	DepartedPresumed = 3 // the node was alive before some other node restarted, and has not been found since
)

func (d Departed) Append(b []byte) []byte {
	b = append(appendShort(b, d.Name), d.Status)
	b = binary.BigEndian.AppendUint32(b, uint32(min(max(d.Age.Milliseconds(), 0), 1<<32-1)))
	return append(append(appendAddr(b, d.Addr), Sized(d.Record)...), Sized(d.Certificate)...)
}

// ParseDeparted decodes a Departed. The result aliases b.
func ParseDeparted(b []byte) (Departed, error) {
	r := &reader{b: b}
	return result(r, Departed{
		Name: r.name(), Status: byte(r.number(1)), Age: time.Duration(r.number(4)) * time.Millisecond,
		Addr: r.addr(), Record: r.sized(2), Certificate: r.sized(2),
	})
}
