package unicast

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func FuzzErrorText(f *testing.F) {
	fuzzing.Add(f, "not_found", "no order", []byte("{}"))
	fuzzing.Add(f, "", "", []byte{})
	fuzzing.Add(f, "a b]", "quoted [failure code=forged]", []byte{})
	fuzzing.Add(f, "c", "x [failure code=%1b text=Gw]", make([]byte, maxFailureDetail+1))
	fuzzing.Add(f, strings.Repeat("é", 99), strings.Repeat("\x00\xff", 3000), make([]byte, maxFailureDetail))
	f.Fuzz(func(t *testing.T, code, text string, detail []byte) {
		travel := func(err error) (string, *Failure) {
			b, _ := (&wirefmt.Reply{Status: wirefmt.StatusHandlerError, Text: errorText(err)}).Append(nil)
			reply, _ := wirefmt.ParseReply(b, 0)
			return parseErrorText(reply.Text)
		}
		if _, got := parseErrorText(text); got != nil && strings.ContainsAny(got.Error(), "\x1b\r") {
			t.Errorf("control characters in %q", got)
		}
		if _, got := travel(errors.New(text)); got != nil {
			t.Errorf("a plain error arrived as %#v", got)
		}
		message, got := travel(&Failure{code, text, detail})
		if len(detail) > maxFailureDetail && strings.Contains(message, "bytes omitted") {
			detail = nil
		}
		if got == nil || got.Code != printable(code, maxFailureCode) || got.Text != printable(text, maxFailureText) || !bytes.Equal(got.Detail, detail) {
			t.Errorf("got %#v, want the printable form of the Failure", got)
		}
	})
}
