package cli

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

// sent is the JSON result of send, request and push.
type sent struct {
	api.Sent
	Size int `json:"size"` // same as Bytes, under the name that received messages use

	*api.Stored // with --outbox

	// The reply to a request is in Body if it is text, and otherwise in Base64.
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

func sentOf(d api.Delivery, r api.Result, took time.Duration) sent {
	s := sent{Size: len(d.Body),
		Sent: api.Sent{Node: cmp.Or(r.Member, d.Node), Topic: d.Topic, Bytes: len(d.Body), Outcome: d.Outcome(), Millis: millis(took)}}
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

// receiptLine is the JSON result of a broadcast or a file copy at one node.
type receiptLine struct {
	Node    string   `json:"node"`
	Outcome string   `json:"outcome"` // handled, written, copied, NOT DELIVERED, UNKNOWN or HANDLER FAILED
	Error   string   `json:"error,omitempty"`
	Code    api.Code `json:"code,omitempty"`

	File     string `json:"file,omitempty"` // local path
	Path     string `json:"path,omitempty"` // path at the receiver
	SHA256   string `json:"sha256,omitempty"`
	TimeKept *bool  `json:"time_kept,omitempty"` // the modification time was preserved; nil without --preserve
}

func failureLines(missed map[string]api.Failure) (lines []receiptLine) {
	for n, f := range missed {
		lines = append(lines, receiptLine{Node: n, Outcome: f.Outcome, Error: f.Error, Code: f.Code})
	}
	return lines
}

func printReceipt(c *command.Invocation, lines []receiptLine, asJSON bool) error {
	slices.SortStableFunc(lines, func(a, b receiptLine) int { return strings.Compare(a.Node, b.Node) })
	if asJSON {
		return printEach(c, lines)
	}
	var rows [][]cell
	for _, l := range lines {
		colour := green
		if l.Error != "" {
			colour = red
		}
		rows = append(rows, []cell{{l.Node, bold}, {l.Outcome, colour}, {l.Error, plain}})
	}
	printTable(c, rows)
	return nil
}
