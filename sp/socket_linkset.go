package sp

import (
	"container/list"
	"sync"
	"sync/atomic"
)

// linkSet holds a socket's links. Adding or removing one takes constant time, because a busy server can lose
// thousands of connections together. Senders read the set for each message, which takes no lock while the set is
// unchanged.
type linkSet struct {
	cached atomic.Pointer[[]*link] // nil after a change

	mu    sync.Mutex // acquired after all other locks
	links list.List
}

func (s *linkSet) add(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.element = s.links.PushBack(l)
	s.cached.Store(nil)
}

func (s *linkSet) remove(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.links.Remove(l.element)
	s.cached.Store(nil)
}

// snapshot returns the links, oldest first. The caller must not modify the slice.
func (s *linkSet) snapshot() []*link {
	if links := s.cached.Load(); links != nil {
		return *links
	}
	return s.rebuild()
}

func (s *linkSet) rebuild() []*link {
	s.mu.Lock()
	defer s.mu.Unlock()
	if links := s.cached.Load(); links != nil {
		return *links
	}
	links := make([]*link, 0, s.links.Len())
	for e := s.links.Front(); e != nil; e = e.Next() {
		links = append(links, e.Value.(*link))
	}
	s.cached.Store(&links)
	return links
}
