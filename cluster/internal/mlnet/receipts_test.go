package mlnet

import (
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A node that leaves directly after it has joined can still receive acks for its introduction.
func TestLateAckDoesNotCountForLaterReceipts(t *testing.T) {
	transport := new(Transport)
	earlier, later := transport.NewReceipts("self"), transport.NewReceipts("self")
	later.numbers["peer"] = later.first
	for _, r := range []*Receipts{earlier, later} {
		later.noteReceived(wire.Message(wire.KindAck, "SeqNo", r.first))
		if _, ok := later.Ack("peer"); ok != (r == later) {
			t.Errorf("ack with number %#x: got counted %v, want %v", r.first, ok, r == later)
		}
	}
}
