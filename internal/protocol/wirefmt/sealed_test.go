package wirefmt

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/scan"
)

func TestSealed(t *testing.T) {
	b := AppendSealed([]byte("x"), []byte("seal"), []byte("message"))
	seal, message, err := ParseSealed(b[1:])
	if string(seal) != "seal" || string(message) != "message" || err != nil {
		t.Errorf("got %q, %q, %v; want seal, message, nil", seal, message, err)
	}
	for _, cut := range []int{0, 1, SealedOverhead + 3} {
		if _, _, err := ParseSealed(b[1 : 1+cut]); !errors.Is(err, scan.ErrTruncated) {
			t.Errorf("first %d bytes: got %v, want ErrTruncated", cut, err)
		}
	}
}
