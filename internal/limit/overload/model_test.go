package overload

import (
	"cmp"
	"time"
)

// model repeats the formulas of Rule, but keeps the waiting calls in a list and has no timers or locks. It therefore
// checks the bookkeeping, not the quality of the formulas. machine.start checks the guarantees that any tuning must
// keep.
type model struct {
	service map[string]*serviceTime // by topic; the key "" covers all calls
	waiting []*call

	lossAverage time.Duration
	lastLoss    loss
	lateStart   time.Time
}

type loss struct {
	at      time.Time
	timeout time.Duration
}

type serviceTime struct {
	mean, deviation time.Duration
	measured        time.Time
}

func (s serviceTime) within(n time.Duration) time.Duration {
	return max(0, s.mean*17/16+n*s.deviation)
}

type call struct {
	topic            string
	arrived, started time.Time
	timeout          time.Duration // without the margin
	lossAtArrival    time.Duration

	timer           time.Time // when the cutoff is checked next; zero if never
	isLate, expired bool
}

func (m *model) serviceOf(topic string) *serviceTime {
	if s := m.service[topic]; s != nil {
		return s
	}
	return m.service[""]
}

func (m *model) observe(topic string, took time.Duration) {
	for name := range map[string]bool{"": true, topic: true} {
		if m.service[name] == nil {
			m.service[name] = new(serviceTime)
		}
		s := m.service[name]
		s.mean = cmp.Or(s.mean, took)
		difference := took - s.mean
		s.mean, s.deviation, s.measured = s.mean+difference/16, s.deviation+(difference.Abs()-s.deviation)/16, time.Now()
	}
}

func (m *model) lose(timeout time.Duration) {
	m.lossAverage += (timeout - m.lossAverage) / 64
	isImpatient := 4*timeout < 3*m.lastLoss.timeout
	if !isImpatient || time.Since(m.lastLoss.at) > m.lastLoss.timeout {
		m.lastLoss = loss{time.Now(), timeout}
	}
}

// maxWait returns how long c may wait. isContested reports whether newer calls are waiting behind c.
func (m *model) maxWait(c *call, now time.Time, isContested bool) time.Duration {
	s, sinceLoss, remembered := m.serviceOf(c.topic), now.Sub(m.lastLoss.at), 30*time.Second+c.timeout
	hasSimilarLoss := c.timeout <= 2*m.lastLoss.timeout && sinceLoss <= remembered
	hasEstimate := s.mean < c.timeout && !now.After(s.measured.Add(s.mean+remembered))
	if !hasSimilarLoss || !hasEstimate {
		return c.timeout
	}
	slack := c.timeout - s.mean
	wait := c.timeout - s.within(-4)
	if isContested && sinceLoss/5 <= c.timeout {
		survivingShare := 1 - min(1, float64(c.lossAtArrival)/float64(c.timeout))
		wait = min(c.timeout-s.within(8), time.Duration(survivingShare*float64(slack)))
	}
	return max(wait, slack/3, c.timeout/16)
}

// timeLeft returns the time until the cutoff. A call that is found to be late stays late.
func (m *model) timeLeft(c *call, now time.Time) time.Duration {
	var lead time.Duration
	for _, other := range m.waiting {
		lead += other.arrived.Sub(c.arrived)
	}
	lead /= time.Duration(len(m.waiting))
	waited, limit := now.Sub(c.arrived), m.maxWait(c, now, true)
	if waited >= limit && lead < limit/4 { // the other calls have waited almost as long
		limit = m.maxWait(c, now, false)
	}
	if c.isLate || waited >= limit {
		c.isLate = true
		return 0
	}
	return limit - waited
}

func (m *model) enqueue(c *call, margin time.Duration) {
	if len(m.waiting) == 0 {
		m.lossAverage = 0
	}
	c.lossAtArrival, m.waiting = m.lossAverage, append(m.waiting, c)
	if wait := m.maxWait(c, c.arrived, true); wait < c.timeout+margin {
		c.timer = c.arrived.Add(wait)
	}
}

func (m *model) fireTimers() {
	for _, c := range m.waiting {
		for !c.timer.IsZero() && !c.expired && !c.timer.After(time.Now()) {
			left := m.timeLeft(c, c.timer)
			c.timer, c.expired = c.timer.Add(left), left == 0
		}
	}
}

func (m *model) finish(c *call) {
	took, timedOut := time.Since(c.started), time.Since(c.arrived) >= c.timeout
	switch {
	case !timedOut:
		m.observe(c.topic, took)
	case c.started.Sub(c.arrived) > c.timeout/16:
		// Raise the estimate for slow calls, mean plus 8 deviations, to at least 1.25 times this call's duration.
		s := m.serviceOf(c.topic)
		s.deviation, s.measured = max(s.deviation, (took*5/4-s.mean)/8), time.Now()
		m.lose(c.timeout)
	}
}
