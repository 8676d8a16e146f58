package frame

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// A sample appends the i-th of a series of typical frames.
type sample struct {
	name   string
	append func(b []byte, i uint64) []byte
}

var (
	sampleBody = make([]byte, 128)
	sampleIDs  = [2]string{"5f0c2a9e41d7b38658f5139f6f043a52", "5f0c2a9e41d7b38658f5139f6f043a53"}
	traces     = [2]codec.Headers{trace(sampleIDs[0]), trace(sampleIDs[1])}
)

func trace(id string) (h codec.Headers) {
	h.Set("traceparent", "00-"+id+"-b7ad6b7169203331-01")
	return h
}

var clientSamples = []sample{
	{"quiet", func(b []byte, i uint64) []byte {
		f := FromClient{Type: api.KindPublish, Topic: "news", Body: sampleBody[:1+i%128]}
		return f.Append(b)
	}},
	{"publish", func(b []byte, i uint64) []byte {
		f := FromClient{Type: api.KindPublish, Ref: NumberRef(i), Topic: "news", Timeout: time.Minute, Body: sampleBody}
		return f.Append(b)
	}},
	{"request", func(b []byte, i uint64) []byte {
		f := FromClient{Type: api.KindRequest, Ref: NumberRef(i), Node: "node2", Topic: "echo", Timeout: time.Minute, Body: sampleBody}
		return f.Append(b)
	}},
	{"mixed", func(b []byte, i uint64) []byte { // no line has the same fields as the previous one
		f := FromClient{Type: api.KindRequest, Ref: NumberRef(i), Node: "node2", Topic: "echo", Wait: i%2 == 0, Timeout: time.Minute, Body: sampleBody}
		return f.Append(b)
	}},
	{"traced", func(b []byte, i uint64) []byte {
		timeout := time.Minute - time.Duration(i)
		f := FromClient{Type: api.KindRequest, Ref: NumberRef(i), Node: "@g", Topic: "echo", Timeout: timeout, Headers: traces[i%2], Body: sampleBody}
		return f.Append(b)
	}},
	{"answer", func(b []byte, i uint64) []byte {
		f := FromClient{Type: TypeAnswer, Ref: NumberRef(1), Seq: i, Body: sampleBody}
		return f.Append(b)
	}},
}

var agentSamples = []sample{
	{"streamed", func(b []byte, i uint64) []byte {
		return AppendMessage(b, NumberRef(1), 0, &api.Message{Kind: api.KindPublish, From: "node1", Proven: true, Topic: "news", Body: sampleBody[:1+i%128]}, true)
	}},
	{"request", func(b []byte, i uint64) []byte {
		now := time.Now()
		return AppendMessage(b, NumberRef(1), i, &api.Message{
			Time: now, Kind: api.KindRequest, ID: sampleIDs[i%2], From: "node1", Proven: true, Remote: "127.0.0.1:7946", Topic: "echo",
			Deadline: now.Add(time.Minute), Body: sampleBody,
		}, true)
	}},
	{"reply", func(b []byte, i uint64) []byte { return AppendReply(b, NumberRef(i), "", sampleBody, true) }},
	{"published", func(b []byte, i uint64) []byte {
		f := FromAgent{Type: TypeResult, Ref: NumberRef(i), Outcome: api.OutcomeQueued, Published: &api.Published{Topic: "news", Nodes: 1, Complete: true}}
		return f.Append(b)
	}},
	{"receipt", func(b []byte, i uint64) []byte {
		receipt := api.Receipt{ID: sampleIDs[i%2], Reliable: true, Members: 1, Handled: []string{"node2"}}
		f := FromAgent{Type: TypeResult, Ref: NumberRef(i), Outcome: api.OutcomeHandled, Receipt: &receipt}
		return f.Append(b)
	}},
}

// reader returns a Reader of an endless stream of the sample's frames.
func (s sample) reader() *Reader {
	var stream []byte
	for i := range uint64(1000) {
		stream = s.append(stream, 100_000+i)
	}
	offset := 0
	return NewReader(readerFunc(func(b []byte) (int, error) {
		n := copy(b, stream[offset:])
		offset = (offset + n) % len(stream)
		return n, nil
	}))
}

func benchmarkRead[F any](b *testing.B, samples []sample, read func(*Reader, *F) error) {
	for _, s := range samples {
		b.Run(s.name, func(b *testing.B) {
			r, f := s.reader(), new(F)
			for b.Loop() {
				if err := read(r, f); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func benchmarkAppend(b *testing.B, samples []sample) {
	for _, s := range samples {
		b.Run(s.name, func(b *testing.B) {
			var buf []byte
			for i := uint64(100_000); b.Loop(); i++ {
				buf = s.append(buf[:0], i)
			}
		})
	}
}

func BenchmarkReadClient(b *testing.B)   { benchmarkRead(b, clientSamples, (*Reader).ReadClient) }
func BenchmarkReadAgent(b *testing.B)    { benchmarkRead(b, agentSamples, (*Reader).ReadAgent) }
func BenchmarkAppendClient(b *testing.B) { benchmarkAppend(b, clientSamples) }
func BenchmarkAppendAgent(b *testing.B)  { benchmarkAppend(b, agentSamples) }
