package server

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyAClientWithoutPingsMustAnswerTheWebsocket(t *testing.T) {
	for hello, want := range map[string]uint64{`{"type":"hello"}`: 1, `{"type":"hello","pings":true}`: 0} {
		synctest.Test(t, func(t *testing.T) {
			g, c := simulate(t, newFakeAgent(), openWebsocket)
			readSome(c)
			writeFrame(c, hello)
			go io.Copy(io.Discard, c) // like the kernel of a busy client, read but never answer
			time.Sleep(5 * time.Minute)
			if cutOff, open := g.stats.streamsCutOff.Load(), g.Stats().Streams; cutOff != want || (open == 1) != (want == 0) {
				t.Errorf("%s: got %d websockets cut off and %d open, want %d cut off", hello, cutOff, open, want)
			}
		})
	}
}
