package testwait

import (
	"flag"
	"testing"
	"time"
)

// skipRecorder records a skip without stopping the test.
type skipRecorder struct {
	testing.TB
	skipped bool
}

func (r *skipRecorder) Skip(...any) { r.skipped = true }

// builtWithTag is set by integration_test.go.
var builtWithTag bool

func TestHeavyTestsRunOnRequest(t *testing.T) {
	run := flag.Lookup("test.run").Value
	defer run.Set(run.String())
	for _, c := range []struct {
		long, run string
		wantSkip  bool
	}{
		{wantSkip: !builtWithTag},
		{long: "0", wantSkip: !builtWithTag},
		{long: "1"},
		{run: "TestSeeds"},
	} {
		t.Setenv("PARLEY_TEST_LONG", c.long)
		if err := run.Set(c.run); err != nil {
			t.Fatal(err)
		}
		test := &skipRecorder{TB: t}
		Heavy(test)
		if test.skipped != c.wantSkip {
			t.Errorf("%+v: got skipped=%v", c, test.skipped)
		}
	}
}

func TestSizeOfARun(t *testing.T) {
	t.Setenv("PARLEY_TEST_COUNT", "")
	t.Setenv("PARLEY_TEST_DURATION", "2m")
	if count, d := Count(5), Duration(time.Second); count != 5 || d != 2*time.Minute {
		t.Errorf("got %d and %v, want 5 and 2m", count, d)
	}
	t.Setenv("PARLEY_TEST_COUNT", "1,000")
	defer func() {
		if recover() == nil {
			t.Error("Count accepted a malformed number")
		}
	}()
	Count(5)
}
