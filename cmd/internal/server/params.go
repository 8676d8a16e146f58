package server

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/nearest"
)

// Parameters and headers that only the gateway has.
const (
	paramTicket      = "ticket"
	paramLastEventID = "last_event_id"

	headerTopic       = "Parley-Topic"
	headerLastEventID = "Last-Event-ID"
)

// defaultTopic is the topic of a message that names none, as on the command line.
const defaultTopic = "default"

// args are the typed parameters of a request or a websocket frame.
type args struct {
	to       api.Target
	group    string // of a broadcast
	headers  codec.Headers
	timeout  time.Duration
	listener api.ListenOptions

	failed, dead bool
}

// delivery returns the message of that kind which a describes.
func (a args) delivery(kind string, body []byte) api.Delivery {
	d := api.Delivery{Kind: kind, Target: a.to, Headers: a.headers, Body: body}
	if kind == api.KindBroadcast {
		d.Node = a.group
	}
	return d
}

// parseArgs converts parameters. It ignores unknown ones, which a newer command line may send.
func parseArgs(p url.Values) (args, error) {
	a := args{
		group:    p.Get(api.ParamTo),
		timeout:  callTime,
		listener: api.ListenOptions{Topics: p[api.ParamTopic], Groups: p[api.ParamGroup]},
	}
	var err error
	a.to, err = api.ParseTarget(p)
	if err != nil {
		return a, usage("%v", err)
	}
	a.headers, err = api.ParseHeaders(p[api.ParamHeader])
	if err != nil {
		return a, usage("%v", err)
	}
	if p.Has(api.ParamTo) { // an empty one must not mean all nodes
		if err := codec.ValidGroup(a.group); err != nil {
			return a, usage("invalid to: %v", err)
		}
	}
	err = cmp.Or(
		parseParam(p, api.ParamTimeout, &a.timeout),
		parseParam(p, api.ParamError, &a.failed),
		parseParam(p, api.ParamDead, &a.dead),
		parseParam(p, api.ParamAnswer, &a.listener.Answer),
		parseParam(p, api.ParamPaused, &a.listener.Paused),
		parseParam(p, api.ParamSlots, &a.listener.Slots),
		parseParam(p, api.ParamLimit, &a.listener.Limit),
		parseParam(p, api.ParamWatch, &a.listener.Watch),
	)
	return a, err
}

// parseParam is api.ParseParam that rejects the call.
func parseParam[T bool | int | time.Duration](p url.Values, name string, into *T) error {
	if err := api.ParseParam(p, name, into); err != nil {
		return usage("%v", err)
	}
	return nil
}

// parsePublicMessage is parseArgs with the gateway's defaults and limits for a message.
// A message without the parameter node is broadcast or published.
func parsePublicMessage(p url.Values) (args, error) {
	a, err := parseArgs(p)
	if err != nil {
		return a, err
	}
	if a.timeout == 0 || a.timeout > maxTimeout {
		return a, usage("timeout is %v; write a duration such as 500ms or 5s, up to %v", a.timeout, maxTimeout)
	}
	if !p.Has(api.ParamTopic) {
		a.to.Topic = defaultTopic
	}
	if err := codec.ValidTopic(a.to.Topic); err != nil {
		return a, usage("invalid topic: %v", err)
	}
	if err := codec.ValidTarget(a.to.Node); err != nil && p.Has(api.ParamNode) {
		return a, usage("invalid node: %v", err)
	}
	if a.to.Key != "" && a.to.Node == "" {
		return a, usage("a repeated broadcast or publish is handled again, even with an %s; remove the header, or send to each node", api.OptionKey.Header)
	}
	if codec.ValidKey(a.to.Key) != nil { // HTTP clients make longer keys than a message can carry
		a.to.Key = fmt.Sprintf("%x", sha256.Sum256([]byte(a.to.Key)))
	}
	return a, nil
}

// parse completes c.params from the query and the headers, and sets c.args.
func (c *call) parse() error {
	query, err := url.ParseQuery(c.r.URL.RawQuery)
	if err != nil {
		return usage("the query cannot be read: %v", err)
	}
	parse := parseArgs
	if c.gateway != nil {
		if err := c.route.checkQuery(query); err != nil {
			return err
		}
		if c.route.message {
			parse = parsePublicMessage
			if err := c.addHeaders(query); err != nil {
				return err
			}
		}
	}
	maps.Copy(query, c.params)
	c.params = query
	c.args, err = parse(query)
	return err
}

// addHeaders adds the parameters that a message carries in headers to query.
func (c *call) addHeaders(query url.Values) error {
	for _, topic := range c.r.Header.Values(headerTopic) {
		query.Add(api.ParamTopic, topic)
		if topic != query.Get(api.ParamTopic) {
			return usage("the query and the header %s name more than one topic", headerTopic)
		}
	}
	for _, key := range c.r.Header.Values(api.OptionKey.Header) {
		key = strings.Trim(key, `"`) // clients send it with or without quotes
		query.Add(api.OptionKey.Name, key)
		if key == "" || key != query.Get(api.OptionKey.Name) {
			return usage("the header %s must have one value that is not empty, such as a UUID", api.OptionKey.Header)
		}
	}
	return nil
}

// checkQuery rejects unknown and repeated parameters, so that a misspelt "topic" does not
// send a message on the default topic.
func (rt route) checkQuery(query url.Values) error {
	for name, values := range query {
		if !slices.Contains(rt.query, name) {
			known := "this call takes " + cmp.Or(strings.Join(rt.query, ", "), "none")
			return usage("there is no parameter %.100q here%s", name, nearest.Hint(name, rt.query, known))
		}
		if len(values) > 1 && name != api.ParamHeader && (name != api.ParamTopic || !rt.stream) {
			return usage("%s is given %d times", name, len(values))
		}
	}
	return nil
}
