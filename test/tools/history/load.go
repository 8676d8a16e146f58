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

// skewOfProcesses is by how much the clocks of processes on one machine may differ:
// each reads the wall clock once, and may be suspended meanwhile.
const skewOfProcesses = 5 * time.Millisecond

// Load makes a History of the files of all processes of a run. It may go on to record
// in it: what a test found by itself.
//
// Events are merged by time, and read as they are needed. The last line of a process
// that was killed may be cut off; anything else that is no event is an error, as are
// lines that are missing. Events written after the call began are left out.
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

// Follow is Load for what is being written still, and returns when all of it has come
// to its end. It forgets what is over, so it takes little memory, and none of it can
// break the promises that speak of time between messages: P6, P10 and P13. A stream on
// which nothing comes holds up the others: each process should record now and then.
func Follow(b Bounds, streams ...io.Reader) (*History, error) {
	var sources []*source
	for i, stream := range streams {
		sources = append(sources, &source{name: fmt.Sprintf("stream %d", i+1), lines: bufio.NewReader(stream)})
	}
	return merge(b, sources, true)
}

// trimEvery is after how many events what is over is forgotten.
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
			break // as are all others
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

// sortTime is where an event comes among those of other processes. What receivers do, and
// ends, wait for senders, whose clocks may be behind, to have begun.
func sortTime(e *Event) int64 {
	switch e.What {
	case evHandle, evDone, evGarbage, evDown, evKilled, evShutdown:
		return e.At + int64(skewOfProcesses)
	}
	return e.At
}

// eventHeap is a heap of events that have been read and not applied.
type eventHeap []pendingEvent

type pendingEvent struct {
	at    int64
	order int // in which it was read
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

// apply applies those that come before a time.
func (w *eventHeap) apply(h *History, before int64) {
	for len(*w) > 0 && (*w)[0].at < before {
		h.applyLocked(heap.Pop(w).(pendingEvent).e)
	}
}

// source is where the events of one process come from.
type source struct {
	name  string
	size  int64                         // of the file when Load began
	open  func() (io.ReadCloser, error) // nil: lines is open
	file  io.Closer                     // what is open
	lines *bufio.Reader                 // nil: not open; there are as many files as lives of nodes
	line  int                           // that was read last
	next  *Event                        // nil: there is no other
}

// begin reads the first event. A file is closed again until its time comes.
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

// at is the time of the next event.
func (s *source) at() int64 {
	if s.next == nil {
		return math.MaxInt64
	}
	return s.next.At
}

// read reads the next event.
func (s *source) read() error {
	s.next = nil
	if s.lines == nil {
		file, err := s.open()
		if err != nil {
			return err
		}
		s.file, s.lines = file, bufio.NewReader(io.LimitReader(file, s.size))
		for range s.line { // at most the first
			if _, err := s.lines.ReadBytes('\n'); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	line, err := s.lines.ReadBytes('\n')
	if errors.Is(err, io.EOF) {
		s.close()
		return nil // without its end a line does not count: its writer was killed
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
		return fmt.Errorf("%s, line %d: event %d of process %q", s.name, s.line, e.N, e.Process)
	}
	s.next = &e
	return nil
}
