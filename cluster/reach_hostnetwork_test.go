package cluster

import "testing"

func TestHostNetworkReportsOnlyChanges(t *testing.T) {
	var isReported bool
	h := &hostNetwork{onChange: func() { isReported = true }}
	for i, step := range []struct {
		description []string
		isChange    bool
	}{
		{[]string{"cable"}, true},
		{[]string{"cable"}, false},
		{[]string{"radio"}, true},
		{nil, true},
		{nil, true},
	} {
		isReported = false
		h.noteReport(step.description)
		if isReported != step.isChange {
			t.Errorf("step %d reported a change: got %v, want %v", i, isReported, step.isChange)
		}
	}
}
