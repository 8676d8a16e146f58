package share

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

type measurement struct {
	digest  uint64
	summary []byte // set for a Differ
	version uint64
	until   time.Time // expiry time, needed because the application may change the state without notice
}

// measureTime is how long the digest of an unchanged state stays valid, per MiB of hashed data.
const measureTime = 5 * time.Second

func (sh *Shared) cached() (measurement, bool) {
	if sh.final != nil {
		return *sh.final, true
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.measured, sh.measured.version == sh.version && time.Now().Before(sh.measured.until)
}

// lastMeasurement is like measure, but never waits for user code, so that the goroutine that serves all states can call
// it. If the cached result is outdated, it returns that result and starts a new measurement in the background.
func (sh *Shared) lastMeasurement() measurement {
	if IsReserved(sh.name) {
		sh.measure()
	}
	m, holds := sh.cached()
	if !holds {
		sh.callAsync(&sh.isMeasuring, func() { sh.measure() })
	}
	return m
}

// measure returns the state's digest. It returns false if the state has been closed.
func (sh *Shared) measure() (measurement, bool) {
	m, holds := sh.cached()
	if holds {
		return m, true
	}
	version := sh.currentVersion()
	if !sh.callers.Enter() {
		return measurement{}, false
	}
	defer sh.callers.Leave()

	b := sh.describe()
	m = measurement{digest: wire.DigestOf(b), version: version}
	if sh.differ != nil {
		m.summary = b
	}
	m.until = time.Now().Add(sh.sharer.interval/2 + measureTime*time.Duration(len(b))>>20)

	sh.noteIncluded(m.digest, version)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.measured = m
	return m, true
}

// describe returns the bytes from which the digest is computed. The caller must have entered sh.callers.
func (sh *Shared) describe() []byte {
	if sh.differ != nil {
		return sh.differ.Summary()
	}
	return sh.state.Snapshot()
}

func (sh *Shared) currentVersion() uint64 {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.version
}

const maxIncluded = 32

// noteIncluded records a digest that this state once had or has merged, so that a peer with that digest is known to
// have nothing new. since is the state's version at that time. If the state has dropped data after that version,
// nothing is recorded.
func (sh *Shared) noteIncluded(digest, since uint64) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.forgotten <= since && !slices.Contains(sh.included, digest) {
		sh.included = append(sh.included[max(0, len(sh.included)+1-maxIncluded):], digest)
	}
}

func (sh *Shared) includes(digest uint64) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return digest == 0 || slices.Contains(sh.included, digest)
}

// lastMatch identifies the latest writer whose digest equaled this node's, and which therefore had the complete state.
type lastMatch struct{ instance, digest uint64 }

func (sh *Shared) noteEqual(m measurement, writer uint64) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.lastMatch = lastMatch{writer, m.digest}
	sh.lastAudit = time.Now()
}

// lastMatchOf returns the instance of a writer that is known to have the measured state, or 0.
func (sh *Shared) lastMatchOf(m measurement) uint64 {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.lastMatch.digest != m.digest {
		return 0
	}
	return sh.lastMatch.instance
}
