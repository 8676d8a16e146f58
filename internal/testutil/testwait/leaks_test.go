package testwait

import (
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"
)

type fakeTests func() int

func (f fakeTests) Run() int { return f() }

func TestMainWaitsForALingeringGoroutine(t *testing.T) {
	finished := make(chan struct{})
	code := Main(fakeTests(func() int {
		go func() {
			defer close(finished)
			time.Sleep(time.Second) // memberlist's default probe interval
		}()
		return 0
	}))
	select {
	case <-finished:
	default:
		t.Error("Main returned before the goroutine had finished")
	}
	if code != 0 {
		t.Errorf("the exit code is %d, want 0", code)
	}
}

func TestMainReturnsTheCodeOfFailedTests(t *testing.T) {
	if code := Main(fakeTests(func() int { return 3 })); code != 3 {
		t.Errorf("the exit code is %d, want 3", code)
	}
}

func blockUntil(release <-chan struct{}) { <-release }

func TestLeakIsReportedUnlessIgnored(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	go blockUntil(release)
	name := runtime.FuncForPC(reflect.ValueOf(blockUntil).Pointer()).Name()

	if err := awaitGoroutines(Limit, name); err != nil {
		t.Errorf("an ignored goroutine was reported: %v", err)
	}
	if err := awaitGoroutines(0); err == nil || !strings.Contains(err.Error(), name) {
		t.Errorf("got %v, want the stack of %s", err, name)
	}
}
