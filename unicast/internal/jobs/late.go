package jobs

import "time"

// This file lets a member shed calls that have already waited too long on their senders.

// IsTooLate reports whether a call with a reserved slot should be shed in favor of one that can finish. left is the
// time until the call's deadline. A nil s never sheds.
func (s *Slots) IsTooLate(topic string, left time.Duration) bool {
	if s == nil || !s.rule.IsTooLate(topic, left, time.Now()) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.contended || len(s.waitList) > 0
}

// Observe does nothing if s is nil.
func (s *Slots) Observe(topic string, begun, deadline time.Time, hadTicket bool) {
	if s == nil || !s.rule.WantsSample() {
		return
	}
	if took, allowed := time.Since(begun), deadline.Sub(begun); took < allowed {
		s.rule.Observe(topic, begun, took)
	} else if hadTicket {
		s.rule.ObserveTimeout(topic, allowed, time.Now())
	}
}

// Usual returns the time within which most calls on topic complete.
func (s *Slots) Usual(topic string) time.Duration { return s.rule.Usual(topic) }
