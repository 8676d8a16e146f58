package client

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// CallOption is an option of a call that sends a message. If an option is invalid or does not apply to the call,
// the call fails with the code "usage" and sends nothing.
type CallOption struct {
	apply func(*outgoing) error
}

type outgoing struct {
	api.Delivery
	headers    []string // alternating names and values
	bestEffort bool
	reportNode *string
	query      *api.Query // receives the options of RequestAll; nil for other calls
}

func option(set func(*outgoing)) CallOption {
	return CallOption{func(m *outgoing) error {
		set(m)
		return nil
	}}
}

// checkedOption returns a CallOption that calls set and then validates the value by the rules of o, which all clients
// share.
func checkedOption(o api.Option, set func(*outgoing)) CallOption {
	return CallOption{func(m *outgoing) error {
		set(m)
		return o.Accept(&m.SendOptions, api.InFrame)
	}}
}

// Header adds a header to a message of any kind. Names are converted to lowercase. A message can have up to 16
// headers, with a total size of 8 KiB.
func Header(name, value string) CallOption {
	return option(func(m *outgoing) { m.headers = append(m.headers, name, value) })
}

// Wait makes Send, Request or Push wait for the node (or a member of the group) and its listener to appear, up to the
// call's deadline. Without Wait, they fail immediately if there is no receiver.
func Wait() CallOption { return option(func(m *outgoing) { m.Wait = true }) }

// Key sets an idempotency key for Send, Request or Put, which makes the call safe to retry after [ErrUnknownOutcome]. A
// retry with the same key returns the first result instead of repeating the work. The key must not be empty.
//
// For Send and Request, a retry fails with [ErrUnknownOutcome] if the receiver has restarted, and a call to a group also
// needs [Owner].
func Key(key string) CallOption {
	return checkedOption(api.OptionKey, func(m *outgoing) { m.Key = api.FitKey(key) })
}

// Owner makes Send, Request or Push select the member of the group that owns key, instead of any free member.
// The key must not be empty.
func Owner(key string) CallOption {
	return checkedOption(api.OptionOwner, func(m *outgoing) { m.Owner = key })
}

// TTL makes the message of Send, Request or Put expire if it has not been handled within d, which must be positive.
func TTL(d time.Duration) CallOption {
	return checkedOption(api.OptionTTL, func(m *outgoing) { m.TTL = d })
}

// Idempotent declares that the message of Send or Request may be handled twice. The agent then retries it if its
// outcome is unknown, for example with another member of the group, and the client retries it if the agent crashes.
func Idempotent() CallOption { return option(func(m *outgoing) { m.Idempotent = true }) }

// ReportNode makes Send or Request store the name of the receiver in *name. For a group, that is the member that
// handled the message or may have handled it. The name is empty if there is no such member.
func ReportNode(name *string) CallOption {
	return CallOption{func(m *outgoing) error {
		if m.Kind != api.KindSend && m.Kind != api.KindRequest || m.query != nil {
			return errors.New("client.ReportNode is only for Send and Request")
		}
		m.reportNode = name
		return nil
	}}
}

// BestEffort makes Broadcast return as soon as the agent has queued the message. Such a message is
// limited to 1 KiB, cannot have headers, and may be lost.
func BestEffort() CallOption { return option(func(m *outgoing) { m.bestEffort = true }) }

// AliveOnly makes Broadcast or BroadcastTo ignore members that are down, instead of failing with [ErrIncomplete].
// It makes RequestAll omit them.
func AliveOnly() CallOption { return option(func(m *outgoing) { m.Alive = true }) }

// Acked makes Publish wait until all subscribers have handled the message.
func Acked() CallOption { return option(func(m *outgoing) { m.Acked = true }) }

// Keep makes Publish retain the message, so that later subscribers receive it too.
func Keep() CallOption { return option(func(m *outgoing) { m.Keep = true }) }

// RequireSubscribers makes Publish fail with [ErrNoListener] if the topic has no subscribers.
func RequireSubscribers() CallOption { return option(func(m *outgoing) { m.Require = true }) }

// KeepResult makes Put keep the handler's reply for [Client.JobResult].
func KeepResult() CallOption { return option(func(m *outgoing) { m.KeepResult = true }) }

// Delay makes the job of Put start after d. If d is not positive, the job starts immediately.
func Delay(d time.Duration) CallOption {
	return option(func(m *outgoing) { m.Delay = max(d, time.Nanosecond) }) // a zero delay would not make the message a job
}

// At makes the job of Put start at t, which must not be the zero time. If t has passed, the job starts immediately.
func At(t time.Time) CallOption {
	return CallOption{func(m *outgoing) error {
		if t.IsZero() {
			return errors.New("client.At has the zero time; omit it to start now")
		}
		m.At = t.UTC().Format(time.RFC3339Nano)
		return nil
	}}
}

// Attempts makes the job of Put a dead letter after its handler has failed n times. n must be at least 1.
func Attempts(n int) CallOption {
	return checkedOption(api.OptionAttempts, func(m *outgoing) { m.Attempts = n })
}

// Once makes Put deliver a message for a group to at most one handler. If that handler fails or its node is lost,
// the message becomes a dead letter.
func Once() CallOption { return option(func(m *outgoing) { m.Once = true }) }

// Force makes Put store the message even if its topic looks like a misspelling of a topic that has a listener.
func Force() CallOption { return option(func(m *outgoing) { m.Force = true }) }

func (m *outgoing) prepare(opts []CallOption) error {
	if err := m.apply(opts); err != nil {
		return m.rejected(err)
	}
	return withGoAdvice(m.CheckOptions(m.Kind))
}

func (m *outgoing) apply(opts []CallOption) (err error) {
	for _, o := range opts {
		if o.apply == nil {
			continue
		}
		if err := o.apply(m); err != nil {
			return err
		}
	}
	m.Headers, err = codec.NewHeaders(m.headers...)
	if err != nil {
		return err
	}
	if m.bestEffort && !m.IsGossip() {
		return errors.New("client.BestEffort is only for a Broadcast without headers")
	}
	m.Reliable = m.Kind == api.KindBroadcast && !m.bestEffort
	if m.Kind != api.KindBroadcast && m.Kind != api.KindPublish && m.query == nil {
		if err := valid.Target(m.Node); err != nil {
			return err
		}
	}
	return codec.ValidTopic(m.Topic)
}

func (m *outgoing) rejected(why error) *api.Fault {
	return api.NewFault(api.CodeUsage, api.NotDelivered, m.Kind+" failed ("+api.NotDelivered+"): "+why.Error(), nil)
}
