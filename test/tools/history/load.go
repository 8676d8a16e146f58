package history

import (
	"bufio"
	"cmp"
	"container/heap"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"
)

// skewOfProcesses is the maximum clock skew between processes on one machine. Each reads the wall clock only once,
// and may be suspended while it does.
const skewOfProcesses = 5 * time.Millisecond

// Load merges the log files of all processes of a run into a History. The test can record further events in it.
//
// Events are read incrementally and merged by time. A truncated last line is ignored, because its process may have
// been killed. Any other invalid or missing line is an error. Events written after Load starts are ignored.
func Load(b Bounds, paths ...string) (*History, error) {
	var sources []*source
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return nil, fmt.Errorf("history: %w", err)
		}
		sources = append(sources, &source{name: path, size: info.Size(), open: func() (io.ReadCloser, error) { return os.Open(path) }})
	}
	return merge(b, sources, false)
}

// Follow is like Load for streams that are still being written, and returns when all of them have ended. It discards
// finished messages to save memory, so it cannot check P6, P10 and P13 against them. An idle stream blocks the
// others, so each process should record events regularly.
func Follow(b Bounds, streams ...io.Reader) (*History, error) {
	var sources []*source
	for i, stream := range streams {
		sources = append(sources, &source{name: fmt.Sprintf("stream %d", i+1), lines: bufio.NewReader(stream)})
	}
	return merge(b, sources, true)
}

const trimEvery = 1 << 15

func merge(b Bounds, sources []*source, trim bool) (*History, error) {
	h := New(b)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.skew = int64(skewOfProcesses)
	for _, s := range sources {
		if err := s.begin(); err != nil {
			return nil, fmt.Errorf("history: %w", err)
		}
	}
	defer func() {
		for _, s := range sources {
			s.close()
		}
	}()
	var wait eventHeap
	for order := 1; len(sources) > 0; order++ {
		first := slices.MinFunc(sources, func(a, b *source) int { return cmp.Compare(a.at(), b.at()) })
		wait.apply(h, first.at())
		if first.next == nil {
			break // all sources are exhausted
		}
		heap.Push(&wait, pendingEvent{sortTime(first.next), order, *first.next})
		if err := first.read(); err != nil {
			return nil, fmt.Errorf("history: %w", err)
		}
		if trim && order%trimEvery == 0 {
			h.trimLocked()
		}
	}
	wait.apply(h, math.MaxInt64)
	return h, nil
}

// sortTime returns an event's position in the merged order. Handler and stop events are delayed by the clock skew, so
// that they follow the matching send even if the sender's clock is behind.
func sortTime(e *Event) int64 {
	switch e.What {
	case evHandle, evDone, evGarbage, evDown, evKilled, evShutdown:
		return e.At + int64(skewOfProcesses)
	}
	return e.At
}

// eventHeap holds the events that have been read but not applied.
type eventHeap []pendingEvent

type pendingEvent struct {
	at    int64
	order int // read order, to break ties
	e     Event
}

func (w eventHeap) Len() int      { return len(w) }
func (w eventHeap) Swap(i, j int) { w[i], w[j] = w[j], w[i] }
func (w eventHeap) Less(i, j int) bool {
	return w[i].at < w[j].at || w[i].at == w[j].at && w[i].order < w[j].order
}
func (w *eventHeap) Push(x any) { *w = append(*w, x.(pendingEvent)) }
func (w *eventHeap) Pop() any {
	last := len(*w) - 1
	x := (*w)[last]
	*w = (*w)[:last]
	return x
}

// apply applies the events that sort before the given time.
func (w *eventHeap) apply(h *History, before int64) {
	for len(*w) > 0 && (*w)[0].at < before {
		h.applyLocked(heap.Pop(w).(pendingEvent).e)
	}
}

type source struct {
	name  string
	size  int64                         // file size when Load started
	open  func() (io.ReadCloser, error) // nil for a stream, which is always open
	file  io.Closer                     // the open file, or nil
	lines *bufio.Reader                 // nil while closed; there is a file per node instance, too many to keep open
	line  int                           // number of the last line read
	next  *Event                        // nil at the end
}

// begin reads the first event, and closes the file until it is needed again.
func (s *source) begin() error {
	err := s.read()
	s.close()
	return err
}

func (s *source) close() {
	if s.file != nil {
		_ = s.file.Close()
		s.file, s.lines = nil, nil
	}
}

func (s *source) at() int64 {
	if s.next == nil {
		return math.MaxInt64
	}
	return s.next.At
}

func (s *source) read() error {
	s.next = nil
	if s.lines == nil {
		file, err := s.open()
		if err != nil {
			return err
		}
		s.file, s.lines = file, bufio.NewReader(io.LimitReader(file, s.size))
		for range s.line { // skip the line that begin has read
			if _, err := s.lines.ReadBytes('\n'); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	line, err := s.lines.ReadBytes('\n')
	if errors.Is(err, io.EOF) {
		s.close()
		return nil // ignore an unterminated line, whose writer was killed
	}
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	s.line++
	var e Event
	if err := json.Unmarshal(line, &e); err != nil {
		return fmt.Errorf("%s, line %d: %w", s.name, s.line, err)
	}
	if e.N != uint64(s.line) {
		return fmt.Errorf("%s, line %d: event %d of process %q is out of sequence", s.name, s.line, e.N, e.Process)
	}
	s.next = &e
	return nil
}
