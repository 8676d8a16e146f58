package api

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file builds the message of a Fault from its parts. The methods that change a part return a copy, because a
// fault may be shared between calls.

// Explain returns a Fault that keeps its cause and advice separate, so that the advice can be reworded. See NewFault
// for the other arguments.
func Explain(code Code, outcome, cause string, advice Advice, err error) *Fault {
	f := NewFault(code, outcome, cause, err)
	f.Cause, f.Reason = cause, cause
	return f.WithAdvice(advice)
}

// Failed is like Explain, for a message that failed. op describes the attempt, such as "send to node2".
func Failed(code Code, outcome, op, cause string, advice Advice, err error) *Fault {
	return Explain(code, outcome, cause, advice, err).Prefixed(fmt.Sprintf(wiretext.Failed, op, outcome))
}

func (f Fault) Prefixed(text string) *Fault {
	f.statement = text + f.opening()
	return f.render()
}

// WithAdvice returns a copy of f with different advice, which may be empty. The advice also replaces a suggestion
// that was made with [Fault.Suggesting].
func (f Fault) WithAdvice(advice Advice) *Fault {
	f.advice, f.Advice = advice, advice.String()
	if f.aside == "" {
		f.Suggestion = ""
	}
	return f.render()
}

// Suggesting returns f with a suggestion, which precedes the advice. Use it for every text that reveals a name that the
// caller has not supplied, so that [Fault.WithoutSuggestion] can remove it.
func (f Fault) Suggesting(suggestion string) *Fault {
	f.Suggestion, f.aside = suggestion, ""
	return f.render()
}

// WithAside is like Suggesting, for a suggestion taken from the end of a receiver's error text. aside is appended to
// the cause verbatim, so it must include its punctuation, as in " (did you mean orders?)".
func (f Fault) WithAside(aside string) *Fault {
	f.Suggestion, f.aside = strings.Trim(aside, " ;()"), aside
	return f.render()
}

// WithoutSuggestion returns f for a caller that must not learn the names of other nodes, groups, topics or maps.
func (f Fault) WithoutSuggestion() *Fault { return f.Suggesting("") }

func DidYouMean(names ...string) string {
	if text := strings.Join(names, " or "); text != "" {
		return wiretext.DidYouMean + text + "?"
	}
	return ""
}

// In returns a copy of f with its advice rendered in the wording w, and with a message that is valid UTF-8. Advice
// that was received over the socket is already text, and stays unchanged.
func (f Fault) In(w Wording) *Fault {
	if f.advice.format != "" {
		f.Advice = f.advice.In(w)
	}
	if !w.IsCommand {
		f.Reason = ""
	}
	f.statement = strings.ToValidUTF8(f.opening(), "\uFFFD")
	return f.render()
}

// Why returns the cause, followed by any suggestion from the receiver. It is for reports that already show the call and
// its outcome.
func (f *Fault) Why() string { return cmp.Or(f.Cause, f.opening()) + f.aside }

// opening returns the message up to its suggestion and advice.
func (f *Fault) opening() string { return cmp.Or(f.statement, f.Message) }

func (f *Fault) render() *Fault {
	f.statement = f.opening()
	reason, suggestion := f.statement+f.aside, f.Suggestion
	if f.aside != "" {
		suggestion = ""
	}
	f.Message = reason + nextStep(suggestion, f.Advice)
	if f.Reason != "" {
		f.Reason = reason
	}
	return f
}

func nextStep(suggestion, advice string) string {
	switch {
	case suggestion != "" && advice != "":
		return "; " + suggestion + " (" + advice + ")"
	case suggestion != "" || advice != "":
		return "; " + suggestion + advice
	}
	return ""
}
