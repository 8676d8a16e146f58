package api

import (
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/parley-mesh/parley/codec"
)

func TestLine(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 678e6, time.UTC)
	for _, c := range []struct {
		name, topic, body, want string
	}{
		{"plain", "default", "hello", `default 5B "hello"`},
		{"empty", "default", "", `default 0B ""`},
		{"no topic", "", "x", `"" 1B "x"`},
		{"topic with a space", "a b", "x", `"a b" 1B "x"`},
		{"quotes and lines", "t", "a\"b\nc", `t 5B "a\"b\nc"`},
		{"terminal controls", "t", "\x1b[2J\x07\x9b\u0085\u202e", `t 11B "\x1b[2J\a\x9b\u0085\u202e"`},
		{"binary", "t", "\x00\xff", `t 2B "\x00\xff"`},
		{"other letters", "grüße", "žluťoučký 馬", `grüße 17B "žluťoučký 馬"`},
		{"long", "t", strings.Repeat("x", 300), `t 300B "` + strings.Repeat("x", 256) + `"… and 44B more`},
		{"long, cut at a letter", "t", strings.Repeat("x", 255) + "é" + "x", `t 258B "` + strings.Repeat("x", 255) + `"… and 3B more`},
		{"long binary", "t", strings.Repeat("\xff", 257), `t 257B "` + strings.Repeat(`\xff`, 256) + `"… and 1B more`},
	} {
		got := Message{Time: at, Kind: "send", From: "node1", Topic: c.topic, Body: []byte(c.body)}.Line(256)
		if want := "2026-01-02T03:04:05.678Z send from node1 " + c.want; got != want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, want)
		}
		if strings.ContainsFunc(got, unicode.IsControl) {
			t.Errorf("%s: control characters in %q", c.name, got)
		}
	}
}

// A plain SP peer is shown by its address, in a form that cannot be a node name.
func TestSender(t *testing.T) {
	plain := Message{Kind: "request", Plain: true, Remote: "[::1]:40000", Body: []byte("hello")}
	if got, want := plain.Line(256), ` request from plain@[::1]:40000 "" 5B "hello"`; !strings.HasSuffix(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
	if err := codec.ValidName(plain.Sender()); err == nil {
		t.Errorf("%s is a valid node name, want it to be invalid", plain.Sender())
	}
}
