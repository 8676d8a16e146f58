package api

import (
	"fmt"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

type Receipt struct {
	ID       string             `json:"id,omitempty"`      // set for a reliable broadcast
	Reliable bool               `json:"reliable"`          // if false, the message was best-effort, and only Members is set
	Members  int                `json:"members"`           // other nodes that were alive
	Handled  []string           `json:"handled,omitempty"` // nodes whose handler returned nil
	Written  []string           `json:"written,omitempty"` // nodes without a mailbox, which do not acknowledge
	Failed   map[string]Failure `json:"failed,omitempty"`  // by node name

	// Unreached holds the known members that a reliable broadcast was not sent to, by name. Missed determines which of
	// them count as failures. One key may be a group or "*" instead of a name; see IsTarget.
	Unreached map[string]Failure `json:"unreached,omitempty"`
}

type Failure struct {
	Error   string `json:"error"`
	Outcome string `json:"outcome"`          // NotDelivered, Unknown or HandlerFailed
	Code    Code   `json:"code,omitempty"`   // the code that a direct send to this node would have failed with
	Denied  bool   `json:"denied,omitempty"` // the policy does not allow the message

	PlainError string `json:"-"` // Error without the receiver's suggestion, if it has one
}

// Recipients lists the nodes that an operation on all members of a group must reach.
type Recipients struct {
	Alive     []string           `json:"alive"`               // sorted
	Unreached map[string]Failure `json:"unreached,omitempty"` // members that have failed or just left
}

// Missed returns the unreached members that count as failures. If alive is set, members that are down do not count. A
// live node whose group membership is not known yet always counts.
func Missed(unreached map[string]Failure, alive bool) map[string]Failure {
	missed := maps.Clone(unreached)
	if alive {
		maps.DeleteFunc(missed, func(_ string, f Failure) bool { return f.isDown() })
	}
	return missed
}

// IsTarget reports whether a key of an Unreached map is a group or "*" (all nodes), rather than a node name. Such an
// entry, whose code is CodeNoReply, means that some of the addressed nodes may not have been found.
func IsTarget(key string) bool { return key == "*" || protocol.IsGroup(key) }

func CountNodes(unreached map[string]Failure) (count int) {
	for key := range unreached {
		if !IsTarget(key) {
			count++
		}
	}
	return count
}

// PartialView returns a fault if op, such as "broadcast", may have missed nodes that could not be looked up (see
// IsTarget), and otherwise nil. known is the number of nodes that were found, and failed is how many of those failed.
func PartialView(op string, unreached map[string]Failure, failed, known int) *Fault {
	for key := range unreached {
		if IsTarget(key) {
			reason := fmt.Sprintf("%s is incomplete: it succeeded for %d of %s, but others may exist", op, known-failed, display.Count(known, "known node"))
			return Explain(CodePartial, "", reason, Advise("%s. Check this machine's connection to the members, or repeat it on a member", SeeReceipt{}), nil)
		}
	}
	return nil
}

// isDown reports whether an unreached member has failed or left.
func (f Failure) isDown() bool { return f.Code != CodeNoReply }

// check returns a fault if the broadcast missed a member, or if it was reliable and no handler confirmed it.
func (r Receipt) check(to SendOptions) error {
	unreached := Missed(r.Unreached, to.Alive)
	missed := len(r.Failed) + len(unreached)
	if missed == 0 {
		return r.checkHandled()
	}
	notListening := 0
	for _, failure := range r.Failed {
		if failure.Code == CodeNoListener {
			notListening++
		}
	}
	down := CountNodes(unreached)
	f := PartialView("broadcast", unreached, len(r.Failed)+down, r.Members+down)
	switch {
	case f != nil:
	case notListening > 0 && notListening == r.Members:
		cause := fmt.Sprintf("no node has a listener for topic %q", to.Topic)
		f = Failed(CodeNoListener, NotDelivered, "broadcast", cause, Advise("check %s, or run %s on the receivers", OptionTopic, Command("listen")), nil)
	default:
		next := Advise("use %s to reach one of them individually", Command("send"))
		if len(r.Failed) == 0 && slices.ContainsFunc(slices.Collect(maps.Values(unreached)), Failure.isDown) {
			next = Advise("use %s to ignore members that are down, or %s to remove them", OptionAlive, Command("members --forget"))
		}
		reason := fmt.Sprintf("broadcast failed for %d of %s", missed, display.Count(r.Members+len(unreached), "node"))
		f = Explain(CodePartial, "", reason, Advise("%s, %s", SeeReceipt{}, next), nil)
	}
	f.Receipt = &r
	return f
}

func (r Receipt) checkHandled() error {
	var f *Fault
	switch {
	case !r.Reliable || len(r.Handled) > 0:
		return nil
	case len(r.Written) == 0:
		f = Failed(CodeEmptyGroup, NotDelivered, "broadcast", "no other node is alive", Advise("see %s", Command("members")), nil)
	default:
		// A node in Written may have run a broadcast handler, so the outcome is unknown.
		cause := fmt.Sprintf("no handler confirmed it, and it was only written to %s that cannot acknowledge", display.Count(len(r.Written), "node"))
		f = Failed(CodePartial, Unknown, "broadcast", cause, Advise("%s. A receiver must be an agent, or a program that calls parley.Start", SeeReceipt{}), nil)
	}
	f.Receipt = &r
	return f
}
