package agent

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestShutdownIsAbandonedOnlyForADisabledStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done, begun := make(chan struct{}), time.Now()
		err := awaitStop(done, 8*time.Second, func() string { return "file outbox.db" })
		if err == nil || !strings.Contains(err.Error(), "outbox.db") || time.Since(begun) != 8*time.Second {
			t.Errorf("after %v: got %v, want an error about outbox.db after 8s", time.Since(begun), err)
		}
		time.AfterFunc(time.Minute, func() { close(done) })
		if err := awaitStop(done, 8*time.Second, func() string { return "" }); err != nil {
			t.Error(err)
		}
	})
}
