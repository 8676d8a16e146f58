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
			sockets := []wsClient{r.dial("/v1/ws"), r.dial("/v1/ws?ticket="+r.ticket(), "Authorization")}
			used, unused := "/v1/topics/a?ticket="+r.ticket(), "/v1/topics/a?ticket="+r.ticket()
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
		if (err == nil) != (len(tokens) > 0) {
			t.Errorf("got %d tokens and error %v, want exactly one of the two", len(tokens), err)
		}
		for _, r := range tokens {
			if r.IsOwner() || r.CheckCovers(r) != nil {
				t.Errorf("a token has invalid rights %+v", r)
			}
		}
	})
}
