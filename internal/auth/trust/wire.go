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

// Protocol is the ALPN protocol of a greeting. Each message is a four-byte big-endian length followed by JSON:
//
//	caller: hello
//	peer:   answer
//	caller: update, if the peer lacks something
//	peer:   answer, with only its new knowledge and any refusal
//
// A caller that is rejected may also send the update (admit.go), and then greets again.
const Protocol = "parley/greeting"

// protocolCertified is the ALPN protocol that marks a caller with a certificate. The gossip port rejects a greeting
// that does not also offer it.
const protocolCertified = "parley/certified"

// hello starts a greeting. It is sent before the peer is authenticated, so it contains no secrets.
type hello struct {
	Knows    knowledge  `json:"knows"`
	Register bool       `json:"register,omitempty"` // request the whole register, not only its essential entries
	Renew    *renewal   `json:"renew,omitempty"`
	Leaves   *leafQuery `json:"leaves,omitempty"`
	Follower bool       `json:"follower,omitempty"` // withhold a large change; see lead.go

	// The remaining fields are local options, and are not sent.
	publishes      bool
	offersRegister bool // send the update even if it contains only register entries
	avoidsDeltas   bool // a delta has failed, so use whole editions
	isRepeated     bool // accept a large change even if another greeting is the leader
}

type renewal struct {
	Clock int64  `json:"clock"`         // current time on the requesting node, in Unix seconds
	For   []byte `json:"for,omitempty"` // that node's certificate, if the caller is forwarding its request
}

// knowledge summarizes a node's charter and revocation lists, so that a peer can tell what it lacks.
type knowledge struct {
	Charter  charter.Summary `json:"charter,omitempty"`
	Lists    []byte          `json:"lists,omitempty"` // hash of the published revocation lists
	LacksKey bool            `json:"lacks_key,omitempty"`

	Deltas bool         `json:"deltas,omitempty"` // the node accepts a charter.Delta
	Former []charter.ID `json:"former,omitempty"` // digest prefixes of the node's most recent earlier charters
}

// maxFormer is the maximum length of knowledge.Former. A peer that is more editions behind cannot tell that its edition
// is outdated, and sends it needlessly.
const maxFormer = 4

// agrees reports whether both nodes have the same revocations.
func (k knowledge) agrees(other knowledge) bool {
	return k.Charter.SameCharter(other.Charter) && bytes.Equal(k.Lists, other.Lists)
}

func hashOf(lists []byte) []byte {
	sum := sha256.Sum256(lists)
	return sum[:]
}

// update contains the charter data and revocation lists that the receiver lacks. Each part is signed, or its digest is
// in a signed edition.
type update struct {
	charter.Bundle
	Lists []byte `json:"lists,omitempty"`

	// Published means that the sender delivers the edition to every member, so the receiver need not broadcast it.
	Published bool `json:"published,omitempty"`
}

type answer struct {
	Refusal  *Refusal         `json:"refusal,omitempty"` // why the caller, its renewal or its update was rejected
	Knows    *knowledge       `json:"knows,omitempty"`   // nil if no update is wanted
	Update   update           `json:"update"`
	NodeCert []byte           `json:"pass,omitempty"`
	Members  []netip.AddrPort `json:"members,omitempty"`
	Gossip   GossipKey        `json:"gossip,omitzero"`  // the key that the answering node sends with
	Leaves   *leafReport      `json:"leaves,omitempty"` // answers hello.Leaves

	// Withheld means that the rest of the answer was omitted because of hello.Follower.
	Withheld bool `json:"withheld,omitempty"`

	// Uptime is sent only to members.
	Uptime time.Duration `json:"uptime,omitempty"`
}

// asksForOffer reports whether the answer rejects a non-member but invites it to send an update. Use it only on this
// node's own answers, because it relies on Uptime being set for every member.
func (a answer) asksForOffer() bool { return a.Knows != nil && a.Uptime == 0 }

type Refusal struct {
	Reason string `json:"reason"`
	Final  bool   `json:"final,omitempty"` // the node should not retry; see refusalOf

	// Busy means that an issuer seems to be overloaded.
	Busy bool `json:"busy,omitempty"`

	// OnlyName means that the caller's name is revoked, and that its invitation works for other names.
	OnlyName bool `json:"only_name,omitempty"`
}

func (r *Refusal) Error() string { return fmt.Sprintf("reports %.400q", r.Reason) }

const (
	// smallMessage is the size limit of a hello. Other messages may be larger, but must then call channel.reserve.
	smallMessage = 16 << 10

	// Messages are transferred in chunks, and a greeting fails if one chunk takes longer than chunkTimeout. This
	// tolerates a low-bandwidth link.
	chunkSize    = 16 << 10
	chunkTimeout = 15 * time.Second

	// A malicious peer could stretch a greeting for hours by sending each chunk just in time. A caller therefore gives
	// up after maxGreeting. Some requests that another node could serve are limited to briefGreeting.
	maxGreeting   = 5 * time.Minute
	briefGreeting = 2 * chunkTimeout
)

var (
	errBusy = errors.New("it is busy with other large messages")
	errSlow = errors.New("it did not finish its response in time")
)

type channel struct {
	conn    net.Conn
	reserve func(size int) bool // reserves memory until the greeting is over; nil means no limit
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

func IsGreeting(conn net.Conn) bool {
	c, ok := conn.(*tls.Conn)
	return ok && c.ConnectionState().NegotiatedProtocol == Protocol
}
