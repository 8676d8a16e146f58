package api

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// CheckOptions returns a fault if the options of t do not go together, or do not fit op. Every entry point uses it.
//
// op is the kind of a message, or another call to one receiver, such as "ping", which has the options of a send.
func (t Target) CheckOptions(op string) error {
	if !t.HasOptions() {
		return nil
	}
	why, next := t.findConflict(op)
	if why == "" {
		return nil
	}
	if t.Node != "" {
		op += " to " + display.Word(t.Node)
	}
	return Explain(CodeUsage, NotDelivered, fmt.Sprintf(wiretext.Failed+"%s", op, NotDelivered, why), next, nil)
}

// findConflict returns an empty reason if there is none.
func (t Target) findConflict(kind string) (why string, next Advice) {
	if !slices.Contains(allKinds, kind) {
		kind = KindSend
	}
	isStored, toGroup := kind == KindOutbox, t.Group() != ""
	switch {
	case t.Key != "" && !OptionKey.fits(kind):
		return "a repeated " + kind + " is handled again, even with a key", Advise("omit %s, or use send", OptionKey)
	case t.Owner != "" && isStored:
		return "a stored message goes to any free member", Advise("omit %s, or send to a node", OptionOwner)
	case t.Force && !isStored:
		return "the message is not stored", Advise("%s requires %s", OptionForce, optionOutbox)
	case t.Once && !isStored:
		return "the message is not stored", Advise("%s requires %s and a group such as @workers", optionOnce, optionOutbox)
	case t.IsJob() && !isStored:
		return "the message is not stored", Advise("%s, %s, %s and %s require %s", OptionResult, optionDelay, optionAt, OptionAttempts, optionOutbox)
	}
	for _, o := range options {
		if !o.fits(kind) && !reflect.ValueOf(o.field(&t)).Elem().IsZero() {
			return "an option does not apply to this kind of message", Advise("%s is only for %s", o, strings.Join(o.public, ", "))
		}
	}
	switch {
	case t.Once && !toGroup:
		return "the receiver is not a group", Advise("%s requires a group such as @workers, where more than one member could get the message", optionOnce)
	case t.Once && t.Idempotent:
		return "one option forbids a second attempt, and another allows it", Advise("omit %s or %s", optionOnce, optionIdempotent)
	case t.Owner != "" && !toGroup:
		return "the receiver is not a group", Advise("%s selects a member of a group, so write the group with its @, as in @workers", OptionOwner)
	case t.Key != "" && toGroup && t.Owner == "" && !isStored:
		return "each member remembers only its own idempotency keys", Advise("to use a key with a group, also set %s, or send to a node", OptionOwner)
	}
	return t.findJobConflict()
}

// fits reports whether a kind of message may have o at any entry point.
func (o Option) fits(kind string) bool {
	return slices.Contains(o.public, kind) || slices.Contains(o.local, kind)
}
