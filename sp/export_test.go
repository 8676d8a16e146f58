package sp

import (
	"reflect"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Rounds scales the number of rounds of a stress test: a fifth of n, n in the long form, or n
// times PARLEY_TEST_COUNT.
func Rounds(n int) int {
	if k := testwait.Count(0); k > 0 {
		return n * k
	}
	return testwait.Size((n+4)/5, n)
}

// private returns an unexported field of an internal package's struct, for tests that force a rare order of events.
func private[T any](of any, path ...string) *T {
	v := reflect.ValueOf(of)
	for _, name := range path {
		v = reflect.Indirect(v).FieldByName(name)
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Interface().(*T)
}

// StopListening closes the listeners of s, and keeps its connections.
func StopListening(s *Socket) { s.stopListening() }
