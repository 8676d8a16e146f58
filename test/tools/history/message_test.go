//go:build integration

package history_test

import (
	"bytes"
	"testing"

	"github.com/parley-mesh/parley/test/tools/history"
)

func TestMessage(t *testing.T) {
	h := history.New(history.Bounds{})
	s := h.Sender(history.SenderConfig{Name: "s"})
	for _, size := range []int{0, history.MinSize, history.MinSize + 1, 100, 70000} {
		m := s.Next(3, size)
		b := m.Append([]byte("before"))[len("before"):]
		if want := max(size, history.MinSize); len(b) != want {
			t.Errorf("got %d bytes, want %d", len(b), want)
		}
		got, err := history.Parse(b)
		if err != nil || got != *m {
			t.Errorf("%+v was parsed as %+v, %v", *m, got, err)
		}
		for i := 0; i < len(b); i += 1 + len(b)/50 {
			altered := bytes.Clone(b)
			altered[i] ^= 4
			if _, err := history.Parse(altered); err == nil {
				t.Errorf("Parse accepted a message with byte %d of %d altered", i, len(b))
			}
			if _, err := history.Parse(b[:i]); err == nil {
				t.Errorf("Parse accepted a message truncated to %d of %d bytes", i, len(b))
			}
		}
		reply, err := history.Parse(m.Reply("n", 200).Append(nil))
		if err != nil || !reply.Answers(m) {
			t.Errorf("the reply %+v, %v, does not answer %+v", reply, err, *m)
		}
		if got.Answers(m) {
			t.Error("a request was accepted as its own reply")
		}
		if other := s.Next(3, size); reply.Answers(other) {
			t.Errorf("the reply to %+v also answers %+v", *m, *other)
		}
	}
}
