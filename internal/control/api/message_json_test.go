package api

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
)

func TestMessageJSON(t *testing.T) {
	for body, want := range map[string]string{
		"":          `{"time":"0001-01-01T00:00:00Z","kind":"send","id":"","from":"n1","topic":"t","size":0,"body":""}`,
		"h\u00e9\n": `{"time":"0001-01-01T00:00:00Z","kind":"send","id":"","from":"n1","topic":"t","size":4,"body":"hé\n"}`,
		"\xff\x00":  `{"time":"0001-01-01T00:00:00Z","kind":"send","id":"","from":"n1","topic":"t","size":2,"body_base64":"/wA="}`,
	} {
		got, err := json.Marshal(Message{Kind: "send", From: "n1", Topic: "t", Body: []byte(body)}.JSON())
		if err != nil || string(got) != want {
			t.Errorf("%q: got %s (%v), want %s", body, got, err, want)
		}
	}
}

func TestWriteJSONMatchesMarshal(t *testing.T) {
	for _, body := range []string{
		"", "h\u00e9\n<\"", "\xff\x00", strings.Repeat("\u00e9", jsonChunk), "x" + strings.Repeat("\U0001f600", jsonChunk),
		strings.Repeat("x", jsonChunk), strings.Repeat("\xff", jsonChunk), strings.Repeat("\xff", 2*jsonChunk+1), strings.Repeat("\u2028", jsonChunk) + "\xff",
	} {
		m := Message{Kind: "send", From: "n1", Topic: "t", Body: []byte(body)}
		want, err := json.Marshal(m.JSON())
		if err != nil {
			t.Fatal(err)
		}
		var got bytes.Buffer
		if err := m.WriteJSON(&got); err != nil || !bytes.Equal(got.Bytes(), want) {
			t.Errorf("%d bytes, %.10q: got %.200s (%v), want %.200s", len(body), body, got.Bytes(), err, want)
		}
	}
}

// A message from a plain SP peer is marked as such, and has the peer's address.
func TestMessageJSONPlain(t *testing.T) {
	got, err := json.Marshal(Message{Kind: "push", Plain: true, Remote: "192.0.2.1:4000"}.JSON())
	want := `{"time":"0001-01-01T00:00:00Z","kind":"push","id":"","from":"","plain":true,"remote":"192.0.2.1:4000","topic":"","size":0,"body":""}`
	if err != nil || string(got) != want {
		t.Errorf("got %s (%v), want %s", got, err, want)
	}
}
