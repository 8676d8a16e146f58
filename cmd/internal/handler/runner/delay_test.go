package runner

import (
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestRequestedDelay(t *testing.T) {
	for _, c := range []struct {
		output  string
		attempt int
		delay   time.Duration
		log     string
	}{
		{"busy\ndelay=1m30s", 1, 90 * time.Second, "for 1m30s"},
		{"delay=1.5", 1, 1500 * time.Millisecond, "for 1.5s"},
		{"delay=1h\nbusy", 1, 0, "deferred"},
		{"delay=soon", 1, 0, "not a duration"},
		{"delay=-1s", 1, 0, "not a duration"},
		{"delay=1h", 0, 0, "does not support"},
	} {
		delay, log := requestedDelay(api.Message{Attempt: c.attempt}, &exitError{delay: delayIn(c.output)})
		if delay != c.delay || !strings.Contains(log, c.log) {
			t.Errorf("%+v: got %v, %q", c, delay, log)
		}
	}
}

func FuzzPutOff(f *testing.F) {
	fuzzing.Add(f, "delay=30s")
	fuzzing.Add(f, "x\ndelay=999999999")
	f.Fuzz(func(t *testing.T, output string) {
		if delay, _ := requestedDelay(api.Message{Attempt: 1}, &exitError{delay: delayIn(output)}); delay < 0 || delay > api.MaxDelay {
			t.Errorf("the agent would reject %v", delay)
		}
	})
}
