package protocol

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
)

func TestBoundFormIsStable(t *testing.T) {
	const want = "dc4df3df8f2d9be1d94749733027ba41bd02bbabbda04b64649a77a4ac10b46e"
	if got := BindKey("send", "orders", "17"); got != want {
		t.Errorf("got %s, which other nodes and stored keys do not match", got)
	}
}

func TestBoundFormQuotesItsParts(t *testing.T) {
	for _, text := range []string{"", `a" "b\`, "é\u2028\x00\xff", strings.Repeat("x", 255)} {
		want := fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", "send", text, text)))
		if got := BindKey("send", text, text); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
