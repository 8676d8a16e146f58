package sharedoutbox

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

func TestHostAppliesThePolicyToEveryCall(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		f.rules = []string{"outbox mail"}
		close(f.finished)
		c := f.client
		wantFault(t, f.put(ctx, "deploy"), api.CodeRefused, api.NotDelivered, "web1 to use outbox")
		_, err := c.Put(ctx, Message{To: "@g", Topic: "mail", Result: true}, nil, wiring.PutOptions{})
		wantFault(t, err, api.CodeRefused, api.NotDelivered, "web1 to use request")
		for _, err := range []error{
			errOf(c.Job(ctx, api.JobCall{ID: "deploy"})),
			errOf(c.Job(ctx, api.JobCall{ID: "deploy", Wait: true})),
			errOf(c.Job(ctx, api.JobCall{ID: "deploy", Action: api.JobCancel})),
			errOf(c.Job(ctx, api.JobCall{ID: "deploy", Action: api.JobRetry})),
			errOf(c.Show(ctx, "deploy")),
			errOf(c.Remove(ctx, "deploy")),
			errOf(c.Retry(ctx, "deploy")),
		} {
			wantFault(t, err, api.CodeRefused, "", "policy")
		}
		if len(f.puts)+f.changes > 0 {
			t.Errorf("forbidden calls made %d stores and %d changes", len(f.puts), f.changes)
		}

		if job, err := c.Job(ctx, api.JobCall{ID: "mail"}); job.State != api.StateDone || job.HasResult || !strings.Contains(job.Why, "request") {
			t.Errorf("without the right to request: got %+v, %v; want a done job with its result withheld", job, err)
		}
		page, _ := c.List(ctx, ListQuery{})
		counts, _ := c.Counts(ctx)
		if seen := fmt.Sprint(page, counts); len(page.Entries) != 1 || len(counts) != 1 || strings.Contains(seen, "deploy") {
			t.Errorf("got %s, want one entry and one count that do not mention deploy", seen)
		}

		f.rules = []string{}
		wantFault(t, errOf(c.Counts(ctx)), api.CodeRefused, "", "any topic")
	})
}

func TestCallerWithAllRightsSeesEverything(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		page, _ := f.client.List(ctx, ListQuery{})
		counts, _ := f.client.Counts(ctx)
		entry, _ := f.client.Show(ctx, "mail")
		for _, want := range []string{"did you mean deploy?", "deploy failed", "body"} {
			if got := fmt.Sprint(page, counts, string(entry.Content)); !strings.Contains(got, want) {
				t.Errorf("got %s, want %q in it", got, want)
			}
		}
	})
}

func TestHostRefusesWhatItDoesNotUnderstand(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		for _, req := range []request{{Op: "future"}, {Op: opJob, Action: "future"}, {Op: opShow, ID: strings.Repeat("x", maxRequestHead)}} {
			wantFault(t, errOf(f.client.call(ctx, &req)), api.CodeRefused, "", "not understood")
		}
	})
}

func TestOnlyACallerThatReceivesAResultReadsIt(t *testing.T) {
	withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
		close(f.finished)
		f.rules = []string{"outbox mail", "request mail", "outbox deploy"}
		for call, want := range map[api.JobCall]int{
			{ID: "mail"}:                                0,
			{ID: "mail", Wait: true}:                    0,
			{ID: "deploy", ReadsResult: true}:           0,
			{ID: "mail", ReadsResult: true}:             1,
			{ID: "mail", ReadsResult: true, Wait: true}: 1,
		} {
			f.reads = 0
			if _, err := f.client.Job(ctx, call); err != nil || f.reads != want {
				t.Errorf("%+v: got %d reads and %v, want %d", call, f.reads, err, want)
			}
		}
	})
}
