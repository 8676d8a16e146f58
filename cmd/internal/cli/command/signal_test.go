package command

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A process that stands still between the two signals of timeout(1) gets one tick for all that time.
func TestDelayedDuplicateSignalIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals, ticks, over := make(chan os.Signal, 1), make(chan time.Time), make(chan struct{})
		go func() {
			defer close(over)
			skipEchoes(syscall.SIGTERM, signals, ticks, nil)
		}()
		time.Sleep(time.Minute)
		ticks <- time.Now()
		signals <- syscall.SIGTERM
		synctest.Wait()
		if len(signals) > 0 {
			t.Error("the duplicate signal was not consumed, so it would count as a second signal")
		}
		for range time.Second/echoTick - 1 {
			ticks <- time.Now()
		}
		<-over
	})
}
