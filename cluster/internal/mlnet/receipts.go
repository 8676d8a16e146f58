package mlnet

import (
	"net/netip"
	"sync"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// receiptBits keeps the sequence numbers of Receipts apart from those of memberlist and of padded probes.
const receiptBits = paddedBit | 1<<30

// receiptRange is how many sequence numbers each Receipts has. Each new Receipts uses a different range, so that it
// ignores late acks meant for its predecessor.
const receiptRange = 1 << 20

// Receipts sends packets that their receivers acknowledge. Each packet includes a memberlist ping, which every peer
// answers, so an ack proves that the other messages of the packet have arrived too.
type Receipts struct {
	transport *Transport
	self      string // the key of this instance
	first     uint32 // the start of the range of sequence numbers
	arrived   await.Notifier

	mu       sync.Mutex
	numbers  map[string]uint32 // by instance key; retransmissions reuse the number, so a late ack counts
	payloads map[uint32][]byte // payloads of the latest acks
}

// NewReceipts makes any earlier Receipts of the transport stop receiving acks. self is this instance's key.
func (t *Transport) NewReceipts(self string) *Receipts {
	r := &Receipts{transport: t, self: self, first: receiptBits, numbers: make(map[string]uint32), payloads: make(map[uint32][]byte)}
	if earlier := t.receipts.Load(); earlier != nil {
		r.first |= earlier.first + receiptRange
	}
	t.receipts.Store(r)
	return r
}

// Send sends the user message msg to the instance with the given key, and discards any earlier ack from that instance.
// It adds the memberlist message extra if the packet stays within limit bytes. Either message may be nil.
func (r *Receipts) Send(key string, to netip.AddrPort, msg, extra []byte, limit int) {
	r.mu.Lock()
	number, known := r.numbers[key]
	if !known {
		number = r.first + uint32(len(r.numbers))
		r.numbers[key] = number
	}
	delete(r.payloads, number)
	r.mu.Unlock()

	// The ping is last, so that the receiver has queued the other messages when it answers.
	messages := [][]byte{extra}
	if msg != nil {
		messages = append(messages, append([]byte{wire.KindUser}, msg...))
	}
	messages = append(messages, wire.Message(wire.KindPing, "SeqNo", number, "Node", key, "SourceNode", r.self))
	packet := wire.Packet(r.transport.Label, messages)
	if extra == nil || len(packet) > limit {
		packet = wire.Packet(r.transport.Label, messages[1:])
	}
	_, _ = r.transport.WriteToAddress(packet, memberlist.Address{Name: key, Addr: to.String()}) // best effort
}

// Ack returns the payload of the ack received from an instance since the last Send to that instance.
func (r *Receipts) Ack(key string) (payload []byte, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	payload, ok = r.payloads[r.numbers[key]]
	return payload, ok
}

// Next returns a channel that is closed when the next ack arrives.
func (r *Receipts) Next() <-chan struct{} { return r.arrived.Next() }

// r may be nil.
func (r *Receipts) noteReceived(packet []byte) {
	if r == nil {
		return
	}
	number, ok := wire.ProbeNumber(packet, wire.KindAck)
	r.mu.Lock()
	defer r.mu.Unlock()
	if ok && number-r.first < uint32(len(r.numbers)) {
		r.payloads[number] = wire.AckPayload(packet)
		r.arrived.Notify()
	}
}
