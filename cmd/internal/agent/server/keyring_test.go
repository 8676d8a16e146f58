package server

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestReplacingTokensClosesStreamsThatLostRights(t *testing.T) {
	t.Parallel()
	const before, other = token + " subscribe,listen a b", "the-token-of-another"
	for name, row := range map[string]struct {
		after string
		ends  bool
	}{
		"removed":   {"", true},
		"narrowed":  {token + " subscribe,listen a", true},
		"reordered": {token + " listen,subscribe b a", false},
		"widened":   {token, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.setTokens(before, other)
			bystander := r.dial("/v1/ws", "Authorization", "Authorization: Bearer "+other)
			sockets := []wsClient{r.dial("/v1/ws"), r.dial("/v1/ws?ticket="+r.ticketFor(""), "Authorization")}
			used, unused := "/v1/topics/a?ticket="+r.ticketFor(""), "/v1/topics/a?ticket="+r.ticketFor("")
			feed := r.stream(used, "Authorization")
			r.agent.records <- message(1, "one")
			id := feed.expect("message", "one")
			r.stream("/v1/messages?topic=a")

			r.setTokens(row.after, other)
			want, alive := http.StatusOK, []wsClient{bystander}
			if row.ends {
				want = http.StatusUnauthorized
				ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit/2) // expires before the test's own streams time out
				defer cancel()
				testwait.For(t, "only the bystander is left", func() bool { return r.g.Stats().Streams == 1 })
				noError(t, ctx.Err())
			} else {
				alive = append(alive, sockets...)
			}
			for _, ws := range alive {
				ws.send(`{"type":"hello"}`)
				ws.receive()
			}
			if got := r.status("GET", unused, "Authorization"); got != want {
				t.Errorf("unused ticket: got %d, want %d", got, want)
			}
			if got := r.status("GET", used, "Authorization", "Last-Event-ID: "+id); got != want {
				t.Errorf("resumed stream: got %d, want %d", got, want)
			}
		})
	}
}

func TestInvalidTokenFileOnlyRemovesRights(t *testing.T) {
	const before, typo = token + " send a b", "\nthe-token-of-another sned a"
	for name, row := range map[string]struct{ before, after, want string }{
		"typo elsewhere":       {before, before + typo, "ab"},
		"typo above":           {before, typo + "\n" + before, "ab"},
		"typo in another line": {before, before + "\n" + token + " sned c", "ab"},
		"typo in its line":     {before, token + " sned a b", ""},
		"removed":              {before, typo, ""},
		"empty":                {before, "", ""},
		"narrowed":             {before, token + " send a" + typo, "a"},
		"widened":              {before, token + " send *" + typo, "ab"},
		"changed":              {before, token + " send c" + typo, ""},
		"added":                {"the-token-of-another", before + typo, ""},
		"scope on a new line":  {before, token + "\n send a b", "ab"},
		"unscoped, then typo":  {token, token + "\n" + token + " sned a", ""},
		"typo, then unscoped":  {token, token + " sned a\n" + token, ""},
	} {
		var g HTTPServer
		g.HTTPListener = new(HTTPListener)
		tokens, _, err := ParseTokens(row.before)
		noError(t, err)
		g.ReplaceTokens(tokens)
		old, wasValid := g.keyring.find(token)

		if tokens, _, err = ParseTokens(row.after); err == nil {
			t.Fatalf("%s: the file is valid", name)
		}
		g.RestrictTokens(tokens)
		now, isValid := g.keyring.find(token)
		got := ""
		for _, topic := range []string{"a", "b", "c"} {
			if isValid && now.rights.Check("send", topic) == nil {
				got += topic
			}
		}
		if got != row.want || isValid != (got != "") {
			t.Errorf("%s: valid=%v, may send on %q; want %q", name, isValid, got, row.want)
		}
		if wasValid && (old.validity.Err() == nil) != (row.want == "ab") {
			t.Errorf("%s: the context of its streams and tickets has the error %v", name, old.validity.Err())
		}
	}
}

func TestWrongTokenFiles(t *testing.T) {
	for text, want := range map[string]string{
		"# none\n":                         "no token",
		"secret":                           "6 characters",
		token + "!":                        "letters",
		token + "\n  subscribe a":          "line 2",
		token + "\n" + token + " send a":   "full access",
		token + " send a\n" + token:        "full access",
		token + " " + token + " send a":    "unknown kind",
		token + " subscribe orders.#":      "only wildcard",
		token + " subscribe # orders.* \n": "kinds followed by topics",
	} {
		if _, _, err := ParseTokens(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), token[:8]) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func FuzzTokens(f *testing.F) {
	fuzzing.Add(f, []byte("\uFEFF# shop\r\n'"+token+"' send,push a.* b # why\r\n"+token+" enter @w\n"+token+"2\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		tokens, _, err := ParseTokens(string(text))
		if err == nil && len(tokens) == 0 {
			t.Error("got neither a token nor an error")
		}
		for _, r := range tokens {
			if r.IsOwner() || r.CheckCovers(r) != nil {
				t.Errorf("a token has invalid rights %+v", r)
			}
		}
	})
}
