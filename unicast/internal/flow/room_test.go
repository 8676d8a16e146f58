package flow

import "testing"

// TestRoom: all or nothing, in turn, and one that is larger than all there is when it is alone.
func TestRoom(t *testing.T) {
	r := Room{Max: 100}
	want := func(claims []*Claim, has ...bool) {
		t.Helper()
		for i, c := range claims {
			if c.IsGranted() != has[i] {
				t.Errorf("claim %d of %d bytes has room: %v", i, c.size, c.IsGranted())
			}
		}
	}
	var c []*Claim
	for _, size := range []int{60, 40, 1000, 1, 50, 51} {
		c = append(c, r.Claim(size))
	}
	want(c, true, true, false, false, false, false)
	r.Leave(c[0])
	want(c[2:], false, false, false, false) // the small ones do not pass the large one
	r.Leave(c[1])
	want(c[2:], true, false, false, false)
	r.Leave(c[2])
	want(c[3:], true, true, false)
	r.Leave(c[5]) // it does not wait any more
	r.Leave(c[3])
	r.Leave(c[4])
	if r.taken != 0 || len(r.queue) != 0 {
		t.Errorf("%d bytes are left, and %d wait", r.taken, len(r.queue))
	}
}
