package roles

import (
	"fmt"
	"testing"
)

func TestVerifyFindsLostRepeatedAndDamagedJobs(t *testing.T) {
	const size = 64
	job := func(number int) []byte { return newFormat(size).encode(nil, number) }
	mixed := append(job(2)[:MinSize], job(1)[MinSize:]...)
	tests := []struct {
		name   string
		bodies [][]byte
		want   string
	}{
		{"in any order", [][]byte{job(2), job(1)}, "<nil>"},
		{"lost", [][]byte{job(1)}, "jobs lost: [2], repeated: [], damaged: []"},
		{"repeated", [][]byte{job(1), job(2), job(1)}, "jobs lost: [], repeated: [1], damaged: []"},
		{"from the previous round", [][]byte{job(0), job(1), job(2)}, "jobs lost: [], repeated: [0], damaged: []"},
		{"truncated", [][]byte{job(1), job(2)[:size-1]}, "jobs lost: [], repeated: [], damaged: [2]"},
		{"with another job's bytes", [][]byte{job(1), mixed}, "jobs lost: [], repeated: [], damaged: [2]"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			w := newWorker(nil, size)
			w.expect(1, 0) // the previous round, with job 0
			w.expect(2, 0)
			for _, body := range test.bodies {
				w.handle(body)
			}
			if got := fmt.Sprint(w.verify()); got != test.want {
				t.Errorf("verify() = %s, want %s", got, test.want)
			}
		})
	}
}
