package wirefmt

import (
	"encoding/binary"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// Limits on the replies that describe a node's subscriptions.
const (
	MaxTopicSelectors = 4096 // the maximum number of selectors in a TopicInterest
	MaxTopicInstances = 8192 // the maximum number of entries in a TopicInstances
)

// TopicInterest is the reply to a fetch, and lists the patterns that a node subscribes to. Its format, in the
// notation of [TopicCall], is:
//
//	interest   [0:1 since:v] revision:v max-call:v count:v (pattern:text group:text revision:v)* instances
//	instances  doubts:1 (name:text instance:8)*
//
// Revisions begin at 1, so a first byte of 0 marks the extended form.
type TopicInterest struct {
	Extended  bool   // the reply has the extended form, which includes Since
	Since     uint64 // if not 0, Selectors has only the changes after this revision; needs Extended
	Revision  uint64
	MaxCall   int // size limit in bytes for calls to the node, and for this reply
	Selectors []TopicSelector
	Newcomers TopicInstances
}

// TopicSelector is one entry of an interest. Package pubsub validates Pattern and Group.
type TopicSelector struct {
	Pattern  string
	Group    string // the queue group, including '@'; empty outside of groups
	Revision uint64 // the revision of the newest subscription with this selector; in a list of changes, 0 means removed
}

// Size returns the maximum encoded size of s in an interest.
func (s TopicSelector) Size() int { return 2 + len(s.Pattern) + len(s.Group) + binary.MaxVarintLen64 }

// Append appends the encoding to dst. It leaves out the newcomers that would exceed MaxCall.
func (in TopicInterest) Append(dst []byte) []byte {
	limit := len(dst) + in.MaxCall
	if in.Extended {
		dst = appendUvarints(dst, 0, in.Since)
	}
	dst = appendUvarints(dst, in.Revision, uint64(in.MaxCall), uint64(len(in.Selectors)))
	for _, s := range in.Selectors {
		dst = appendShortText(dst, s.Pattern)
		dst = appendShortText(dst, s.Group)
		dst = appendUvarints(dst, s.Revision)
	}
	return in.Newcomers.append(dst, limit)
}

// ParseTopicInterest decodes b. Errors: *FormatError.
func ParseTopicInterest(b []byte) (TopicInterest, error) {
	r := reader{Input: b, What: "topic interest"}
	in := TopicInterest{Revision: r.Uvarint()}
	if in.Revision == 0 {
		in.Extended = true
		in.Since, in.Revision = r.Uvarint(), r.Uvarint()
	}
	in.MaxCall = int(min(r.Uvarint(), MaxBody))
	r.AtMost("size", uint64(len(b)), in.MaxCall)

	count := r.Uvarint()
	r.AtMost("selectors", count, MaxTopicSelectors)
	if r.Has(count, "selectors", 3) {
		in.Selectors = make([]TopicSelector, count)
	}
	for i := range in.Selectors {
		in.Selectors[i] = TopicSelector{Pattern: r.ShortText(), Group: r.ShortText(), Revision: r.Uvarint()}
	}
	in.Newcomers = r.topicInstances()
	return parsed(&r, in)
}

// TopicPublishers is the reply to TopicIntroduce:
//
//	publishers  leased-ns:v instances
type TopicPublishers struct {
	Leased     time.Duration // how long observers may keep using the data that they fetched from the rendezvous node
	Publishers TopicInstances
}

// Append appends the encoding to dst. It leaves out the publishers that would exceed limit bytes.
func (p TopicPublishers) Append(dst []byte, limit int) []byte {
	limit += len(dst)
	dst = appendUvarints(dst, uint64(max(p.Leased, 0)))
	return p.Publishers.append(dst, limit)
}

// ParseTopicPublishers decodes b. Errors: *FormatError.
func ParseTopicPublishers(b []byte) (TopicPublishers, error) {
	r := reader{Input: b, What: "topic publishers"}
	leased := time.Duration(min(r.Uvarint(), uint64(time.Hour)))
	p := TopicPublishers{Leased: leased, Publishers: r.topicInstances()}
	return parsed(&r, p)
}

// TopicInstances lists the publishers or the new subscribers that a rendezvous node reports.
type TopicInstances struct {
	Cut      bool // the list was truncated
	Unsteady bool // the sender is not a stable rendezvous node, so the list may be incomplete
	Named    []TopicInstance
}

// TopicInstance identifies one instance (run) of a node.
type TopicInstance struct {
	Name string
	ID   uint64
}

// These are the bits of the flags byte ("doubts") of a TopicInstances.
const (
	topicCut = 1 << iota
	topicUnsteady
)

func (list TopicInstances) append(dst []byte, limit int) []byte {
	flagsAt := len(dst)
	dst = append(dst, flagIf(list.Cut, topicCut)|flagIf(list.Unsteady, topicUnsteady))
	for n, i := range list.Named {
		if n == MaxTopicInstances || len(dst)+1+len(i.Name)+8 > limit {
			dst[flagsAt] |= topicCut
			break
		}
		dst = append64(appendShortText(dst, i.Name), i.ID)
	}
	return dst
}

func (r *reader) topicInstances() TopicInstances {
	flags := r.Flags("doubts", r.Uint(1), topicCut|topicUnsteady)
	list := TopicInstances{Cut: flags&topicCut != 0, Unsteady: flags&topicUnsteady != 0}
	for len(r.Input) > 0 {
		i := TopicInstance{Name: r.ShortText(), ID: r.Uint(8)}
		r.Check("name", codec.ValidName(i.Name))
		list.Named = append(list.Named, i)
		r.AtMost("instances", uint64(len(list.Named)), MaxTopicInstances)
	}
	return list
}
