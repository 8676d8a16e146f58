package api

import (
	"errors"
	"net/http"
	"testing"
)

// Scripts depend on these exit codes.
func TestExitCodes(t *testing.T) {
	want := map[Code]int{
		CodeInternal: 1, CodeUsage: 1, CodeCanceled: 1,
		CodeUnreachable: 2, CodeAmbiguous: 2,
		CodeUnknownNode: 3, CodeEmptyGroup: 3,
		CodeNodeLeft: 4, CodeNodeFailed: 4,
		CodeTimeout: 5, CodeNoReply: 5,
		CodePartial:       6,
		CodeHandlerFailed: 7, CodeNoListener: 7, CodeNoService: 7,
		CodeRefused: 8, CodeBusy: 8, CodeTaken: 8, CodeKeyReused: 8,
		CodeTooLarge:     9,
		CodeNameConflict: 10,
		CodeUnauthorized: 8, CodeForbidden: 8, CodeNoPath: 1, CodeMethod: 1,
		CodeNoOutbox: 1, CodeUnavailable: 2, CodeNoMessage: 1, CodeNoMap: 1, CodeNoKey: 3, CodeStorage: 1, CodeDiskFull: 8,
		CodeJobFailed: 7, CodeJobCancelled: 4, CodeNoResult: 6,
	}
	if len(want) != len(table) {
		t.Errorf("the table has %d codes, want %d", len(table), len(want))
	}
	for code, exit := range want {
		if got := ExitCode(code); got != exit {
			t.Errorf("ExitCode(%s) = %d, want %d", code, got, exit)
		}
		if s := table[code].http; s == http.StatusOK || s < 400 {
			t.Errorf("the HTTP status of %s is %d, want an error status", code, s)
		}
	}
	if got := ExitCode("of a later version"); got != 1 {
		t.Errorf("ExitCode of an unknown code = %d, want 1", got)
	}
}

func TestFaultUnwraps(t *testing.T) {
	cause := errors.New("cause")
	f := NewFault(CodeBusy, NotDelivered, "sentence", cause)
	if !errors.Is(f, cause) || f.Error() != "sentence" || f.Exit != 8 {
		t.Errorf("got %+v, want the cause, the message and exit code 8", f)
	}
}
