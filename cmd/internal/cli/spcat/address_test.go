package spcat

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestSPAddresses(t *testing.T) {
	for _, test := range []struct {
		word   string
		listen bool
		want   address
		fails  string
	}{
		{word: "tcp://127.0.0.1:1", want: address{url: "tcp://127.0.0.1:1"}},
		{word: "ipc:///tmp/x", listen: true, want: address{listen: true, url: "ipc:///tmp/x"}},
		{word: "prices", want: address{name: "prices"}},
		{word: "prices", listen: true, want: address{listen: true, name: "prices"}},
		{word: "parley://prices", want: address{name: "prices"}},
		{word: "parley://prices", listen: true, want: address{listen: true, name: "prices"}},
		{word: "parley://node7/rep", want: address{node: "node7", name: "rep"}},
		{word: "parley://node7/rep", listen: true, fails: "listen on rep"},
		{word: "parley://no de/rep", fails: "contains ' '"},
		{word: "parley://node7/", fails: "neither a URL nor a name"},
		{word: "localhost:5555", fails: "tcp://localhost:5555"},
		{word: "127.0.0.1", fails: "tcp://127.0.0.1:PORT"},
		{word: "::1", listen: true, fails: "IP address"},
		{word: "/tmp/x", fails: "ipc://"},
		{word: "", fails: "neither a URL nor a name"},
	} {
		got, err := parseAddress(test.word, test.listen)
		switch {
		case test.fails != "":
			if err == nil || !strings.Contains(err.Error(), test.fails) {
				t.Errorf("%q: got error %v, want one that contains %q", test.word, err, test.fails)
			}
		case err != nil || got != test.want:
			t.Errorf("%q: got %+v, %v; want %+v", test.word, got, err, test.want)
		}
	}
	if url, err := localURL("5555"); err != nil || url != "tcp://127.0.0.1:5555" {
		t.Errorf("localURL(\"5555\") = %q, %v; want tcp://127.0.0.1:5555", url, err)
	}
	for _, bad := range []string{"", "0", "65536", "x", "-1"} {
		if _, err := localURL(bad); err == nil {
			t.Errorf("invalid port %q was accepted", bad)
		}
	}
	if url, err := ipcURL("a b"); err != nil || !filepath.IsAbs(strings.TrimPrefix(url, "ipc://")) || !strings.HasSuffix(url, "a b") {
		t.Errorf("ipcURL(\"a b\") = %q, %v; want an absolute path", url, err)
	}
}
