package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
)

func TestTopicCheckDoesNotWaitForSlowWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks topicChecks
		defer checks.close()
		missing := &hub.NoListenerError{}
		for _, step := range []struct {
			name, topic   string
			takes, waited time.Duration
			answer, want  *hub.NoListenerError
		}{
			{"a new topic gets its warning", "a", time.Millisecond, time.Millisecond, missing, missing},
			{"the warning stops once there is a listener", "a", time.Millisecond, time.Millisecond, nil, nil},
			{"a frozen worker does not delay a known topic", "a", 2 * time.Second, 0, nil, nil},
			{"a slow worker delays a new topic by the grace at most", "b", time.Second, topicCheckGrace, missing, nil},
			{"its answer applies to the next job", "b", time.Second, topicCheckGrace, missing, missing},
		} {
			checks.query = func(groupTopic) *hub.NoListenerError {
				time.Sleep(step.takes)
				return step.answer
			}
			start := time.Now()
			got := checks.start(groupTopic{"@g", step.topic}).result(t.Context())
			if got != step.want || time.Since(start) != step.waited {
				t.Errorf("%s: got %v after %v, want %v after %v", step.name, got, time.Since(start), step.want, step.waited)
			}
			checks.tasks.Wait()
			time.Sleep(topicCheckValid)
		}
	})
}
