package runner

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// describe classifies a line from a worker whose pending message is "7".
func describe(line string) string {
	a, err := parseAnswer([]byte(line), "7")
	switch {
	case errors.Is(err, errNoAnswer):
		return "log"
	case err != nil:
		return "wrong"
	case a.err != nil && exitCode(a.err) == exitNotNow:
		return "not now: " + a.err.Error()
	case a.err != nil:
		return "error: " + a.err.Error()
	case a.badReply != nil:
		return "bad reply"
	}
	return "reply: " + string(a.reply)
}

func TestTruncatedReplyFailsOnlyItsMessage(t *testing.T) {
	line := `{"id":"7","body":"` + strings.Repeat("x", maxAnswerLine)
	if got, want := describe(line[:maxAnswerLine]), "error: "+errReplyTooLarge.Error(); got != want {
		t.Errorf("got %.80q, want %q", got, want)
	}
}

func TestParseAnswer(t *testing.T) {
	for line, want := range map[string]string{
		`{"id":"7"}`:                                 "reply: ",
		` {"id":"7","body":"x"}`:                     "reply: x",
		`{"ID":"7","Body":"x","Error":""}`:           "reply: x",
		`{"id":"7","body":{"a":1}}`:                  `reply: {"a":1}`,
		`{"id":"7","body":"","body_base64":"eA=="}`:  "reply: x",
		`{"id":"7","body":"x","error":false}`:        "reply: x",
		`{"id":"7","body":"x","error":null,"ms":3}`:  "reply: x",
		`{"id":"7","body":"x","level":3,"exit":0}`:   "reply: x",
		`{"id":"7","error":"no"}`:                    "error: no",
		`{"id":"7","error":true}`:                    "error: failed without a reason",
		`{"id":"7","error":{"message":"no","n":1}}`:  "error: no",
		`{"id":"7","error":{"code":5}}`:              `error: {"code":5}`,
		`{"id":"7","exit":75,"error":"no database"}`: "not now: no database",
		`{"id":"7","exit":1}`:                        "error: failed without a reason",
		`{"id":"7","body_base64":"?"}`:               "bad reply",
		"{\"id\":\"7\",\"body\":\"\xff\"}":           "bad reply",

		`loaded 3 settings`:                           "log",
		`got {"id":"7","body":"x"}`:                   "log",
		`{'time': 'now', 'id': '7'}`:                  "log",
		`{"event":"start"}`:                           "log",
		`{"id":12,"user":"ann"}`:                      "log",
		`{"level":"info","msg":"working","id":"7"}`:   "log",
		`{"level":"warn","id":"7","error":"retried"}`: "log",

		`{"body":"x"}`:             "wrong",
		`{"id":"6","body":"x"}`:    "wrong",
		`{'id': '7', 'body': 'x'}`: "wrong",
		`{"id":"7","body":"x"} ok`: "wrong",
	} {
		if got := describe(line); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
	if got := describe(`{"id":"7","body":"` + strings.Repeat("x", api.MaxMessage+1) + `"}`); got != "bad reply" {
		t.Errorf("a reply over the limit: got %.40q, want a bad reply", got)
	}
}

func FuzzWorkerAnswer(f *testing.F) {
	fuzzing.Add(f, []byte(`{"id":"1","body":"x","error":null}`))
	fuzzing.Add(f, []byte(`{"id":"1","body_base64":"/w==","error":{"message":"e"},"exit":75} {`))
	f.Fuzz(func(t *testing.T, line []byte) {
		a, err := parseAnswer(line, "1")
		if len(a.reply) > api.MaxMessage || a.reply != nil && errors.Join(err, a.err, a.badReply) != nil || a.err != nil && a.err.Error() == "" {
			t.Errorf("got the inconsistent answer %+v, %v", a, err)
		}
	})
}
