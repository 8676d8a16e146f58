package wire

import "encoding/binary"

// A link is a control connection on which the dialer makes calls to the other node's gossip consumer. Its FrameLink is
// answered with an empty FrameWelcome, or with a FrameRefusal.
const (
	FrameLink     = 27 // a LinkHello
	FrameCallPart = 28 // a CallPart that is continued in the next one; the other end answers with an empty FrameTaken
	FrameCall     = 29 // the last CallPart of a request, or of its reply
	FrameCancel   = 30 // the CallPart, without a body, of a request whose caller has stopped waiting
)

// LinkHello names the two ends of a link. It is encoded as From and To.
type LinkHello struct{ From, To Instance }

func (h LinkHello) Append(b []byte) []byte { return h.To.append(h.From.append(b)) }

func ParseLinkHello(body []byte) (LinkHello, error) {
	r := &reader{b: body}
	h := LinkHello{From: r.instance(), To: r.instance()}
	r.malformed = h.From.invalid() || h.To.invalid()
	return result(r, h)
}

// CallPart is a request or a reply, or a part of one. It is encoded as ID (8), Tag (4) and Body.
type CallPart struct {
	ID   uint64
	Tag  uint32 // in a request, the timeout in milliseconds or 0; in a reply, the wirefmt.Status
	Body []byte // in a reply that reports an error, its text
}

func (p CallPart) Head() []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(make([]byte, 0, 12), p.ID), p.Tag)
}

// ParseCallPart returns a part that aliases body.
func ParseCallPart(body []byte) (CallPart, error) {
	r := &reader{b: body}
	p := CallPart{ID: r.number(8), Tag: uint32(r.number(4))}
	p.Body = r.b
	return result(r, p)
}

// MsgOffer is the kind of user message that carries an Offer.
const MsgOffer = 14

// Offer invites a node to fetch the broadcasts that it lacks from the member From, if its own digest differs. If For is
// not 0, it instead asks the node to make such an offer to the member For. Each field is encoded in 8 bytes.
type Offer struct{ From, Digest, For uint64 }

func (o Offer) Msg() []byte {
	return UserMsg(MsgOffer, binary.BigEndian.AppendUint64(appendPair(nil, o.From, o.Digest), o.For))
}

func ParseOffer(payload []byte) (Offer, error) {
	r := &reader{b: payload}
	o := Offer{From: r.number(8), Digest: r.number(8), For: r.number(8)}
	return result(r, o)
}
