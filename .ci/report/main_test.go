package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"
)

func encode(t *testing.T, events []event) io.Reader {
	var input bytes.Buffer
	for _, e := range events {
		if err := json.NewEncoder(&input).Encode(e); err != nil {
			t.Fatal(err)
		}
	}
	return &input
}

func summarize(t *testing.T, events []event) (summary, passed string, err error) {
	var out, record bytes.Buffer
	r := reporter{out: &out, passed: &record, failed: io.Discard}
	err = r.read(encode(t, events))
	return out.String(), record.String(), err
}

func TestOnlyPassesAreRecorded(t *testing.T) {
	_, passed, err := summarize(t, []event{
		{"pass", "p", "TestPassed", ""},
		{"skip", "p", "TestSkipped", ""},
		{"pass", "p", "TestFailed/a", ""},
		{"fail", "p", "TestFailed", ""},
		{"run", "p", "TestUnfinished", ""},
		{"skip", "p", "TestAllSkipped/a/b", ""},
		{"pass", "p", "TestAllSkipped/a", ""},
		{"pass", "p", "TestAllSkipped", ""},
		{"skip", "p", "TestSomeSkipped/a", ""},
		{"pass", "p", "TestSomeSkipped/tcp://b", ""},
		{"pass", "p", "TestSomeSkipped", ""},
		{"pass", "q", "", ""},
	})
	if want := "p TestPassed\np TestSomeSkipped\n"; passed != want || err != nil {
		t.Errorf("recorded %q with error %v, want %q", passed, err, want)
	}
}

func TestSummaryExplainsFailuresAndSkips(t *testing.T) {
	summary, _, err := summarize(t, []event{
		{"output", "p", "TestPassed", "noise\n"},
		{"pass", "p", "TestPassed", ""},
		{"output", "p", "TestSkipped", "    a_test.go:7: needs root\n"},
		{"skip", "p", "TestSkipped", ""},
		{"output", "p", "TestFailed", "got 1\n"},
		{"fail", "p", "TestFailed", ""},
		{"output", "p", "TestUnfinished", "panic\n"},
		{"output", "p", "", "FAIL p\n"},
		{"fail", "p", "", ""},
	})
	if want := "got 1\npanic\nFAIL p\nSKIP: p TestSkipped: needs root\n"; summary != want || err != nil {
		t.Errorf("printed %q with error %v, want %q", summary, err, want)
	}
}

func TestEachFailureIsRecordedOnce(t *testing.T) {
	var failed strings.Builder
	r := reporter{out: io.Discard, passed: io.Discard, failed: &failed}
	err := r.read(encode(t, []event{
		{"output", "p", "", "noise\n"},
		{"output", "p", "TestTable", "    a_test.go:3: noise\n"},
		{"output", "p", "TestTable/a", "    a_test.go:5: noise\n"},
		{"output", "p", "TestTable/a", "    a_test.go:7: got 1\n"},
		{"fail", "p", "TestTable/a", ""},
		{"fail", "p", "TestTable", ""},
		{"pass", "p", "TestPassed", ""},
		{"fail", "p", "", ""},
		{"output", "q", "TestUnfinished", "    b_test.go:5: noise\n"},
		{"output", "q", "TestCrashed", "fatal error: all goroutines are asleep\n"},
		{"fail", "q", "", ""},
		{"output", "r", "TestKilled", "signal: killed\n"},
		{"fail", "r", "", ""},
		{"output", "unbuilt", "", "FAIL unbuilt [build failed]\n"},
		{"fail", "unbuilt", "", ""},
	}))
	want := "FAIL: p TestTable/a: a_test.go:7: got 1\n" +
		"FAIL: q TestCrashed: fatal error: all goroutines are asleep\n" +
		"FAIL: r TestKilled: signal: killed\n" +
		"FAIL: unbuilt: see the output of its step\n"
	if failed.String() != want || err != nil {
		t.Errorf("recorded %q with error %v, want %q", &failed, err, want)
	}
}

func TestPackageFailureNamesItsCause(t *testing.T) {
	for _, c := range []struct{ output, want string }{
		{
			"PASS\ngoroutine leak: found unexpected goroutines:\n[Goroutine 7, with p.probe on top of the stack:\np.probe()\n]\nFAIL\tp\t1s\n",
			"goroutine leak: found unexpected goroutines: [Goroutine 7, with p.probe on top of the stack:",
		},
		{"PASS\nsignal: killed\nFAIL\tp\t1s\n", "signal: killed"},
		{"noise\nsetup failed\n\nFAIL\tp\t1s\n", "setup failed"},
		{"FAIL\nFAIL\tp\t1s\n", "see the output of its step"},
	} {
		var events []event
		for line := range strings.Lines(c.output) {
			events = append(events, event{"output", "p", "", line})
		}
		events = append(events, event{"pass", "p", "TestPassed", ""}, event{"fail", "p", "", ""})

		var failed strings.Builder
		r := reporter{out: io.Discard, passed: io.Discard, failed: &failed}
		err := r.read(encode(t, events))
		if want := "FAIL: p: " + c.want + "\n"; failed.String() != want || err != nil {
			t.Errorf("recorded %q with error %v, want %q", &failed, err, want)
		}
	}
}

func TestRunWithoutTestsFails(t *testing.T) {
	_, _, err := summarize(t, []event{{"pass", "p", "", ""}})
	if err == nil || !strings.Contains(err.Error(), "no test ran") {
		t.Errorf("got %v", err)
	}
}
