package lww

import "math"

func whole(m Replica, summary []byte) []byte {
	_, next := m.Slices(summary, math.MaxInt)
	return next()
}

func noSlices() (total int, next func() []byte) { return 0, func() []byte { return nil } }

// sliceWanted implements Slices for the entries of v that wanted selects. It produces at least one slice, and each
// starts with head.
func sliceWanted(head []byte, v view, wanted func(entry) bool, size int) (total int, next func() []byte) {
	left := 0
	for e := range v.table.From(nil) {
		if wanted(e) {
			left += entrySize(e)
		}
	}
	buffer := append(make([]byte, 0, len(head)+min(left, size)), head...)
	isDone := false
	return len(head) + left, func() []byte {
		if isDone {
			return nil
		}
		slice := buffer
		for ; left > 0; v.table.Pop() {
			e := v.table.First()
			if !wanted(e) {
				continue
			}
			if len(slice) > len(head) && len(slice)+entrySize(e) > cap(buffer) {
				break
			}
			slice = appendEntry(slice, e)
			left -= entrySize(e)
		}
		isDone = left == 0
		return slice
	}
}
