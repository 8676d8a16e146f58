package frame

import (
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
)

// layout lists the fields that one type of FromClient may have, in addition to its type and ref.
type layout struct {
	fields  []field
	hasBody bool
}

type field struct {
	name        string
	in          func(*FromClient) any // returns a pointer to the value, or a wrapper of type single, several or verdictFlag
	option      *api.Option           // supplies the rules for an empty or zero value; may be nil
	forCommands bool
}

const (
	fieldSize   = "size"
	fieldText   = "body"
	fieldBase64 = "body_base64"
)

var (
	fieldTimeout = field{name: api.ParamTimeout, in: func(f *FromClient) any { return &f.Timeout }}
	fieldAnswers = field{name: "answer", in: func(f *FromClient) any { return &f.Listener.Answer }}
	fieldSlots   = field{name: "slots", in: func(f *FromClient) any { return &f.Listener.Slots }}
	fieldLimit   = field{name: "limit", in: func(f *FromClient) any { return &f.Listener.Limit }}
	fieldPaused  = field{name: "paused", forCommands: true, in: func(f *FromClient) any { return &f.Listener.Paused }}
)

// layouts defines each type of client frame, for both parsing and encoding.
var layouts = map[string]layout{
	api.KindSend:      messageLayout(api.KindSend, api.ParamNode),
	api.KindRequest:   messageLayout(api.KindRequest, api.ParamNode),
	api.KindPush:      messageLayout(api.KindPush, api.ParamNode),
	api.KindOutbox:    messageLayout(api.KindOutbox, api.ParamNode),
	api.KindBroadcast: messageLayout(api.KindBroadcast, api.ParamTo),
	api.KindPublish:   messageLayout(api.KindPublish, ""),

	TypeHello: {fields: []field{
		{name: "raw", in: func(f *FromClient) any { return &f.Raw }},
		{name: "pings", in: func(f *FromClient) any { return &f.Pings }},
		{name: "marks", in: func(f *FromClient) any { return &f.Marks }},
		{name: "lanes", in: func(f *FromClient) any { return &f.Lanes }},
		{name: "results", in: func(f *FromClient) any { return &f.Results }},
		{name: "outputs", in: func(f *FromClient) any { return &f.Outputs }},
		{name: "goodbye", in: func(f *FromClient) any { return &f.Goodbye }},
		{name: "unordered", in: func(f *FromClient) any { return &f.Unordered }},
		{name: "language", in: func(f *FromClient) any { return &f.Language }},
		{name: "wording", forCommands: true, in: func(f *FromClient) any { return &f.Wording }},
	}},
	TypeListen: {fields: []field{
		{name: "topics", in: func(f *FromClient) any { return &f.Listener.Topics }},
		{name: "groups", in: func(f *FromClient) any { return &f.Listener.Groups }},
		{name: "watch", in: func(f *FromClient) any { return &f.Listener.Watch }},
		{name: api.ParamTimeout, in: func(f *FromClient) any { return &f.Listener.Timeout }},
		{name: "resume", in: func(f *FromClient) any { return &f.Listener.Resume }},
		{name: "held", in: func(f *FromClient) any { return &f.Listener.Held }},
		fieldAnswers, fieldSlots, fieldLimit, fieldPaused,
	}},
	TypeSubscribe: {fields: []field{
		{name: "topic", in: func(f *FromClient) any { return single{&f.Listener.Topics} }},
		{name: "topics", forCommands: true, in: func(f *FromClient) any { return several{&f.Listener.Topics} }},
		{name: "group", in: func(f *FromClient) any { return single{&f.Listener.Groups} }},
		fieldAnswers, fieldSlots, fieldLimit, fieldPaused,
	}},
	TypeAnswer: answerLayout(),
	TypeReport: {fields: []field{
		{name: "report", forCommands: true, in: func(f *FromClient) any { return &f.Report }},
	}},
	TypeFlush: {fields: []field{
		{name: "kind", in: func(f *FromClient) any { return &f.Kind }},
		{name: api.ParamNode, in: func(f *FromClient) any { return &f.Node }},
	}},
	TypeDrain: {fields: []field{
		{name: api.Declined.Flag(), in: func(f *FromClient) any { return verdictFlag{&f.Answer.Verdict, api.Declined} }},
	}},
	TypeCancel:  {},
	TypeMembers: {fields: []field{fieldTimeout}},
	TypeAudience: {fields: []field{
		{name: api.ParamTo, in: func(f *FromClient) any { return &f.Node }},
		{name: api.ParamTopic, in: func(f *FromClient) any { return &f.Topic }},
		{name: "wait", in: func(f *FromClient) any { return &f.Wait }},
		{name: "alive", in: func(f *FromClient) any { return &f.Alive }},
		fieldTimeout,
	}},
	TypeQuery: queryLayout(),
	TypeJob: {fields: []field{
		{name: "id", in: func(f *FromClient) any { return &f.Job.ID }},
		{name: "action", in: func(f *FromClient) any { return &f.Job.Action }},
		{name: "wait", in: func(f *FromClient) any { return &f.Job.Wait }},
		{name: "result", in: func(f *FromClient) any { return &f.WithResult }},
		fieldTimeout,
	}},

	TypeMaps:      {},
	TypeMapGet:    {fields: mapFields(fieldMapKey)},
	TypeMapSet:    {fields: mapFields(fieldMapKey, fieldDefault), hasBody: true},
	TypeMapDelete: {fields: mapFields(fieldMapKey)},
	TypeMapList:   {fields: mapFields(fieldPrefix)},
	TypeMapWatch:  {fields: mapFields(fieldPrefix, fieldAgain)},
	TypeMapHold:   {fields: mapFields(fieldMapKey), hasBody: true},
}

// messageLayout returns the layout for a kind of message. receiver is the name of the field that holds its node or
// group, if it has one.
func messageLayout(kind, receiver string) layout {
	var fields []field
	if receiver != "" {
		fields = append(fields, field{name: receiver, in: func(f *FromClient) any { return &f.Node }})
	}
	fields = append(fields,
		field{name: api.ParamTopic, in: func(f *FromClient) any { return &f.Topic }},
		fieldTimeout,
		field{name: "headers", in: func(f *FromClient) any { return &f.Headers }},
	)
	for _, o := range api.PublicOptions(kind) {
		fields = append(fields, field{name: o.Name, option: &o, in: func(f *FromClient) any { return o.In(&f.SendOptions) }})
	}
	return layout{fields: fields, hasBody: true}
}

func queryLayout() layout {
	l := messageLayout(api.KindRequest, api.ParamTo)
	l.fields = slices.DeleteFunc(l.fields, func(f field) bool { return f.name == api.OptionOwner.Name })
	l.fields = append(l.fields,
		field{name: "alive", in: func(f *FromClient) any { return &f.Alive }},
		field{name: "parallel", in: func(f *FromClient) any { return &f.Parallel }},
		field{name: "fail_fast", in: func(f *FromClient) any { return &f.FailFast }},
	)
	return l
}

func answerLayout() layout {
	fields := []field{
		{name: "seq", in: func(f *FromClient) any { return &f.Seq }},
		{name: "error", in: func(f *FromClient) any { return &f.Answer.Err }},
		{name: "delay", option: &api.OptionDelay, in: func(f *FromClient) any { return &f.Answer.Delay }},
		{name: "exit_code", forCommands: true, in: func(f *FromClient) any { return &f.Answer.ExitCode }},
		{name: "no_result", in: func(f *FromClient) any { return &f.Answer.NoResult }},
	}
	for v := range api.FlaggedVerdicts() {
		fields = append(fields, field{name: v.Flag(), forCommands: !v.HasRun(), in: func(f *FromClient) any { return verdictFlag{&f.Answer.Verdict, v} }})
	}
	return layout{fields: fields, hasBody: true}
}

func ClientTypes() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(layouts)), func(kind string) bool { return kind == TypeReport })
}

// Fields returns the sorted names of the fields that any client may use in a text frame of the given type.
func Fields(kind string) []string {
	names := []string{"type", "ref"}
	for _, field := range layouts[kind].fields {
		if !field.forCommands {
			names = append(names, field.name)
		}
	}
	if layouts[kind].hasBody {
		names = append(names, fieldText, fieldBase64)
	}
	slices.Sort(names)
	return names
}
