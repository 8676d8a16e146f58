package history

// This file has the validators for the promises about individual messages.

// checkReceiver checks the part of P1 that concerns the receiver's name. handleLocked and Parse check the rest.
func checkReceiver(h *History, r *Row, f *flow) {
	for i := range f.open {
		seq := f.settled + uint64(i) + 1
		for run := range f.runs(seq) {
			if by := h.instances[run.by]; by.node != f.cfg.To && !by.inGroup(f.cfg.To, run.begun, run.begun) {
				r.wrong("%s was handled by %v", h.describeLocked(f, seq), by)
			}
		}
	}
}

// checkAnswers checks promise P2: a reported success or handler failure must match a completed run of the handler.
func checkAnswers(h *History, r *Row, f *flow) {
	for i := range f.open {
		m, seq := &f.open[i], f.settled+uint64(i)+1
		if m.state != OK && m.state != Failed {
			continue
		}
		r.Checked++
		truly := false
		for run := range f.runs(seq) {
			truly = truly || run.done != 0 && run.done <= m.returned+h.skew && run.failed == (m.state == Failed)
		}
		if !truly {
			r.wrong("%s", h.describeLocked(f, seq))
		}
	}
}

// atMostOnce checks P3. It skips outbox messages, which are retried until they take effect; see takesEffect.
func atMostOnce(h *History, r *Row, f *flow) {
	if f.cfg.Repeats || f.cfg.Kind == Outbox {
		return
	}
	for i := range f.open {
		seq := f.settled + uint64(i) + 1
		if f.open[i].first.begun == 0 {
			continue
		}
		r.Checked++
		if f.more[seq] == nil {
			continue
		}
		by := make(map[int32]int)
		for run := range f.runs(seq) {
			by[run.by]++
		}
		for who, n := range by {
			if n > 1 {
				r.wrong("%s was handled %d times by %v", h.describeLocked(f, seq), n, h.instances[who])
			}
		}
	}
}

// noGaps checks P4 for gaps. handleLocked checks the order.
func noGaps(h *History, r *Row, f *flow) {
	if f.cfg.Sequence != NoGaps {
		return
	}
	missing := make(map[uint32]uint64) // by path: the first message that was not handled
	for i := range f.open {
		m, seq := &f.open[i], f.settled+uint64(i)+1
		if m.state == Refused || m.state == Unsent && f.cfg.Kind == Outbox {
			continue // not part of the stream
		}
		r.Checked++
		switch gap := missing[m.path]; {
		case m.first.begun != 0 && gap != 0:
			r.wrong("%s was handled, but an earlier message on the same path was not: %s", h.describeLocked(f, seq), h.describeLocked(f, gap))
		case m.first.begun == 0 && gap == 0:
			missing[m.path] = seq
		}
	}
}

// checkRefusals checks P5. Resent messages are checked as they are recorded.
func checkRefusals(h *History, r *Row, f *flow) {
	for i := range f.open {
		m, seq := &f.open[i], f.settled+uint64(i)+1
		if m.state != Refused && m.state != Unsent {
			continue
		}
		if m.first.begun != 0 {
			r.wrong("%s", h.describeLocked(f, seq))
		}
	}
}

// takesEffect checks P7.
func takesEffect(h *History, r *Row, f *flow) {
	if f.cfg.Kind != Outbox {
		return
	}
	for i := range f.open {
		m, seq := &f.open[i], f.settled+uint64(i)+1
		effects := 0
		for run := range f.runs(seq) {
			if run.done != 0 && !run.failed {
				effects++
			}
		}
		r.Checked++
		switch {
		case effects == 0 && m.state == Accepted:
			r.wrong("%s is lost", h.describeLocked(f, seq))
		case effects > 1 && !f.cfg.Repeats:
			r.wrong("%s took effect %d times", h.describeLocked(f, seq), effects)
		}
	}
}

// checkIdentity checks P9.
func checkIdentity(h *History, r *Row, f *flow) {
	for i := range f.open {
		seq := f.settled + uint64(i) + 1
		for run := range f.runs(seq) {
			r.Checked++
			by := h.instances[run.by]
			switch {
			case by.node != f.cfg.To:
				// checkReceiver reports this
			case by.identity == "":
				r.wrong("%s was handled by %v, which was never started", h.describeLocked(f, seq), by)
			case by.identity != f.cfg.Meant:
				r.wrong("%s was addressed to %s but handled by %v, whose identity is %s", h.describeLocked(f, seq), f.cfg.Meant, by, by.identity)
			case by.down != 0 && run.begun > by.down+h.skew:
				r.wrong("%s was handled by %v, which had been down since %s", h.describeLocked(f, seq), by, h.whenLocked(by.down))
			}
		}
	}
}

// allReturned checks P12 for calls that never returned. See also inTime.
func allReturned(h *History, r *Row, f *flow) {
	for i := range f.open {
		if m := &f.open[i]; m.returned == 0 && !f.killed {
			r.Checked++
			r.wrong("%s: its call never returned", h.describeLocked(f, f.settled+uint64(i)+1))
		}
	}
}
