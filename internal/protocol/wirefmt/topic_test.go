package wirefmt

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func encodeRuns(runs ...TopicRun) (b []byte) {
	for _, r := range runs {
		b = append(r.TopicHead.Append(b, r.Count), r.Bodies...)
	}
	return b
}

var (
	ackedRun        = TopicRun{TopicHead{Topic: "a.b", Ack: 4, Through: 5}, 1, AppendTopicBody(nil, []byte("hi"))}
	gapRun          = TopicRun{TopicHead{Kind: TopicGap}, 7, []byte{}}
	stampedRun      = TopicRun{TopicHead{Kind: TopicReplay, Topic: "lamp", After: 1, Through: 2, Stamp: 1 << 60}, 1, AppendTopicBody(nil, []byte("on"))}
	sampleInstances = TopicInstances{Unsteady: true, Named: []TopicInstance{{"n", 7}}}
)

func checkGolden[T any](t *testing.T, name string, value T, encoded []byte, parse func([]byte) (T, error)) {
	t.Helper()
	got, err := parse(golden(t, name, encoded))
	if err != nil || !reflect.DeepEqual(got, value) {
		t.Errorf("%s: parsed %+v, %v\nwant %+v", name, got, err, value)
	}
}

func TestGoldenTopics(t *testing.T) {
	for name, c := range map[string]TopicCall{
		"topic-call-batch":   {Op: TopicChainedBatch, From: 1, To: 2, Number: 3, Runs: encodeRuns(ackedRun, gapRun)},
		"topic-call-chained": {Op: TopicChainedBatch, From: 1, To: 2, Number: 9, Previous: 3, Runs: encodeRuns(stampedRun)},
		"topic-call-changes": {Op: TopicFetchChanges, From: 1, To: 2, Number: 9, Newcomers: true, Lease: 6 * time.Second},
		"topic-call-job":     {Op: TopicJob, From: 1, To: TopicJobReportsSkip, Number: 3, Timeout: time.Minute, Runs: encodeRuns(gapRun)},
		"topic-call-fetch":   {Op: TopicFetch, From: 1, To: 2, Number: TopicFetchExtended},
	} {
		checkGolden(t, name, c, c.Append(nil), ParseTopicCall)
	}
	for name, in := range map[string]TopicInterest{
		"topic-interest-whole":   {Revision: 9, MaxCall: 100, Selectors: []TopicSelector{{"a.*", "@g", 8}}, Newcomers: sampleInstances},
		"topic-interest-changes": {Extended: true, Since: 7, Revision: 9, MaxCall: 100, Selectors: []TopicSelector{{"a", "", 8}, {"b", "", 0}}},
	} {
		checkGolden(t, name, in, in.Append(nil), ParseTopicInterest)
	}
	publishers := TopicPublishers{Leased: 5, Publishers: sampleInstances}
	checkGolden(t, "topic-publishers", publishers, publishers.Append(nil, 100), ParseTopicPublishers)
	results := TopicResults{First: 300, Results: []TopicResult{{Ack: 4}, {Ack: 2, Outcome: TopicFailed, Status: StatusHandlerError, Text: "no"}}}
	checkGolden(t, "topic-results", results, results.Append(nil), ParseTopicResults)
}

func TestCutTopicRunReturnsRunsInOrder(t *testing.T) {
	runs := []TopicRun{ackedRun, gapRun, stampedRun}
	rest := encodeRuns(runs...)
	for _, want := range runs {
		got, more, err := CutTopicRun(rest)
		if err != nil || got.TopicHead != want.TopicHead || got.Count != want.Count || !bytes.Equal(got.Bodies, want.Bodies) {
			t.Fatalf("got %+v, %v; want %+v", got, err, want)
		}
		rest = more
	}
}

func TestContradictoryTopicRunsAreRejected(t *testing.T) {
	two := AppendTopicBody(AppendTopicBody(nil, nil), nil)
	for name, run := range map[string]TopicRun{
		"no messages":     {TopicHead{Topic: "t"}, 0, nil},
		"no topic":        {TopicHead{}, 2, two},
		"unknown kind":    {TopicHead{Kind: TopicGap + 1, Topic: "t"}, 2, two},
		"ack for two":     {TopicHead{Topic: "t", Ack: 1}, 2, two},
		"stamp of a gap":  {TopicHead{Kind: TopicGap, Topic: "t", Stamp: 1}, 1, nil},
		"a missing body":  {TopicHead{Topic: "t"}, 3, two},
		"a control topic": {TopicHead{Topic: "\x00"}, 2, two},
	} {
		if _, _, err := CutTopicRun(encodeRuns(run)); !errors.As(err, new(*scan.FormatError)) {
			t.Errorf("%s: got %v, want a FormatError", name, err)
		}
	}
}

func TestTopicInstancesAreTruncatedAtLimit(t *testing.T) {
	got, err := ParseTopicPublishers(TopicPublishers{Leased: 5, Publishers: sampleInstances}.Append(nil, 11))
	if err != nil || !got.Publishers.Cut || got.Publishers.Named != nil {
		t.Errorf("got %+v, %v; want Cut set and no named publishers", got, err)
	}
}

func FuzzTopicCall(f *testing.F) {
	for _, b := range goldenFiles(f, "topic-call-") {
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := ParseTopicCall(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if again := c.Append(nil); !bytes.Equal(again, b) {
			t.Errorf("round trip: got %x, want %x", again, b)
		}
		for rest := c.Runs; len(rest) > 0; {
			fuzzing.Allocs(t, len(rest), func() { _, _, _ = CutTopicRun(rest) })
			var run TopicRun
			run, rest, err = CutTopicRun(rest)
			if err != nil {
				wantTyped(t, err)
				return
			}
			n := 0
			for bodies := run.Bodies; len(bodies) > 0; n++ {
				_, bodies = CutTopicBody(bodies)
			}
			if run.Kind != TopicGap && n != run.Count {
				t.Errorf("got %d bodies, want %d", n, run.Count)
			}
		}
	})
}

// checkReparsed parses b and checks that the value is unchanged after it is encoded and parsed again.
func checkReparsed[T any](t *testing.T, b []byte, parse func([]byte) (T, error), encode func(T) []byte) {
	// Allow 128 bytes for each list entry, because entries are larger in memory than on the wire.
	fuzzing.AllocsWithin(t, 128*min(len(b), 2*MaxTopicResults)+2*len(b)+64<<10, func() { _, _ = parse(b) })
	value, err := parse(b)
	if err != nil {
		wantTyped(t, err)
		return
	}
	if again, err := parse(encode(value)); err != nil || !reflect.DeepEqual(again, value) {
		t.Errorf("round trip of %+v: got %+v, %v", value, again, err)
	}
}

func FuzzTopicReplies(f *testing.F) {
	for _, prefix := range []string{"topic-interest-", "topic-publishers", "topic-results"} {
		for _, b := range goldenFiles(f, prefix) {
			fuzzing.Add(f, b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		checkReparsed(t, b, ParseTopicInterest, func(in TopicInterest) []byte { return in.Append(nil) })
		checkReparsed(t, b, ParseTopicPublishers, func(p TopicPublishers) []byte { return p.Append(nil, MaxBody) })
		checkReparsed(t, b, ParseTopicResults, func(r TopicResults) []byte { return r.Append(nil) })
	})
}
