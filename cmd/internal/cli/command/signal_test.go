package command

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// timeout(1) sends its signal twice. A process that is suspended between the two receives only one tick for the whole
// delay.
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
