package raftstore

import (
	"math"
	"time"

	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const (
	// syncWindow is the time constant of the average in Stats.SyncTime.
	syncWindow = 5 * time.Second

	// probeInterval is how often an idle log is synced to measure the sync time.
	probeInterval = 5 * time.Second
)

// syncMeter keeps a moving average of the duration of syncs. Each sync is weighted by the time since the previous one
// finished, so that many fast syncs cannot hide a few that take most of the time.
type syncMeter struct {
	average  time.Duration
	finished time.Time // when the last sync finished
	started  time.Time // when the sync in progress started; zero if there is none
}

// read returns the average. It includes a sync in progress once that has taken longer than the average.
func (m *syncMeter) read() time.Duration {
	if m.started.IsZero() {
		return m.average
	}
	return max(m.average, m.averageIfFinished())
}

func (m *syncMeter) averageIfFinished() time.Duration {
	weight := 1 - math.Exp(-time.Since(m.finished).Seconds()/syncWindow.Seconds())
	return m.average + time.Duration(weight*float64(time.Since(m.started)-m.average))
}

// measuredSync syncs the log. It runs within Store.write.
func (s *Store) measuredSync(file fsutil.File) error {
	s.mu.Lock()
	s.syncs.started = time.Now()
	s.mu.Unlock()
	err := s.sync(file)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.syncs = syncMeter{average: s.syncs.averageIfFinished(), finished: time.Now()}
	return err
}

// probeIfIdle syncs an idle log, to keep Stats.SyncTime current. Such a sync does reach the disk, because every flush
// leaves the log's header unsynced. It runs within Store.write.
func (s *Store) probeIfIdle() error {
	if time.Since(s.syncs.finished) < probeInterval {
		return nil
	}
	return s.file.flush(s.measuredSync)
}
