package api

import (
	"time"
)

// Pair identifies the two nodes of a round trip measurement.
type Pair struct {
	From string `json:"from,omitempty"` // empty means the local node
	To   string `json:"to"`
}

// Trace is the response of the control socket to a Delivery with Trace.
type Trace struct {
	Steps []Step `json:"steps"`
	Fault *Fault `json:"fault,omitempty"`
}

type Step struct {
	Name   string        `json:"name"`
	End    time.Duration `json:"end"` // time since the trace started
	Detail string        `json:"detail,omitempty"`
	Error  string        `json:"error,omitempty"`
}
