package overload

import "time"

const (
	serviceGain = 16 // number of calls over which the service time is averaged
	deviations  = 8  // the mean plus this many deviations covers about 99% of long-tailed calls
	maxTopics   = 64
)

// estimate is a moving average of service times and of their deviation, like TCP's estimate of the round-trip time.
type estimate struct {
	mean, deviation time.Duration
	measuredAt      time.Time
}

func (e *estimate) add(took time.Duration, now time.Time) {
	if e.mean == 0 {
		e.mean = took
	}
	e.deviation += ((took - e.mean).Abs() - e.deviation) / serviceGain
	e.mean += (took - e.mean) / serviceGain
	e.measuredAt = now
}

// addTimeout records that a call needed more than took. It raises only the deviation, because a hung handler would
// distort the mean.
func (e *estimate) addTimeout(took time.Duration, now time.Time) {
	e.deviation = max(e.deviation, (took+took/4-e.mean)/deviations)
	e.measuredAt = now
}

// plus returns the mean with a small margin, plus n deviations. n is a count, despite its type.
func (e *estimate) plus(n time.Duration) time.Duration { return max(e.mean+e.mean/16+n*e.deviation, 0) }

// estimates holds an estimate for each recent topic, so that a slow topic does not cause a fast one's calls to be
// shed.
type estimates struct {
	overall estimate // used for topics without an estimate
	byTopic map[string]*estimate
}

func (es *estimates) of(topic string) *estimate {
	if e := es.byTopic[topic]; e != nil {
		return e
	}
	return &es.overall
}

func (es *estimates) add(topic string, took time.Duration, now time.Time) {
	es.overall.add(took, now)
	if topic == "" {
		return
	}
	e := es.byTopic[topic]
	if e == nil {
		if es.byTopic == nil || len(es.byTopic) == maxTopics {
			es.byTopic = make(map[string]*estimate)
		}
		e = new(estimate)
		es.byTopic[topic] = e
	}
	e.add(took, now)
}
