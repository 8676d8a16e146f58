package trust

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Protocol is the ALPN protocol of a greeting. Each message is its length in four bytes, big endian, and JSON:
//
//	caller: hello
//	other:  answer
//	caller: update, if the other lacks something
//	other:  answer, with only what it knows now
//
// A caller that is refused may send the update too (admit.go), and then greets again.
const Protocol = "parley/greeting"

// legacyProtocol is the one that releases without greetings choose.
const legacyProtocol = "parley/certified"

// hello goes to a node that is not authenticated yet, and has nothing secret.
type hello struct {
	Knows    knowledge  `json:"knows"`
	Register bool       `json:"register,omitempty"` // send all of it, and not only what the check of passes needs
	Renew    *renewal   `json:"renew,omitempty"`
	Leaves   *leafQuery `json:"leaves,omitempty"`
	Follower bool       `json:"follower,omitempty"` // withhold a large change; see lead.go

	// These options of the caller are not sent.
	publishes      bool // see update.Published
	offersRegister bool // the update is sent even if it has only entries of the register
	avoidsDeltas   bool // one has failed
	isRepeated     bool // it accepts a large change even if another greeting leads
}

// renewal asks for a pass.
type renewal struct {
	Clock int64  `json:"clock"`         // of the node that will use it, in Unix seconds
	For   []byte `json:"for,omitempty"` // that node's certificate, if the caller passes its request on
}

// knowledge describes what a node has.
type knowledge struct {
	Charter  charter.Summary `json:"charter,omitempty"`
	Lists    []byte          `json:"lists,omitempty"` // their hash
	LacksKey bool            `json:"lacks_key,omitempty"`

	// Release 0.4 omits these fields, and gets whole editions.
	Deltas bool         `json:"deltas,omitempty"` // the node accepts a charter.Delta
	Former []charter.ID `json:"former,omitempty"` // the start of the digests of its latest earlier charters
}

// maxFormer is the length of knowledge.Former. A node that is further behind sends its outdated edition in vain.
const maxFormer = 4

// agrees reports whether both have the same revocations.
func (k knowledge) agrees(other knowledge) bool {
	return k.Charter.SameCharter(other.Charter) && bytes.Equal(k.Lists, other.Lists)
}

func hashOf(lists []byte) []byte {
	sum := sha256.Sum256(lists)
	return sum[:]
}

// update is what the receiver lacks. All of it is signed, or named by something signed.
type update struct {
	charter.Bundle
	Lists []byte `json:"lists,omitempty"`

	// Published means that the sender brings the edition to every member, so the receiver need not spread it.
	Published bool `json:"published,omitempty"`
}

type answer struct {
	Refusal  *Refusal         `json:"refusal,omitempty"` // of the caller, of its renewal, or of its update
	Knows    *knowledge       `json:"knows,omitempty"`   // nil if no update is wanted
	Update   update           `json:"update"`
	NodeCert []byte           `json:"pass,omitempty"`
	Members  []netip.AddrPort `json:"members,omitempty"`
	Gossip   GossipKey        `json:"gossip,omitzero"`  // which the node sends with
	Leaves   *leafReport      `json:"leaves,omitempty"` // nil from release 0.4

	// Withheld means that the answer is only this, because of hello.Follower.
	Withheld bool `json:"withheld,omitempty"`

	// Uptime is told to members. It is zero from release 0.4, which does not enforce the withdrawal of a pattern.
	Uptime time.Duration `json:"uptime,omitempty"`
}

// asksForOffer reports whether the answer is to a caller that is no member, and may send an update all the same.
// It is only for this release's own answers, which tell each member the uptime.
func (a answer) asksForOffer() bool { return a.Knows != nil && a.Uptime == 0 }

// Refusal is another node's reason.
type Refusal struct {
	Reason string `json:"reason"`
	Final  bool   `json:"final,omitempty"` // no node that knows as much would say otherwise, now or later

	// Busy means that the issuers have not responded in time.
	Busy bool `json:"busy,omitempty"`

	// OnlyName means that the caller's name is revoked, and that its invitation works for other names.
	OnlyName bool `json:"only_name,omitempty"`
}

func (r *Refusal) Error() string { return fmt.Sprintf("reports %.400q", r.Reason) }

const (
	// smallMessage limits a hello. A larger message needs room in the budget of the node that answers.
	smallMessage = 16 << 10

	// A greeting fails if a piece of a message takes longer than chunkTimeout. So a thin link is no failure.
	chunkSize    = 16 << 10
	chunkTimeout = 15 * time.Second

	// At that pace a thief could take hours. So a caller gives up after maxGreeting, or after briefGreeting if it
	// can ask another node instead.
	maxGreeting   = 5 * time.Minute
	briefGreeting = 2 * chunkTimeout
)

var (
	errBusy = errors.New("it is busy with other large messages")
	errSlow = errors.New("it did not finish its response in time")
)

// channel carries the messages of one greeting.
type channel struct {
	conn    net.Conn
	reserve func(size int) bool // until the greeting ends; nil: there is room
}

func (c channel) reserveMemory(size int) bool {
	return size <= smallMessage || c.reserve == nil || c.reserve(size)
}

func (c channel) send(message any) error {
	body, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if !c.reserveMemory(len(body)) {
		return errBusy
	}
	for part := range slices.Chunk(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...), chunkSize) {
		_ = c.conn.SetDeadline(time.Now().Add(chunkTimeout))
		if _, err := c.conn.Write(part); err != nil {
			return err
		}
	}
	return nil
}

func (c channel) receive(message any, limit uint32) error {
	var size uint32
	_ = c.conn.SetDeadline(time.Now().Add(chunkTimeout))
	if err := binary.Read(c.conn, binary.BigEndian, &size); err != nil {
		return err
	}
	if size > limit {
		return fmt.Errorf("its message is %d bytes, the limit is %d", size, limit)
	}
	if !c.reserveMemory(int(size)) {
		return errBusy
	}
	var body bytes.Buffer
	for body.Len() < int(size) {
		_ = c.conn.SetDeadline(time.Now().Add(chunkTimeout))
		if _, err := io.CopyN(&body, c.conn, int64(min(chunkSize, int(size)-body.Len()))); err != nil {
			return err
		}
	}
	return charter.Decode(body.Bytes(), message)
}

// IsGreeting reports whether a connection has agreed on Protocol.
func IsGreeting(conn net.Conn) bool {
	c, ok := conn.(*tls.Conn)
	return ok && c.ConnectionState().NegotiatedProtocol == Protocol
}
