package wire

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
)

// These frame types belong to the topic directory. In their payloads, a list is a 2-byte count followed by that
// many items, and an instance is a short name followed by its 8-byte ID.
//
//	client                         home
//	FrameDeclare, on each change   FrameTopicStatus, when a change affects the client
//	                               FrameSubscribers, whenever there are new matches
//	FrameFind                      FrameFindResult …, after any pending FrameSubscribers
//
//	watching member                home
//	                               FrameDeclare, for each of its leaves and observers
//	FrameBarrier                   FrameBarrier, after any pending FrameDeclare and FrameEntry
const (
	FrameDeclare     = 40 // a Declaration
	FrameSubscribers = 41 // Subscribers
	FrameFind        = 42 // a Find
	FrameFindResult  = 43 // a FindResult
	FrameBarrier     = 44 // a Barrier
	FrameTopicStatus = 45 // a TopicStatus
)

// MaxTopicBatch limits the number of instances in one frame, and the number of names in each list of a FindResult.
const MaxTopicBatch = 128

// Declaration summarizes the patterns that an instance subscribes to and the topics that it publishes on. It is
// encoded as the instance, Version (8), IsOpaque (1), Lease in milliseconds (2), Revision (8), a list of short
// patterns, each followed by its revision (8), and a list of short topics.
type Declaration struct {
	Node    wiring.TopicInstance
	Version uint64 // orders the declarations of one instance

	// IsOpaque means that the instance subscribes without declaring its topics. It must be assumed to match every topic.
	IsOpaque bool

	Lease    time.Duration     // how long an observer may rely on a FindResult; 0 for other nodes
	Revision uint64            // the revision of the latest change to the subscriptions
	Patterns map[string]uint64 // maps each pattern to the revision of its latest subscription
	Topics   []string          // sorted; a trailing star marks a prefix
}

func (d Declaration) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(appendTopicInstance(b, d.Node), d.Version)
	b = binary.BigEndian.AppendUint64(appendMillis(appendBool(b, d.IsOpaque), d.Lease), d.Revision)
	b = appendCount(b, len(d.Patterns))
	for _, p := range slices.Sorted(maps.Keys(d.Patterns)) {
		b = binary.BigEndian.AppendUint64(appendShort(b, p), d.Patterns[p])
	}
	return appendTexts(b, d.Topics)
}

func ParseDeclaration(b []byte) (Declaration, error) {
	r := &reader{b: b}
	d := Declaration{Node: r.topicInstance(), Version: r.number(8), IsOpaque: r.number(1) == 1, Lease: r.millis(), Revision: r.number(8)}
	bytes := 0
	for range r.listLength(wiring.MaxDeclaredPatterns) {
		if d.Patterns == nil {
			d.Patterns = make(map[string]uint64)
		}
		p := r.topicPattern(&bytes)
		d.Patterns[p] = r.number(8)
	}
	d.Topics = r.topicPatterns(wiring.MaxDeclaredTopics)
	for i := 1; i < len(d.Topics); i++ {
		r.malformed = r.malformed || d.Topics[i-1] >= d.Topics[i]
	}
	return result(r, d)
}

// Subscriber is an instance whose patterns may match a client's topics.
type Subscriber struct {
	wiring.TopicInstance
	Revision uint64 // the subscription revision that the client needs; 0 if the instance is opaque
}

// Subscribers is encoded as a list of instances, each followed by its revision (8).
type Subscribers []Subscriber

func (all Subscribers) Append(b []byte) []byte {
	b = appendCount(b, len(all))
	for _, s := range all {
		b = binary.BigEndian.AppendUint64(appendTopicInstance(b, s.TopicInstance), s.Revision)
	}
	return b
}

func ParseSubscribers(b []byte) (all Subscribers, _ error) {
	r := &reader{b: b}
	for range r.listLength(MaxTopicBatch) {
		all = append(all, Subscriber{r.topicInstance(), r.number(8)})
	}
	return result(r, all)
}

// Find asks a home for the publishers that match a query. It is encoded as Number (8), Timeout in milliseconds (2),
// Undeclared (1), and a list of short patterns.
type Find struct {
	Number uint64
	wiring.TopicQuery
}

func (f Find) Append(b []byte) []byte {
	b = appendMillis(binary.BigEndian.AppendUint64(b, f.Number), f.Timeout)
	return appendTexts(appendBool(b, f.Undeclared), f.Patterns)
}

func ParseFind(b []byte) (Find, error) {
	r := &reader{b: b}
	f := Find{Number: r.number(8),
		Timeout:    r.millis(),
		Undeclared: r.number(1) == 1,
		Patterns:   r.topicPatterns(wiring.MaxDeclaredPatterns)}
	return result(r, f)
}

// FindResult is one part of the response to a Find. It is encoded as Number (8), IsLast (1), Lease in milliseconds
// (2), a list of instances, and two lists of short names.
type FindResult struct {
	Number     uint64
	IsLast     bool
	Lease      time.Duration // the longest lease among the matching observers
	Publishers []wiring.TopicInstance
	Included   []string // the homes whose declarations the answer includes
	Missing    []string // the homes and members whose declarations may be missing
}

func (f FindResult) Append(b []byte) []byte {
	b = appendMillis(appendBool(binary.BigEndian.AppendUint64(b, f.Number), f.IsLast), f.Lease)
	b = appendCount(b, len(f.Publishers))
	for _, i := range f.Publishers {
		b = appendTopicInstance(b, i)
	}
	return appendTexts(appendTexts(b, f.Included), f.Missing)
}

func ParseFindResult(b []byte) (FindResult, error) {
	r := &reader{b: b}
	f := FindResult{Number: r.number(8), IsLast: r.number(1) == 1, Lease: r.millis()}
	for range r.listLength(MaxTopicBatch) {
		f.Publishers = append(f.Publishers, r.topicInstance())
	}
	for _, names := range []*[]string{&f.Included, &f.Missing} {
		for range r.listLength(MaxTopicBatch) {
			*names = append(*names, r.name())
		}
	}
	return result(r, f)
}

// Barrier is an 8-byte number that a home echoes once it has sent all the updates that were pending when the number
// arrived.
type Barrier uint64

func (n Barrier) Append(b []byte) []byte { return binary.BigEndian.AppendUint64(b, uint64(n)) }

func ParseBarrier(b []byte) (Barrier, error) {
	r := &reader{b: b}
	return result(r, Barrier(r.number(8)))
}

// TopicStatus reports whether any live instances are opaque (see Declaration.IsOpaque). It is encoded as one byte for
// each field. The status of a new connection is the zero value.
type TopicStatus struct{ HasOpaqueMembers, HasOpaqueNodes bool }

func (s TopicStatus) Append(b []byte) []byte {
	return appendBool(appendBool(b, s.HasOpaqueMembers), s.HasOpaqueNodes)
}

func ParseTopicStatus(b []byte) (TopicStatus, error) {
	r := &reader{b: b}
	return result(r, TopicStatus{r.number(1) == 1, r.number(1) == 1})
}

func appendCount(b []byte, count int) []byte { return binary.BigEndian.AppendUint16(b, uint16(count)) }

func (r *reader) listLength(limit uint64) uint64 {
	count := r.number(2)
	if count > limit {
		r.malformed = true
		return 0
	}
	return count
}

func appendTopicInstance(b []byte, i wiring.TopicInstance) []byte {
	return binary.BigEndian.AppendUint64(appendShort(b, i.Name), i.ID)
}

func (r *reader) topicInstance() wiring.TopicInstance {
	return wiring.TopicInstance{Name: r.name(), ID: r.number(8)}
}

func appendTexts(b []byte, texts []string) []byte {
	b = appendCount(b, len(texts))
	for _, text := range texts {
		b = appendShort(b, text)
	}
	return b
}

func (r *reader) topicPattern(listBytes *int) string {
	p := string(r.sized(1))
	*listBytes += len(p)
	r.malformed = r.malformed || *listBytes > wiring.MaxDeclaredBytes || pattern.Check(p) != nil
	return p
}

func (r *reader) topicPatterns(limit uint64) (list []string) {
	bytes := 0
	for range r.listLength(limit) {
		list = append(list, r.topicPattern(&bytes))
	}
	return list
}
