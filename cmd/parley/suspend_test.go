//go:build integration && unix

package main

import (
	"syscall"
	"testing"
	"time"
)

// After a suspension, an agent asks the members for revocations, and holds its messages until they answer or time
// out.
func TestResumedAgentFetchesRevocationsBeforeSending(t *testing.T) {
	h := newHost(t)
	one, two, laptop := h.securedTrio()
	h.awaitStatus("node3", "node2", "alive")
	h.must("send", "--agent", "node3", "--wait", "--timeout", "1m", "node2", "warm")

	laptop.suspend()
	one.suspend()
	two.suspend()
	time.Sleep(5500 * time.Millisecond) // long enough that the agent always detects the suspension
	laptop.signal(syscall.SIGCONT)
	h.timesOut([]string{"NOT DELIVERED", "still fetching revocations"}, "send", "--agent", "node3", "--timeout", "200ms", "node2", "secret")

	one.signal(syscall.SIGCONT)
	two.signal(syscall.SIGCONT)
	h.must("send", "--agent", "node3", "--wait", "--timeout", "1m", "node2", "hello")
}
