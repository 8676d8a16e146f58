package frame

import (
	"bytes"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestPiecesMakeTheWholeFrame(t *testing.T) {
	join := func(p Pieces) (b []byte) {
		for !p.HasFinished() {
			b = p.AppendNext(b)
		}
		return b
	}
	for _, unit := range []string{"", "x", "\"\n😀é€", "\xff\x00"} {
		for _, raw := range []bool{false, true} {
			ref, m := NumberRef(1), &api.Message{Topic: "t", Body: []byte(strings.Repeat(unit, pieceBytes+1))}
			if !bytes.Equal(join(MessagePieces(ref, 2, m, raw)), AppendMessage(nil, ref, 2, m, raw)) {
				t.Errorf("the message of %q differs; raw: %t", unit, raw)
			}
			if !bytes.Equal(join(ReplyPieces(ref, "n", m.Body, raw)), AppendReply(nil, ref, "n", m.Body, raw)) {
				t.Errorf("the reply of %q differs; raw: %t", unit, raw)
			}
		}
	}
}
