package api

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/internal/text/display"
)

// Published is the JSON form of a pubsub.Receipt.
type Published struct {
	Topic    string             `json:"topic"`
	Nodes    int                `json:"nodes"`
	Groups   int                `json:"groups"`
	Complete bool               `json:"complete"`
	Handled  []string           `json:"handled,omitempty"`
	Failed   map[string]Failure `json:"failed,omitempty"`
	Lacking  []string           `json:"lacking,omitempty"`
	Down     []string           `json:"down,omitempty"`
	Denied   []string           `json:"denied,omitempty"`
	Similar  string             `json:"similar,omitempty"` // if there are no subscribers: a similar topic or pattern that has some

	Listener string `json:"-"` // if there are no subscribers: a node that listens to the topic, if the command looked for one
}

func (p Published) HasNoSubscribers() bool { return p.Nodes+p.Groups+len(p.Down)+len(p.Denied) == 0 }

// Hint returns a suggestion to append to an error message. It is empty if the topic has subscribers.
func (p Published) Hint() string { return nextStep(p.suggestion(), "") }

func (p Published) suggestion() string {
	switch {
	case !p.HasNoSubscribers():
		return ""
	case p.Listener != "":
		return ListenerAdvice(p.Listener, p.Topic)
	case p.Similar == "":
		return ""
	case strings.Contains(p.Similar, "*"):
		return fmt.Sprintf("it does not match %q, which has subscribers", p.Similar)
	}
	return DidYouMean(strconv.Quote(p.Similar))
}

func ListenerAdvice(node, topic string) string {
	return fmt.Sprintf(`%s listens to %s, but listeners receive only messages sent to their node: use "parley send --topic %s %s", or run "parley subscribe %[3]s"`,
		display.Word(node), display.Word(topic), display.Argument(topic, "TOPIC"), display.Argument(node, "NODE"))
}

// OutcomeOf is like Outcome, but takes the result into account. A retained message that no subscriber handled is
// reported as queued.
func (d Delivery) OutcomeOf(r Result) string {
	if d.Kind == KindPublish && len(r.Published.Handled) == 0 {
		return OutcomeQueued
	}
	return d.Outcome()
}

func (p Published) check(o SendOptions) error {
	var f *Fault
	switch {
	case o.Acked && len(p.Failed) > 0:
		reason := fmt.Sprintf("publish to %q failed for %d of %d receivers", p.Topic, len(p.Failed), p.Nodes+p.Groups)
		f = Explain(CodePartial, "", reason, Advise("%s", SeeReceipt{}), nil)
	case o.Acked && len(p.Lacking) > 0:
		f = NewFault(CodePartial, "", fmt.Sprintf(`publish to %q may have missed subscribers at %s, which did not respond; run "parley doctor"`, p.Topic, strings.Join(p.Lacking, ", ")), nil)
	case p.Nodes+p.Groups == 0 && (o.Require || o.Acked && (!o.Keep || len(p.Down) > 0)):
		code := CodeNoListener
		if !o.Require && len(p.Down) > 0 {
			code = CodePartial
		}
		why, next := p.whyNoReceivers()
		if o.Keep {
			f = Explain(code, Unknown, why, next, nil).Prefixed(fmt.Sprintf("publish to %q has not reached any subscriber yet (%s), and is retained for later ones: ", p.Topic, Unknown))
		} else {
			f = Failed(code, NotDelivered, fmt.Sprintf("publish to %q", p.Topic), why, next, nil)
		}
		if len(p.Lacking) == 0 {
			f = f.Suggesting(p.suggestion())
			f.Denied = len(p.Denied) > 0 && len(p.Down) == 0
		}
	default:
		return nil
	}
	f.Published = &p
	return f
}

func (p Published) whyNoReceivers() (why string, next Advice) {
	switch {
	case len(p.Down) > 0:
		return "its subscribers are listed as failed: " + display.Some(p.Down), Advise("see %s", Command("members"))
	case len(p.Lacking) > 0:
		return "its subscribers are unknown, because " + display.Some(p.Lacking) + " did not respond", Advise("run %s", Command("doctor"))
	case len(p.Denied) > 0:
		return "this node's policy excludes its subscribers", Advise(`add a "subscribe" line to the "policy" file, or to the published policy`)
	case p.suggestion() != "":
		return "it has no subscribers", Advice{}
	}
	return "it has no subscribers", Advise("run %s on any node%s", Command("subscribe"), MixUp{})
}
