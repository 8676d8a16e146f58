package api

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

// SendOptions specifies where and how to send a message. Each entry point fills it in from flags, query parameters or
// a frame, and passes it to the agent in a [Delivery]. [SendOptions.CheckOptions] validates it.
type SendOptions struct {
	Node  string // a node, or a group such as "@workers" or "@role=web"; empty for a publish or a broadcast to all nodes
	Topic string // selects the handler

	Wait       bool          // wait for the agent, the node and its listener, until the context is done
	TTL        time.Duration // the message expires after this long; 0 means no limit
	Key        string        // idempotency key: only one message per key and receiver is handled or stored
	Owner      string        // with a group: the member that owns this key is the receiver
	Idempotent bool          // the message may be repeated after an UNKNOWN outcome

	Force bool // outbox: store the message even if the agent would advise against it
	Once  bool // outbox: give a message for a group to at most one handler
	JobOptions

	Reliable bool // broadcast: send to each member, and wait for its acknowledgement
	Alive    bool // broadcast and query: members that are down do not count as missed

	Acked   bool // publish: wait until the subscribers have handled the message
	Keep    bool // publish: keep the message for later subscribers
	Require bool // publish: fail if there is no subscriber
}

// Option declares an option of a call. Its Name is used for both the query parameter and the frame's field.
type Option struct {
	Name   string
	Header string // the HTTP header that replaces the query parameter at the gateway

	long   string   // the flag's name, if it differs from Name
	public []string // kinds of messages for which the gateway and sessions accept the option
	local  []string // additional kinds for which only commands accept the option
	field  func(*SendOptions) any

	// An empty value is always an error. A zero counts as an omitted option, except as these fields define.
	rejectZero Syntax        // where a zero number or duration is an error
	zeroMeans  time.Duration // replaces a zero duration that is not rejected
}

var (
	acknowledged = []string{KindSend, KindRequest}
	direct       = []string{KindSend, KindRequest, KindPush}
	remembered   = []string{KindSend, KindRequest, KindOutbox}
	allKinds     = []string{KindSend, KindRequest, KindPush, KindOutbox, KindBroadcast, KindPublish}
)

// Options that advice refers to.
var (
	OptionTopic   = Option{Name: ParamTopic}
	OptionTimeout = Option{Name: ParamTimeout}
	OptionSlots   = Option{Name: "slots", long: "parallel"}

	OptionWait     = Option{Name: "wait", public: direct, local: allKinds, field: func(t *SendOptions) any { return &t.Wait }}
	OptionReliable = Option{Name: "reliable", public: []string{KindBroadcast}, field: func(t *SendOptions) any { return &t.Reliable }}
	OptionForce    = Option{Name: "force", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.Force }}
	OptionAcked    = Option{Name: "acked", public: []string{KindPublish}, field: func(t *SendOptions) any { return &t.Acked }}
	OptionAlive    = Option{Name: "alive", public: []string{KindBroadcast}, field: func(t *SendOptions) any { return &t.Alive }}

	optionOutbox     = Option{Name: "outbox"}
	optionOnce       = Option{Name: "once", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.Once }}
	optionIdempotent = Option{Name: "idempotent", public: acknowledged, local: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.Idempotent }}
)

// Options of a message or job. Their rules for empty and zero values keep an unset variable in a script from silently
// changing who receives a message, when, or how often.
var (
	OptionTTL = Option{Name: "ttl", public: remembered, field: func(t *SendOptions) any { return &t.TTL }, rejectZero: everywhere}
	OptionKey = Option{
		Name: "key", Header: "Idempotency-Key", long: "idempotency-key", public: remembered, field: func(t *SendOptions) any { return &t.Key },
	}
	OptionOwner    = Option{Name: "owner", public: direct, field: func(t *SendOptions) any { return &t.Owner }}
	OptionResult   = Option{Name: "result", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.KeepResult }}
	OptionAttempts = Option{
		Name: "attempts", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.Attempts },
		rejectZero: everywhere,
	}
	OptionDelay = Option{
		Name: "delay", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.Delay },
		rejectZero: InFrame, zeroMeans: noDelay,
	}
	OptionAt = Option{Name: "at", public: []string{KindOutbox}, field: func(t *SendOptions) any { return &t.At }}
)

// options lists the options of SendOptions, for use by all entry points. SendOptions.CheckOptions decides which can be
// combined. An agent rejects unknown options.
var options = []Option{
	OptionWait, OptionTTL, OptionKey, OptionOwner, OptionReliable, OptionAlive, OptionForce, OptionAcked, optionIdempotent, optionOnce,
	OptionResult, OptionDelay, OptionAt, OptionAttempts,
	{Name: "keep", public: []string{KindPublish}, field: func(t *SendOptions) any { return &t.Keep }},
	{Name: "require", public: []string{KindPublish}, field: func(t *SendOptions) any { return &t.Require }},
}

func PublicOptions(kind string) []Option {
	return slices.DeleteFunc(slices.Clone(options), func(o Option) bool { return !slices.Contains(o.public, kind) })
}

func (o Option) IsSwitch() bool {
	if o.field == nil {
		return false
	}
	_, isBool := o.field(new(SendOptions)).(*bool)
	return isBool
}

// In returns a pointer to the option's field in t: a *bool, *string, *int or *time.Duration.
func (o Option) In(t *SendOptions) any { return o.field(t) }

func (o Option) longName() string { return cmp.Or(o.long, o.Name) }

func (t *SendOptions) HasOptions() bool { return *t != SendOptions{Node: t.Node, Topic: t.Topic} }

func (t SendOptions) Group() string {
	if protocol.IsGroup(t.Node) {
		return t.Node
	}
	return ""
}

func (t SendOptions) Query() url.Values {
	q := url.Values{ParamNode: {t.Node}, ParamTopic: {t.Topic}}
	for _, o := range options {
		switch v := o.field(&t).(type) {
		case *bool:
			if *v {
				q.Set(o.Name, "true")
			}
		case *string:
			if *v != "" {
				q.Set(o.Name, *v)
			}
		case *int:
			if *v != 0 {
				q.Set(o.Name, strconv.Itoa(*v))
			}
		case *time.Duration:
			if *v != 0 {
				q.Set(o.Name, v.String())
			}
		}
	}
	return q
}

func SendParams() []string {
	names := []string{ParamNode, ParamTopic}
	for _, o := range options {
		names = append(names, o.Name)
	}
	return names
}

// ParseSendOptions is the inverse of SendOptions.Query. It ignores other parameters.
func ParseSendOptions(q url.Values) (SendOptions, error) {
	t := SendOptions{Node: q.Get(ParamNode), Topic: q.Get(ParamTopic)}
	for _, o := range options {
		if err := o.parseQuery(q, &t); err != nil {
			return t, err
		}
	}
	return t, nil
}

func (o Option) parseQuery(q url.Values, t *SendOptions) error {
	if !q.Has(o.Name) {
		return nil
	}
	if q.Get(o.Name) == "" {
		return o.EmptyError(InQuery)
	}
	if err := ParseParam(q, o.Name, o.field(t)); err != nil {
		return err
	}
	return o.Accept(t, InQuery)
}

// ParseParam parses the named parameter and stores it through into, which must be a *string, *bool, *int or
// *time.Duration. An absent or empty parameter changes nothing. Numbers and durations must not be negative.
func ParseParam(q url.Values, name string, into any) (err error) {
	text := q.Get(name)
	if text == "" {
		return nil
	}
	switch v := into.(type) {
	case *string:
		*v = text
	case *bool:
		*v, err = strconv.ParseBool(text)
		if err != nil {
			return fmt.Errorf("%s is %.40q, not true or false", name, text)
		}
	case *int:
		*v, err = strconv.Atoi(text)
		if err != nil || *v < 0 {
			return fmt.Errorf("%s is %.40q, not a non-negative number", name, text)
		}
	case *time.Duration:
		d, ok := humantime.ParseDuration(text)
		if !ok || d < 0 {
			return fmt.Errorf("%s is %.40q; use a duration such as %s", name, text, humantime.DurationExamples)
		}
		*v = d
	default:
		panic(fmt.Sprintf("api: the parameter %s cannot be stored in a %T", name, into))
	}
	return nil
}
