package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Each kind of failure gets its code, the outcome that the overlay reported, and a message that states the operation,
// the target and the remedy.
func TestFaults(t *testing.T) { synctest.Test(t, testFaults) } // some messages include an age in seconds

func testFaults(t *testing.T) {
	wrap := func(o unicast.Outcome, err error) error {
		return &unicast.Error{Op: "send", Node: "n2", URL: "tcp://10.0.0.2:4000", Outcome: o, Err: err}
	}
	lookup := func(l cluster.LookupError) error { l.Node = "n2"; return &l }
	for _, c := range []struct {
		name    string
		op      string
		err     error
		code    api.Code
		outcome string
		words   []string
	}{
		{"unknown", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrUnknownNode, Similar: []string{"n1", "n3"}})),
			api.CodeUnknownNode, api.NotDelivered, []string{"send to n2 failed (NOT DELIVERED)", "did you mean n1 or n3?", "--wait"}},
		{"left", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrLeft, Since: time.Now().Add(-time.Hour)})),
			api.CodeNodeLeft, api.NotDelivered, []string{"left", "1h0m0s ago"}},
		{"failed", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrFailed, Since: time.Now()})),
			api.CodeNodeFailed, api.NotDelivered, []string{"has failed"}},
		{"no home", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrFailed, Since: time.Now(), NoHome: true})),
			api.CodeNodeFailed, api.NotDelivered, []string{"cannot reach any home", "this machine's network"}},
		{"group without a home", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrNotFetched, NoHome: true})),
			api.CodeNodeFailed, api.NotDelivered, []string{"cannot reach any home", "this machine's network"}},
		{"unproven", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: fmt.Errorf("%w: %w", cluster.ErrUnproven, identity.ErrExpired), Since: time.Now()})),
			api.CodeRefused, api.NotDelivered, []string{"has expired", "parley ca issue n2"}},
		{"refused by others", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrFailed, Since: time.Now(), Refusal: cluster.Refusal{Node: "n3", Reason: "rejects this node's certificate", Remedy: "make a new one"}})),
			api.CodeRefused, api.NotDelivered, []string{"n3 rejects this node's certificate; make a new one"}},
		{"group of a refused node", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrEmptyGroup, Refusal: cluster.Refusal{Node: "n3", Reason: "rejects this node's certificate", Remedy: "make a new one"}})),
			api.CodeEmptyGroup, api.NotDelivered, []string{"n3 rejects this node's certificate; make a new one"}},
		{"failed during", "send", wrap(unicast.Unknown, cluster.ErrFailed), api.CodeNodeFailed, api.Unknown, []string{"UNKNOWN", "the handler may have run"}},
		{"no Messenger", "send", wrap(unicast.NotDelivered, lookup(cluster.LookupError{Err: cluster.ErrNoService, Service: "unicast-rep"})),
			api.CodeNoService, api.NotDelivered, []string{"may be shutting down", "parley addr n2"}},
		{"cut off by a shutdown", "request", wrap(unicast.Unknown, lookup(cluster.LookupError{Err: cluster.ErrNoService})),
			api.CodeNoService, api.Unknown, []string{"it is shutting down", "the handler may have run"}},
		{"left during", "request", wrap(unicast.Unknown, lookup(cluster.LookupError{Err: cluster.ErrLeft})),
			api.CodeNodeLeft, api.Unknown, []string{"without replying", "the handler may have run"}},
		{"forbidden dry run", opDryRun, wrap(unicast.NotDelivered, unicast.ErrForbidden), api.CodeRefused, api.NotDelivered, []string{`"node:n1 send t"`}},
		{"no Broadcaster", "broadcast", wrap(unicast.NotDelivered, fmt.Errorf("%w: the node does not accept broadcasts", unicast.ErrNoListener)),
			api.CodeNoListener, api.NotDelivered, []string{"does not accept broadcasts"}},
		{"shutting down", "send", wrap(unicast.NotDelivered, fmt.Errorf("%w: %w", unicast.ErrClosing, context.DeadlineExceeded)),
			api.CodeNoService, api.NotDelivered, []string{"it is shutting down"}},
		{"no listener", "request", wrap(unicast.NotDelivered, unicast.ErrNoListener), api.CodeNoListener, api.NotDelivered, []string{"no listener for topic t", "parley listen --exec"}},
		{"handler", "send", wrap(unicast.HandlerFailed, &unicast.RemoteError{Node: "n2", Text: "no such order"}), api.CodeHandlerFailed, api.HandlerFailed, []string{"no such order"}},
		{"handler's panic", "send", wrap(unicast.HandlerFailed, &unicast.RemoteError{Node: "n2", Text: "nil map", Panic: true}), api.CodeHandlerFailed, api.HandlerFailed, []string{"panicked: nil map"}},
		{"timeout", "request", wrap(unicast.Unknown, context.DeadlineExceeded), api.CodeTimeout, api.Unknown, []string{"UNKNOWN", "--timeout"}},
		{"too large", "send", wrap(unicast.NotDelivered, &codec.LimitError{What: "body", Size: 2 << 20, Limit: 1 << 20}), api.CodeTooLarge, api.NotDelivered, []string{"2097152", "1048576"}},
		{"too large for gossip", "broadcast", &codec.LimitError{What: "body", Size: 2000, Limit: 1024}, api.CodeTooLarge, api.NotDelivered, []string{"2000", "1024", "--reliable"}},
		{"busy", "send", wrap(unicast.NotDelivered, unicast.ErrBusy), api.CodeBusy, api.NotDelivered, []string{"again"}},
		{"gossip busy", "broadcast", cluster.ErrGossipBusy, api.CodeBusy, api.NotDelivered, []string{"--reliable"}},
		{"wrong node", "send", wrap(unicast.NotDelivered, unicast.ErrWrongNode), api.CodeRefused, api.NotDelivered, []string{"another node"}},
		{"forbidden", "send", wrap(unicast.NotDelivered, unicast.ErrForbidden), api.CodeRefused, api.NotDelivered, []string{`"node:n1 send t"`}},
		{"forbidden stream", "pipe", wrap(unicast.NotDelivered, unicast.ErrForbidden), api.CodeRefused, api.NotDelivered, []string{`"node:n1 stream t"`}},
		{"refused connection", "send", wrap(unicast.NotDelivered, syscall.ECONNREFUSED), api.CodeNoReply, api.NotDelivered, []string{"at 10.0.0.2: ", "connection refused"}},
		{"refused until the end", "send", wrap(unicast.NotDelivered, wiring.Interrupted(fmt.Errorf("%w, in the last of 9 attempts", syscall.ECONNREFUSED), context.DeadlineExceeded)),
			api.CodeTimeout, api.NotDelivered, []string{"at 10.0.0.2: ", "connection refused, in the last of 9 attempts (timed out);", "unreachable"}},
		{"refused when last tried", "send", wrap(unicast.NotDelivered, &wiring.InterruptedError{State: syscall.ECONNREFUSED, Cause: context.DeadlineExceeded, IsStale: true}),
			api.CodeTimeout, api.NotDelivered, []string{"connection refused (timed out);"}},
		{"endpoint withdrawn", "send", wrap(unicast.NotDelivered, wiring.WithdrawnError{Err: cluster.ErrNoService}), api.CodeNoService, api.NotDelivered, []string{"shutting down or restarting"}},
		{"key at an earlier instance", "send", wrap(unicast.Unknown, errors.Join(wiring.KeyElsewhereError{Earlier: "n2", Now: "n2"}, unicast.ErrForgotten)),
			api.CodeNoReply, api.Unknown, []string{"it has restarted", "a new --idempotency-key"}},
		{"lost connection", "send", wrap(unicast.Unknown, errors.New("connection lost")), api.CodeNoReply, api.Unknown, []string{"connection lost"}},
		{"bad name", "send", wrap(unicast.NotDelivered, codec.ValidName("no/name")), api.CodeUsage, api.NotDelivered, []string{"no/name"}},
		{"reserved topic", "send", wrap(unicast.NotDelivered, unicast.ErrReservedTopic), api.CodeUsage, api.NotDelivered, []string{"--topic"}},
		{"reserved topic to all", "broadcast", broadcast.ErrReservedTopic, api.CodeUsage, api.NotDelivered, []string{"--topic"}},
		{"closed", "send", wrap(unicast.NotDelivered, unicast.ErrClosed), api.CodeUnreachable, api.NotDelivered, []string{"shutting down"}},
		{"caller gone", "send", wrap(unicast.Unknown, context.Canceled), api.CodeCanceled, api.Unknown, []string{"interrupted"}},
		{"ping", "ping", wrap(unicast.Unknown, context.DeadlineExceeded), api.CodeTimeout, "", []string{"ping to n2 failed: "}},
		{"unrecognized error", "broadcast", os.ErrProcessDone, api.CodeInternal, api.NotDelivered, []string{"log"}},
	} {
		to := api.SendOptions{Node: "n2", Topic: "t"}
		if c.op == "broadcast" {
			to.Node = ""
		}
		got := fault(t.Context(), sender{name: "n1"}, c.op, to, c.err)
		if got.Code != c.code || got.Outcome != c.outcome || got.Exit != api.ExitCode(c.code) {
			t.Errorf("%s: got code %s, exit %d, outcome %q; want code %s, outcome %q", c.name, got.Code, got.Exit, got.Outcome, c.code, c.outcome)
		}
		if !errors.Is(got, c.err) {
			t.Errorf("%s: the cause is lost", c.name)
		}
		for _, w := range append(c.words, c.op, "; ") {
			if !strings.Contains(got.Message, w) {
				t.Errorf("%s: %q is not in %q", c.name, w, got.Message)
			}
		}
		if strings.Contains(got.Message, "\n") {
			t.Errorf("%s: more than one line: %q", c.name, got.Message)
		}
	}
}

func TestStreamOfARevokedNodeIsRefused(t *testing.T) {
	cause := &unicast.Error{Op: "request", Node: "n2", Outcome: unicast.NotDelivered, Err: unicast.ErrIdentity}
	got := pipeFault(t.Context(), sender{name: "n1"}, api.SendOptions{Node: "n2"}, &unicast.StreamError{Bytes: 100, Err: cause})
	if got.Code != api.CodeRefused || strings.Contains(got.Message, api.NotDelivered) {
		t.Errorf("got %s: %s; want a refusal that does not claim NOT DELIVERED", got.Code, got.Message)
	}
}

func TestJoinFaults(t *testing.T) {
	seed := func(err error) error {
		return &cluster.JoinError{Seeds: []*cluster.SeedError{{Seed: "10.0.0.9:7946", Err: err}}}
	}
	for _, c := range []struct {
		err  error
		code api.Code
		word string
	}{
		{seed(syscall.ECONNREFUSED), api.CodeNoReply, "--retry-join"},
		{seed(context.DeadlineExceeded), api.CodeTimeout, "10.0.0.9:7946"},
		{seed(fmt.Errorf("answered but %w", cluster.ErrKeyMismatch)), api.CodeRefused, "--key-file"},
		{seed(&cluster.CertificateError{Reason: "requires a certificate"}), api.CodeRefused, "parley ca show"},
		{seed(cluster.ErrSelf), api.CodeUsage, "another node"},
		{seed(cluster.ErrUnreachableFrom), api.CodeUsage, "--bind"},
		{&cluster.AddressError{Addr: "a:b:c", Reason: "has too many colons"}, api.CodeUsage, "HOST:PORT"},
		{cluster.ErrClosed, api.CodeUnreachable, "agent"},
	} {
		got := joinFault(t.Context(), []string{"10.0.0.9:7946"}, c.err)
		if got.Code != c.code || !strings.Contains(got.Message, c.word) || !strings.HasPrefix(got.Message, "join via 10.0.0.9:7946 failed: ") {
			t.Errorf("%v: got %s %q, want %s with %q", c.err, got.Code, got.Message, c.code, c.word)
		}
	}
}

func TestEmptyTagNamesTheKindOfTag(t *testing.T) {
	for group, want := range map[string]string{"@role=web": "gossip tags", "@workers": "lists the groups"} {
		next := explain(t.Context(), sender{}, "send", api.SendOptions{Node: group}, &cluster.LookupError{Node: group, Err: cluster.ErrEmptyGroup}).Advice
		if !strings.Contains(next, want) {
			t.Errorf("%s: got advice %q, want %q in it", group, next, want)
		}
	}
}

func TestReceiversSuggestionBecomesAField(t *testing.T) {
	for _, c := range []struct {
		err               error
		cause, suggestion string
	}{
		{fmt.Errorf("%w for topic t there (did you mean u or v?)", unicast.ErrNoListener), "no listener for topic t there", "did you mean u or v?"},
		{fmt.Errorf(`%w on topic "t"; did you mean "u"?`, unicast.ErrNoListener), `no listener on topic "t"`, `did you mean "u"?`},
		{&unicast.RemoteError{Text: "no such order; did you mean 17?"}, "its handler failed: no such order; did you mean 17?", ""},
	} {
		f := fault(t.Context(), sender{}, "send", api.SendOptions{Node: "n2", Topic: "t"}, &unicast.Error{Outcome: unicast.NotDelivered, Err: c.err})
		if f.Cause != c.cause || f.Suggestion != c.suggestion || !strings.HasSuffix(f.Reason, c.err.Error()) {
			t.Errorf("%v: got %#v, want cause %q and suggestion %q", c.err, f, c.cause, c.suggestion)
		}
	}
}
