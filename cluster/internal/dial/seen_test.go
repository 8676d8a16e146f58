package dial

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestReplayCacheAcceptsNewRequestsAndRejectsReplaysUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen requestsSeen
		var samples []wire.ConnectRequest
		for i := range 4000 {
			time.Sleep(RequestRate.Every)
			for caller := range 20 {
				request := wire.ConnectRequest{From: fmt.Sprint(caller), Token: wire.Token{byte(i), byte(i >> 8)}, Time: time.Now()}
				if i%7 == 0 {
					request.Time = request.Time.Add(-requestTime) // a request that was delayed in transit
				}
				if !seen.add(request) {
					t.Fatalf("request %d of caller %d was rejected", i, caller)
				}
				if i%100 == caller {
					samples = append(samples, request)
				}
			}
		}
		for _, request := range samples {
			if !seen.has(request) || seen.add(request) {
				t.Fatalf("a replay of %+v was accepted", request)
			}
		}
		time.Sleep(3 * MaxRequestAge)
		seen.add(wire.ConnectRequest{From: "late", Time: time.Now()})
		if len(seen.byName) != 1 {
			t.Errorf("got %d remembered callers, want 1", len(seen.byName))
		}
	})
}

func TestRequestIsAcceptedAfterCallerClockStepsBack(t *testing.T) {
	var seen requestsSeen
	for i := range 2 * requestsSeenOfName {
		seen.add(wire.ConnectRequest{From: "a", Token: wire.Token{1, byte(i), byte(i >> 8)}, Time: time.Now()})
	}
	if !seen.add(wire.ConnectRequest{From: "a", Time: time.Now().Add(-time.Minute)}) {
		t.Error("a new request was rejected as a replay")
	}
}
