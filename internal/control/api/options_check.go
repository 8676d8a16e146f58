package api

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Syntax is the form in which a caller wrote an option. Values can be combined into a set.
type Syntax uint8

const (
	InFlag   Syntax = 1 << iota // a command-line flag or its environment variable
	InQuery                     // a query parameter, at the gateway or the control socket
	InHeader                    // an HTTP header, at the gateway
	InFrame                     // a field of a frame

	everywhere = InFlag | InQuery | InHeader | InFrame
)

// EmptyError returns the error for an empty value of the option.
func (o Option) EmptyError(in Syntax) error {
	if in == InHeader {
		return o.HeaderError()
	}
	return fmt.Errorf("%s is empty; set a value, or omit it", o.Name)
}

func (o Option) HeaderError() error {
	return fmt.Errorf("the header %s must have a single nonempty value, such as a UUID", o.Header)
}

// Accept applies the option's rules for empty and zero values to its parsed value in t, and may replace that value.
// Call it for each option that the user specified, because t alone cannot distinguish an explicit zero from an omitted
// option. The error starts with the option's name.
func (o Option) Accept(t *SendOptions, in Syntax) error {
	rejectsZero := o.rejectZero&in != 0
	switch v := o.field(t).(type) {
	case *string:
		if *v == "" {
			return o.EmptyError(in)
		}
	case *int: // attempts is the only integer option
		if *v == 0 && rejectsZero {
			return errAttempts
		}
	case *time.Duration:
		if *v <= 0 && rejectsZero {
			return fmt.Errorf("%s is %v; it must be positive", o.Name, *v)
		}
		if *v == 0 {
			*v = o.zeroMeans
		}
	}
	return nil
}

// CheckBroadcastGroup validates the group that a caller specified for a broadcast. An empty group is an error in
// every syntax, because it would otherwise select all nodes.
func CheckBroadcastGroup(group string, in Syntax) error {
	err := valid.Group(group)
	switch {
	case err == nil:
		return nil
	case in == InFlag:
		return fmt.Errorf("--%s: %w", ParamTo, err)
	}
	return fmt.Errorf("invalid %s: %w", ParamTo, err)
}

// CheckOptions returns a fault if the options in t conflict with each other or do not apply to op.
//
// op is a message kind, or the name of another call, such as "ping". Other calls accept the same options as a send.
func (t *SendOptions) CheckOptions(op string) error {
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
	return Failed(CodeUsage, NotDelivered, op, why, next, nil)
}

func (t *SendOptions) findConflict(kind string) (why string, next Advice) {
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
		return "the message is not stored", Advise("%s, %s, %s and %s require %s", OptionResult, OptionDelay, OptionAt, OptionAttempts, optionOutbox)
	}
	for i := range options {
		if o := &options[i]; !o.fits(kind) && o.isSet(t) {
			return "an option does not apply to this kind of message", Advise("%s is only for %s", *o, strings.Join(o.public, ", "))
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

func (o *Option) fits(kind string) bool {
	return slices.Contains(o.public, kind) || slices.Contains(o.local, kind)
}

func (o *Option) isSet(t *SendOptions) bool { return !reflect.ValueOf(o.field(t)).Elem().IsZero() }
