package api

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Delivery is a message to be sent. Its Kind determines when Sender.Deliver returns:
//
//	KindSend       when the receiver has handled it
//	KindRequest    with the receiver's reply
//	KindPush       when it is queued for the receiver
//	KindOutbox     when it is on the agent's disk
//	KindBroadcast  when it is queued, or if it is reliable, when all members have answered
//	KindPublish    when it is queued for the subscribers, or with Acked when they have answered
type Delivery struct {
	Kind string
	SendOptions
	Headers codec.Headers
	Body    []byte

	Trace  bool // KindSend: measure the duration of each step
	DryRun bool // with Trace: ping the receiver and check its listener, but deliver nothing

	// First is the first attempt, if a session has already started it. If First is nil, Deliver starts one.
	First Attempt

	Put wiring.PutOptions // KindOutbox: set within the agent, never by a client
}

func (d Delivery) IsGossip() bool {
	return d.Kind == KindBroadcast && !d.Reliable && d.Node == "" && d.Headers.IsZero()
}

// Result is the result of a Delivery. Member and Steps may be set even if there is an error.
type Result struct {
	Member    string    // the group member that handled, or may have handled, a send or request
	Reply     []byte    // KindRequest
	Steps     []Step    // with Trace
	Stored    Stored    // KindOutbox
	Receipt   Receipt   // KindBroadcast
	Published Published // KindPublish
}

// Check returns a fault if the receipt of a broadcast or publish reports a failure. Deliver does not make this check,
// so that its caller can show the receipt in either case.
func (d Delivery) Check(r Result) error {
	switch d.Kind {
	case KindBroadcast:
		return r.Receipt.check(d.SendOptions)
	case KindPublish:
		return r.Published.check(d.SendOptions)
	}
	return nil
}

// Outcomes of a message that has not failed.
const (
	OutcomeHandled = "handled"
	OutcomeQueued  = "queued"
	OutcomeStored  = "stored"
)

func (d Delivery) Outcome() string {
	switch {
	case d.Kind == KindOutbox:
		return OutcomeStored
	case d.Kind == KindPush, d.Kind == KindPublish && !d.Acked, d.IsGossip():
		return OutcomeQueued
	}
	return OutcomeHandled
}

// DefaultTopic is the topic of a message that was sent without one.
const DefaultTopic = "default"

// Sent is the JSON result of a send, at the gateway and on the command line.
type Sent struct {
	Node    string  `json:"node"`
	Group   string  `json:"group,omitempty"`
	Topic   string  `json:"topic"`
	Bytes   int     `json:"bytes"`
	Outcome string  `json:"outcome"` // handled, queued or stored
	Millis  float64 `json:"time_ms"`
}

func UnknownKind(kind string) *Fault {
	return NewFault(CodeUsage, NotDelivered, fmt.Sprintf("a message of kind %q cannot be sent from here (%s)", kind, NotDelivered), nil)
}
