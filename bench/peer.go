package main

import (
	"encoding/binary"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
)

// kind is what a pair of processes does with its messages.
type kind string

const (
	requests kind = "requests" // each message is answered with a copy of itself
	oneWay   kind = "oneway"   // messages are counted at the receiver

	// Requests for the table of calls.
	burst          kind = "burst"           // many concurrent calls whose handlers wait
	behind         kind = "behind"          // a quick call behind one whose handler waits
	production     kind = "production"      // with a deadline, a header, an interceptor, middleware and a group
	productionWait kind = "production-wait" // the same, with a handler that waits

	// Requests for the table of calls whose body is an order, which is encoded as protobuf unless noted.
	nested     kind = "nested"      // a customer, an address and a few items
	nestedJSON kind = "nested-json" // the same, which Parley encodes with its default codec
	structs    kind = "structs"     // many items
	floats     kind = "floats"      // many readings
	blob       kind = "bytes"       // a large attachment

	named kind = "named" // requests, to several processes that offer a name, where there are names

	streamed kind = "streamed" // messages in order, all of which are acknowledged in the end

	// One process publishes, and another one holds all subscribers.
	fanoutPaced kind = "fanout"      // not far ahead of the slowest, so that nothing is lost
	fanoutFree  kind = "fanout-free" // as fast as it goes
	fanoutLone  kind = "fanout-lone" // one message at a time
)

func (k kind) isFanout() bool { return k == fanoutPaced || k == fanoutFree || k == fanoutLone }

func (k kind) isProduction() bool { return k == production || k == productionWait }

// waits reports whether some handlers wait.
func (k kind) waits() bool { return k == burst || k == behind || k == productionWait }

func (k kind) hasOrders() bool {
	return k == nested || k == nestedJSON || k == structs || k == floats || k == blob
}

// isCall reports whether k is measured only for the table of calls.
func (k kind) isCall() bool { return k.isProduction() || k.waits() || k.hasOrders() }

// callers is how many requests are outstanding in the test of many requests.
const callers = 64

// task is what a process is told to do.
type task struct {
	peer        string
	kind        kind
	size        int // of a message's body, bytes
	outstanding int // requests, or calls for messages that are acknowledged
	nodes       int // of the cluster, for peers that have one; subscribers; processes that offer a name
	helper      string
	receiver    string // address, for the sender; of those that offer a name all, with commas

	profileDir, profileName string // for the CPU profiles of the processes; not passed to them as arguments
}

// A peer is one way to carry messages from one process to another.
type peer interface {
	// receive listens, answers requests and counts one-way messages in s until the
	// process ends. It returns the address for the task of the sender.
	receive(t task, s *sink) (addr string, err error)
	// connect connects to t.receiver.
	connect(t task) (sender, error)
}

// A helper is a peer that needs a third process: a broker, or further nodes.
type helper interface {
	help(t task) (addr string, err error)
}

// A sender is the sending end of a connection.
type sender interface {
	// caller returns a function that makes a round trip, or of messages that are
	// acknowledged one that returns body itself when it is. Each function is used by one
	// goroutine, and many functions at once.
	caller() (roundTrip, error)
	// push sends body one way. It is used by one goroutine.
	push(body []byte) error
	// flush sends out what push has kept back, and waits until it is acknowledged where
	// messages are.
	flush() error
	close()
}

// A roundTrip sends body and returns the reply, which may be changed by the next call.
type roundTrip func(body []byte) (reply []byte, err error)

// A meeter is a sender that knows peers it has never talked to.
type meeter interface {
	// meet makes the first round trip to another peer each time, and returns false
	// when there is none left.
	meet(body []byte) (reply []byte, ok bool, err error)
}

// A pipeliner makes round trips with one goroutine that keeps many outstanding.
type pipeliner interface {
	pipeline(body []byte, outstanding int, stopped func() bool) (count int, samples []uint32, err error)
}

// ours are the peers that this program carries out itself, by name; id is who the process is
// when its peer is a secured one. Those in C are in native.go.
func ours(id *identity.Identity) map[string]peer {
	return map[string]peer{
		"raw":           raw{},
		"raw-own":       raw{own: true},
		"raw-tls":       raw{identity: id},
		"raw-1":         rawPipeline{},
		"mangos":        mangosPeer{scheme: "tcp"},
		"mangos-sp":     mangosPeer{scheme: sp.Scheme},
		"mangos-tls":    mangosPeer{scheme: "tls+tcp", identity: id},
		"nats":          natsPeer{},
		"nats-tls":      natsPeer{id},
		"jetstream":     jetstreamPeer{},
		"grpc":          grpcPeer{},
		"grpc-tls":      grpcPeer{id},
		"memberlist":    memberlistPeer{},
		"sp":            spPeer{},
		"sp-tls":        spPeer{identity: id},
		"sp-poll":       spPeer{poll: 50 * time.Microsecond},
		"sp-roles":      spRoles{},
		"sp-name":       spName{},
		"sp-least":      spName{balance: sp.LeastInFlight},
		"sp-near":       spName{balance: sp.Nearest},
		"sp-moves":      spName{moves: true},
		"unicast":       unicastPeer{},
		"unicast-tls":   unicastPeer{secured: true},
		"unicast-own":   unicastPeer{own: true},
		"ask":           askPeer{},
		"ask-tls":       askPeer{secured: true},
		"unicast-20to1": crowdPeer{senders: crowd, receivers: 1},
		"unicast-1to20": crowdPeer{senders: 1, receivers: crowd},
	}
}

// A body begins with a byte that is 0, and 1 in the last one-way message of a run,
// which then says how many there were.

func lastBody(size int, count uint64) []byte {
	b := make([]byte, size)
	b[0] = 1
	binary.LittleEndian.PutUint64(b[1:], count)
	return b
}

// sink counts one-way messages and tells when all have come, in whatever order. It
// is used by one goroutine at a time.
type sink struct {
	count, want uint64
	done        func(count uint64)
	_           [40]byte // fills the cache line
}

func (s *sink) take(body []byte) {
	s.count++
	if body[0] != 0 {
		s.want = binary.LittleEndian.Uint64(body[1:])
	}
	if s.count == s.want {
		s.done(s.count)
		s.count, s.want = 0, 0
	}
}
