package codec

import (
	"encoding/binary"
	"hash/maphash"
	"slices"
	"sync/atomic"
)

// Parser parses envelopes and caches their names and topics, which saves allocating and
// validating them again. A receiver keeps one for all connections. Create it with NewParser;
// its methods may be called concurrently.
//
// The cache has 256 slots, each for one kind, sender, receiver and topic.
// A new entry replaces the one in its slot.
type Parser struct {
	seed  maphash.Seed // random, so that an attacker cannot predict which entries collide
	slots [256]atomic.Pointer[cachedHead]
}

// A cachedHead holds the head and the decoded strings of an envelope that passed validation.
type cachedHead struct {
	Template
	from, to, topic string
}

// NewParser returns a Parser with an empty cache.
func NewParser() *Parser { return &Parser{seed: maphash.MakeSeed()} }

// Envelope is like ParseEnvelope, but decodes into e. On error, *e is the zero Envelope.
func (p *Parser) Envelope(e *Envelope, b []byte, maxBody int) (err error) {
	if len(b) < envelopeHeader || b[1] != Version {
		*e, err = ParseEnvelope(b, maxBody)
		return err
	}
	head := b[:min(len(b), envelopeHeader+int(b[32])+int(b[33])+int(b[34]))]
	slot := &p.slots[(maphash.Bytes(p.seed, head[envelopeHeader:])+uint64(b[2]))%uint64(len(p.slots))]
	if k := slot.Load(); k != nil {
		if _, timeout, body, ok := k.Match(b, maxBody); ok {
			e.Kind, e.ID, e.ToInstance, e.Timeout = Kind(b[2]), ID(b[4:]), binary.BigEndian.Uint64(b[20:]), timeout
			e.From, e.To, e.Topic, e.Body, e.Extras, e.Headers = k.from, k.to, k.topic, body, Extras{}, Headers{}
			return nil
		}
	}
	if *e, err = ParseEnvelope(b, maxBody); err == nil {
		slot.Store(&cachedHead{Template{slices.Clone(head)}, e.From, e.To, e.Topic})
	}
	return err
}
