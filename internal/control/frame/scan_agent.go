package frame

import (
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// scanAgent is the fast path of parseAgent. It handles messages and the results of successful calls, exactly as this
// package writes them with raw bodies, and reports false for any other line. FuzzScanAgent checks that the two
// functions agree.
func (s *scanner) scanAgent(line []byte, f *FromAgent) (size int64, ok bool) {
	*f = FromAgent{}
	s.rest = line
	switch {
	case s.skip(`{"type":"result","ref":`):
		f.Type = TypeResult
		ok = s.scanRef(f) && s.scanResult(f)
	case s.skip(`{"type":"message","ref":`):
		f.Type = TypeMessage
		ok = s.scanRef(f) && s.optionalNumber(`,"seq":`, &f.Seq) && s.scanMessage(f)
	}
	size = noSize
	if ok && s.skip(`,"size":`) {
		n, isNumber := s.number()
		size, ok = int64(n), isNumber && n <= api.MaxMessage
	}
	return size, ok && string(s.rest) == "}"
}

func (s *scanner) scanRef(f *FromAgent) bool {
	n, ok := s.number()
	f.Ref = NumberRef(n)
	return ok
}

func (s *scanner) scanResult(f *FromAgent) bool {
	if s.skip(`,"outcome":"` + api.OutcomeHandled + `"`) {
		f.Outcome = api.OutcomeHandled
		return s.optionalText(`,"node":`, &f.Node)
	}
	if s.skip(`,"outcome":"` + api.OutcomeQueued + `"`) {
		f.Outcome = api.OutcomeQueued
		return !s.skip(`,"published":{`) || s.scanPublished(f)
	}
	if !s.skip(`,"outcome":"` + api.OutcomeStored + `","stored":{`) {
		return false
	}
	f.Outcome, f.Stored = api.OutcomeStored, new(api.Stored)
	return s.skip(`"id":`) && s.scanInto(&f.Stored.ID) && s.optionalText(`,"receiver":`, &f.Stored.Receiver) && s.skip("}")
}

func (s *scanner) scanPublished(f *FromAgent) bool {
	f.Published = &api.Published{Complete: true}
	p := f.Published
	return s.optionalText(`"topic":`, &p.Topic) && s.skip(`,"nodes":`) && s.scanCount(&p.Nodes) &&
		s.skip(`,"groups":`) && s.scanCount(&p.Groups) && s.skip(`,"complete":true}`)
}

func (s *scanner) scanCount(into *int) bool { return s.skip("0") || s.scanInto(into) }

func (s *scanner) scanMessage(f *FromAgent) (ok bool) {
	m := &f.Message
	if !s.skip(`,"message":{`) || s.skip(`"time":`) && !(s.scanTime(&m.Time) && s.skip(",")) || !s.skip(`"kind":`) {
		return false
	}
	m.Kind, ok = s.text()
	if !ok || s.skip(`,"id":`) && !s.scanInto(&m.ID) || !s.optionalText(`,"from":`, &m.From) {
		return false
	}
	m.Proven = s.skip(`,"proven":true`)
	if !s.optionalText(`,"remote":`, &m.Remote) || !s.optionalText(`,"group":`, &m.Group) || !s.optionalText(`,"topic":`, &m.Topic) {
		return false
	}
	if s.skip(`,"headers":`) && !s.scanInto(&m.Headers) || s.skip(`,"job_id":`) && !s.scanInto(&m.JobID) {
		return false
	}
	if s.skip(`,"attempt":`) && !s.scanInto(&m.Attempt) {
		return false
	}
	m.WantsResult = s.skip(`,"wants_result":true`)
	if !s.optionalNumber(`,"lane":`, &m.Lane) || !s.optionalNumber(`,"timeout_ms":`, &f.TimeoutMillis) {
		return false
	}
	return (!s.skip(`,"expires":`) || s.scanTime(&m.Expires)) && s.skip("}")
}

func (s *scanner) scanTime(into *time.Time) bool {
	text, ok := s.quoted()
	return ok && into.UnmarshalText(text) == nil
}

// optionalText reads a field if it comes next. It reports false only if the scanner cannot read the field's value.
func (s *scanner) optionalText(name string, into *string) (ok bool) {
	if !s.skip(name) {
		return true
	}
	*into, ok = s.text()
	return ok
}

func (s *scanner) optionalNumber(name string, into *uint64) (ok bool) {
	if !s.skip(name) {
		return true
	}
	*into, ok = s.number()
	return ok
}
