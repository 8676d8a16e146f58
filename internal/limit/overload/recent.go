package overload

import (
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxEpisodes = 16

	// episodeGap is the time without a shed call after which an Episode is over.
	episodeGap = time.Minute
)

// Episode counts the calls to one destination and topic that a node has shed during one overload.
type Episode struct {
	To    string    `json:"to"`
	Topic string    `json:"topic,omitempty"`
	Calls uint64    `json:"calls"`
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
}

// Recent lists a node's episodes for its status report. The zero value is empty, and is safe for concurrent use.
type Recent struct {
	mu       sync.Mutex
	episodes []Episode // the most recently active one is last
}

func (r *Recent) Add(to, topic string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.expireLocked(now)
	var episode Episode
	if i := slices.IndexFunc(r.episodes, func(e Episode) bool { return e.To == to && e.Topic == topic }); i >= 0 {
		episode = r.episodes[i]
		r.episodes = slices.Delete(r.episodes, i, i+1)
	} else {
		episode = Episode{To: strings.Clone(to), Topic: strings.Clone(topic), First: now}
	}
	if len(r.episodes) == maxEpisodes {
		r.episodes = slices.Delete(r.episodes, 0, 1)
	}
	episode.Calls++
	episode.Last = now
	r.episodes = append(r.episodes, episode)
}

func (r *Recent) Episodes() []Episode {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expireLocked(time.Now())
	return slices.Clone(r.episodes)
}

func (r *Recent) expireLocked(now time.Time) {
	for len(r.episodes) > 0 && now.Sub(r.episodes[0].Last) >= episodeGap {
		r.episodes = slices.Delete(r.episodes, 0, 1)
	}
}
