package outbox

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestMessageThatCrashesItsOwnNodeUsesItsAttempts(t *testing.T) {
	for name, isCrash := range map[string]bool{"crash": true, "shutdown": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				o := newNetwork().node("node1").open(t, dir, forJobs)
				poison, next := put(t, o, "node1", "poison", Options{Attempts: 2}), put(t, o, "node1", "next")
				for range 4 {
					o.Close()
					node := newNetwork().node("node1")
					o = node.open(t, dir, forJobs)
					b := node.inbox(t, "", func(ctx context.Context, _ *Tx, _ Message) error {
						<-ctx.Done()
						return ctx.Err()
					})
					time.Sleep(time.Millisecond)
					if isCrash { // the next run gets the file as it is now
						running := dir
						dir = t.TempDir()
						if err := os.CopyFS(dir, os.DirFS(running)); err != nil {
							t.Fatal(err)
						}
					}
					o.Close()
					b.Close()
				}
				node := newNetwork().node("node1")
				o = node.open(t, dir, forJobs)
				node.inbox(t, "", echo)
				flush(t, o)
				wantJob(t, o, poison, map[bool]JobState{true: JobFailed, false: JobDone}[isCrash])
				wantJob(t, o, next, JobDone)
			})
		})
	}
}
