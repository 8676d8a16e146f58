package sp_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.nanomsg.org/mangos/v3/protocol/respondent"
	"go.nanomsg.org/mangos/v3/protocol/surveyor"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func openSurveyor(t *testing.T, cfg sp.Config) *sp.Surveyor {
	t.Helper()
	v, err := sp.NewSurveyor(quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = v.Close() })
	return v
}

// listenRespondent returns a listening Respondent. It replies with the result of answer or, if answer is nil, with
// its name and the question.
func listenRespondent(t *testing.T, name string, answer func(context.Context) []byte) *sp.Respondent {
	t.Helper()
	r, err := sp.NewRespondent(func(ctx context.Context, in sp.Inbound) []byte {
		if answer != nil {
			return answer(ctx)
		}
		return fmt.Appendf(nil, "%s: %s", name, in.Body)
	}, quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if _, err := r.Listen(anyPort); err != nil {
		t.Fatal(err)
	}
	return r
}

// collect returns the sorted answers of a survey, and the errors of missing respondents by node.
func collect(sv *sp.Survey) (answers []string, missing map[string]error) {
	for a := range sv.Answers() {
		answers = append(answers, a.Node+"="+string(a.Body))
	}
	slices.Sort(answers)
	missing = make(map[string]error)
	for _, m := range sv.Missing() {
		missing[m.Node] = m.Err
	}
	return answers, missing
}

func newSurvey(t *testing.T, v *sp.Surveyor, ctx context.Context, question string) *sp.Survey {
	t.Helper()
	sv, err := v.Survey(ctx, []byte(question))
	if err != nil {
		t.Fatal(err)
	}
	return sv
}

// A survey finishes as soon as every provider has answered.
func TestSurveyIsComplete(t *testing.T) {
	dir := newDirectory("here")
	v := openSurveyor(t, sp.Config{})
	for _, node := range []string{"a", "b", "c"} {
		dir.set(node, "load/respondent", listenRespondent(t, node, nil).URL())
	}
	if err := v.Follow(dir, "load"); err != nil {
		t.Fatal(err)
	}
	for range 100 {
		answers, missing := collect(newSurvey(t, v, t.Context(), "how much?"))
		if got, want := strings.Join(answers, ","), "a=a: how much?,b=b: how much?,c=c: how much?"; got != want || len(missing) > 0 {
			t.Fatalf("got %s, missing %v, want %s and none missing", got, missing, want)
		}
	}
}

func TestConcurrentSurveysAreIndependent(t *testing.T) {
	v := openSurveyor(t, sp.Config{})
	for range 3 {
		if err := v.Dial(listenRespondent(t, "x", nil).URL()); err != nil {
			t.Fatal(err)
		}
	}
	done := make(chan error)
	const n = 20
	for i := range n {
		go func() {
			sv, err := v.Survey(t.Context(), fmt.Append(nil, i))
			if err != nil {
				done <- err
				return
			}
			answers, missing := collect(sv)
			if want := fmt.Sprintf("=x: %d", i); len(missing) > 0 || len(answers) != 3 || answers[0] != want || answers[2] != want {
				err = fmt.Errorf("%v, missing %v", answers, missing)
			}
			done <- err
		}()
	}
	for range n {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// Missing lists each respondent that did not answer, with the reason.
func TestSurveyMissing(t *testing.T) {
	dir := newDirectory("here")
	v := openSurveyor(t, sp.Config{})
	asked := make(chan struct{}, 10)
	silent := func(ctx context.Context) []byte {
		asked <- struct{}{}
		<-ctx.Done()
		return nil
	}
	dead, silentOne, left := listenRespondent(t, "", silent), listenRespondent(t, "", silent), listenRespondent(t, "", silent)
	cut := listenRespondent(t, "", silent)
	dir.set("dead", "load/respondent", dead.URL())
	dir.set("silent", "load/respondent", silentOne.URL())
	dir.set("left", "load/respondent", left.URL())
	dir.set("cut", "load/respondent", cut.URL())
	dir.set("absent", "load/respondent", "tcp://127.0.0.1:1")
	dir.set("coded", "load/respondent", "tls+tcp://127.0.0.1:1")
	dir.set("good", "load/respondent", listenRespondent(t, "good", nil).URL())
	if err := v.Follow(dir, "load"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	sv := newSurvey(t, v, ctx, "?")
	for range 4 {
		<-asked
	}
	testwait.For(t, "the dial to absent has failed", func() bool {
		return slices.ContainsFunc(v.Peers(), func(p sp.PeerInfo) bool { return p.Node == "absent" && p.Err != nil })
	})
	dir.kill("dead")
	_ = cut.Close()
	testwait.For(t, "dead, cut and coded are missing", func() bool { return len(sv.Missing()) == 3 })
	for a := range sv.Answers() {
		if a.Node != "good" || string(a.Body) != "good: ?" {
			t.Errorf("%s answered %q, want only \"good: ?\" from good", a.Node, a.Body)
		}
		break
	}
	impatience := errors.New("I have no time")
	cancel(impatience)
	answers, missing := collect(sv)
	if len(answers) > 0 {
		t.Errorf("got further answers %q, want none", answers)
	}
	for node, want := range map[string]struct {
		is   error
		text string
	}{
		"dead":   {sp.ErrConnectionLost, "failed"},
		"cut":    {sp.ErrConnectionLost, "closed by the peer"},
		"silent": {sp.ErrNoAnswer, "no time"},
		"left":   {sp.ErrNoAnswer, "no time"},
		"absent": {sp.ErrNotSent, "refused"},
		"coded":  {sp.ErrNotSent, "TLS"},
	} {
		if err := missing[node]; !errors.Is(err, want.is) || !strings.Contains(err.Error(), want.text) {
			t.Errorf("%s: got %v, want %v with the text %q", node, err, want.is, want.text)
		}
	}
	if len(missing) != 6 {
		t.Errorf("%d missing, want 6: %v", len(missing), missing)
	}
}

func TestWithdrawnRespondentCanStillAnswer(t *testing.T) {
	dir := newDirectory("here")
	v := openSurveyor(t, sp.Config{})
	asked, release := make(chan struct{}), make(chan struct{})
	r := listenRespondent(t, "", func(context.Context) []byte {
		close(asked)
		<-release
		return []byte("after all")
	})
	dir.set("a", "load/respondent", r.URL())
	if err := v.Follow(dir, "load"); err != nil {
		t.Fatal(err)
	}
	sv := newSurvey(t, v, t.Context(), "?")
	<-asked
	dir.set("a", "load/respondent", "")
	testwait.For(t, "the respondent is removed", func() bool { return len(v.Peers()) == 0 })
	close(release)
	if answers, missing := collect(sv); len(answers) != 1 || answers[0] != "a=after all" || len(missing) > 0 {
		t.Fatalf("got %q, missing %v, want one answer from a", answers, missing)
	}
	testwait.For(t, "the connection ends", func() bool { return v.Stats().Pipes == 0 })
}

// A survey reaches accepted respondents, and dialed ones that connect after it has started.
func TestSurveyWaitsForLateRespondent(t *testing.T) {
	v := openSurveyor(t, sp.Config{})
	url, err := v.Listen(anyPort)
	if err != nil {
		t.Fatal(err)
	}
	s := stock(t, respondent.NewSocket)
	if err := s.Dial(url); err != nil {
		t.Fatal(err)
	}
	go func() {
		if m, err := s.Recv(); err == nil {
			_ = s.Send(append(m, '!'))
		}
	}()
	if err := v.WaitConnected(within(t, soon), 1); err != nil {
		t.Fatal(err)
	}
	later := "tcp://" + freeport.Addr(t)
	if err := v.Dial(later); err != nil {
		t.Fatal(err)
	}
	sv := newSurvey(t, v, within(t, soon), "well")
	for a := range sv.Answers() {
		if string(a.Body) == "well!" {
			break
		}
	}
	r := listenRespondent(t, "late", nil)
	if _, err := r.Listen(later); err != nil {
		t.Fatal(err)
	}
	if answers, missing := collect(sv); len(answers) != 1 || answers[0] != "=late: well" || len(missing) > 0 {
		t.Fatalf("got %q, missing %v, want one answer from the late respondent", answers, missing)
	}
}

// No answer is lost when unread answers exceed QueueBytes.
func TestSurveyLosesNoAnswersUnderBackpressure(t *testing.T) {
	v := openSurveyor(t, sp.Config{QueueBytes: 1 << 10})
	const n = 10
	for range n {
		if err := v.Dial(listenRespondent(t, strings.Repeat("x", 600), nil).URL()); err != nil {
			t.Fatal(err)
		}
	}
	sv := newSurvey(t, v, t.Context(), "?")
	testwait.For(t, "somebody has answered", func() bool { return v.Stats().MessagesIn > 0 })
	if answers, missing := collect(sv); len(answers) != n || len(missing) > 0 {
		t.Fatalf("%d answers, %d missing, want 10 and 0", len(answers), len(missing))
	}
}

func TestSurveyErrors(t *testing.T) {
	v := openSurveyor(t, sp.Config{MaxMessage: 10})
	if _, err := v.Survey(t.Context(), make([]byte, 11)); !errors.Is(err, sp.ErrTooLarge) {
		t.Error(err)
	}
	if answers, missing := collect(newSurvey(t, v, t.Context(), "anybody?")); len(answers)+len(missing) > 0 {
		t.Errorf("survey without peers: got %q, missing %v, want neither", answers, missing)
	}
	if err := v.Dial("tcp://127.0.0.1:1"); err != nil {
		t.Fatal(err)
	}
	sv := newSurvey(t, v, t.Context(), "?")
	_ = v.Close()
	if answers, missing := collect(sv); len(answers) > 0 || !errors.Is(missing[""], sp.ErrClosed) {
		t.Errorf("after Close: got %q, missing %v, want no answers and ErrClosed", answers, missing)
	}
	if _, err := v.Survey(t.Context(), nil); !errors.Is(err, sp.ErrClosed) {
		t.Error(err)
	}
}

func TestStockSurveyor(t *testing.T) {
	t.Parallel()
	s := stock(t, surveyor.NewSocket)
	url := listenStock(t, s)
	for _, name := range []string{"a", "b"} {
		if err := listenRespondent(t, name, nil).Dial(url); err != nil {
			t.Fatal(err)
		}
	}
	testwait.For(t, "both answer", func() bool {
		if err := s.Send([]byte("?")); err != nil {
			t.Fatal(err)
		}
		var got []string
		for range 2 {
			m, err := s.Recv()
			if err != nil {
				return false
			}
			got = append(got, string(m))
		}
		slices.Sort(got)
		return slices.Equal(got, []string{"a: ?", "b: ?"})
	})
}
