package pubsub

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzCall checks this package's rules beyond the wire format: topics and patterns are valid, and a job has exactly
// one run.
func FuzzCall(f *testing.F) {
	for _, op := range []wirefmt.TopicOp{wirefmt.TopicChainedBatch, wirefmt.TopicJob} {
		head := wirefmt.TopicHead{Topic: "a.b"}
		fuzzing.Add(f, wirefmt.AppendTopicBody(head.Append(wirefmt.TopicCall{Op: op}.Append(nil), 1), []byte("hi")))
	}
	fuzzing.Add(f, wirefmt.TopicInterest{Revision: 9, MaxCall: 100, Selectors: []wirefmt.TopicSelector{{Pattern: "a.*", Group: "@g"}}}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if in, err := parseInterest(b); err == nil {
			var index pattern.Index[int]
			for _, s := range in.Selectors {
				index.Add(s.Pattern, 0)
			}
		}
		c, err := parseCall(b)
		if err != nil {
			return
		}
		if c.Op == wirefmt.TopicJob && len(c.runs) != 1 {
			t.Errorf("a job has %d runs, want 1", len(c.runs))
		}
		for _, r := range c.runs {
			if strings.HasPrefix(r.Topic, "$") {
				t.Errorf("parseCall accepted the reserved topic %q", r.Topic)
			}
		}
	})
}

func FuzzPattern(f *testing.F) {
	for _, p := range []string{"*", "a.*", "a*", "a.*.c", "*.*", "*.b.*", "a.b", "a.>", "a.+.c", "a/+/c"} {
		for _, topic := range []string{"a", "a.b", "a..c", "a.b.c", "a.b.b.c"} {
			fuzzing.Add(f, p, topic)
		}
	}
	f.Fuzz(func(t *testing.T, p, topic string) {
		if checkText(p) != nil || pattern.Check(p) != nil || checkText(topic) != nil {
			return
		}
		if err := CheckPattern(pattern.Translate(p)); err != nil {
			t.Errorf("the suggested translation of %q is invalid: %v", p, err)
		}
		head, open := strings.CutSuffix(p, "*")
		expr := "^" + strings.ReplaceAll(regexp.QuoteMeta(head), `\*`, `[^.]*`)
		if !open {
			expr += "$"
		}
		var index pattern.Index[int]
		index.Add(p, 1)
		if got := len(slices.Collect(index.Matching(topic))) == 1; got != regexp.MustCompile(expr).MatchString(topic) {
			t.Errorf("pattern %q on topic %q: match = %v, want %v", p, topic, got, !got)
		}
	})
}
