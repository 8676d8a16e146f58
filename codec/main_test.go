package codec

import (
	"encoding/hex"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

func fromHex(t testing.TB, fields ...string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(strings.Join(fields, ""), " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func wantError(t *testing.T, err error, want any, text string) {
	t.Helper()
	if err == nil {
		t.Fatal("got nil, want an error")
	}
	if sentinel, ok := want.(error); ok {
		if !errors.Is(err, sentinel) {
			t.Errorf("error %q is not %q", err, sentinel)
		}
	} else if !errors.As(err, want) {
		t.Errorf("error %T %q is not a %T", err, err, want)
	}
	if !strings.Contains(err.Error(), text) {
		t.Errorf("error %q does not contain %q", err, text)
	}
}
