package main

import (
	"testing"
	"time"
)

func TestMemberlistNodeWaitsForALateJoin(t *testing.T) {
	var receiver, sender memberlistNode
	for name, n := range map[string]*memberlistNode{"receiver": &receiver, "sender": &sender} {
		if err := startMemberlist(name, n); err != nil {
			t.Fatal(err)
		}
		defer n.list.Shutdown()
	}
	joined := make(chan error, 1)
	time.AfterFunc(20*time.Millisecond, func() {
		_, err := sender.list.Join([]string{receiver.list.LocalNode().Address()})
		joined <- err
	})
	if err := receiver.meet(); err != nil {
		t.Error(err)
	}
	if err := <-joined; err != nil {
		t.Error(err)
	}
}
