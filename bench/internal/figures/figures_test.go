package figures

import "testing"

func TestRatiosAreTakenWithinRounds(t *testing.T) {
	ours, theirs := Series{10, 20, 90}, Series{5, 40, 30}
	if got, want := ours.Over(theirs).RatioAndRange(), "2.00 (0.50 to 3.00)"; got != want {
		t.Errorf("the ratio is %q, want %q", got, want)
	}
	if got := ours.Over(nil).RatioAndRange(); got != "" {
		t.Errorf("the ratio to a system that was not measured is %q", got)
	}
}

func TestFormat(t *testing.T) {
	for v, want := range map[float64]string{0: "0", 0.44: "0.4", 9.96: "10", 999.6: "1,000", 5466: "5,470", 9996: "10 k", 999_600: "1 M"} {
		if got := Format(v); got != want {
			t.Errorf("Format(%v) is %q, want %q", v, got, want)
		}
	}
}
