package cli

import (
	"cmp"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// sent is the JSON result of send, request and push.
type sent struct {
	api.Sent
	Size int `json:"size"` // Bytes again, under the name that received messages have

	*api.Stored // with --outbox

	// The reply to a request is one of these.
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

// sentOf describes a message that has succeeded.
func sentOf(d api.Delivery, r api.Result, took time.Duration) sent {
	s := sent{Size: len(d.Body)}
	s.Sent = api.Sent{Node: cmp.Or(r.Member, d.Node), Topic: d.Topic, Bytes: len(d.Body), Outcome: d.Outcome(), Millis: millis(took)}
	switch d.Kind {
	case api.KindSend:
		s.Group = d.Group()
	case api.KindRequest:
		s.Group = d.Group()
		s.Body, s.Base64 = api.BodyText(r.Reply)
	case api.KindOutbox:
		s.Stored = &r.Stored
	}
	return s
}
