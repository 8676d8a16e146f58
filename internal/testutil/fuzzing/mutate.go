package fuzzing

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// mutantBytes limits the total size of the mutants of one seed input, so a large input has fewer.
const mutantBytes = 4 << 20

var generators sync.Map

// Add adds a seed input to the corpus of f, like f.Add. With PARLEY_TEST_COUNT=N it also adds N mutants of the input,
// which depend only on the input, its position in the target and [testwait.Seed].
//
// Unlike Go's fuzzing engine, this is repeatable, but the mutations are not guided by coverage.
func Add(f *testing.F, input ...any) {
	f.Helper()
	add(f, mutants(), input)
}

// AddSlow is like Add, for a target that takes milliseconds per input. It adds 1% as many mutants.
func AddSlow(f *testing.F, input ...any) {
	f.Helper()
	add(f, mutants()/100, input)
}

func add(f *testing.F, count int, input []any) {
	f.Helper()
	f.Add(input...)
	generator, _ := generators.LoadOrStore(f, testwait.Rand(f.Name()))
	for range min(count, mutantBytes/(1+size(input))) {
		f.Add(mutate(generator.(*rand.Rand), input)...)
	}
}

func mutants() int { return testwait.Count(0) }

func size(input []any) (n int) {
	for _, value := range input {
		switch v := value.(type) {
		case []byte:
			n += len(v)
		case string:
			n += len(v)
		}
	}
	return n
}

func mutate(r *rand.Rand, input []any) []any {
	mutant := slices.Clone(input)
	for range 1 + r.IntN(4) {
		i := r.IntN(len(mutant))
		switch v := mutant[i].(type) {
		case []byte:
			mutant[i] = mutateBytes(r, slices.Clone(v))
		case string:
			mutant[i] = string(mutateBytes(r, []byte(v)))
		case bool:
			mutant[i] = !v
		case byte:
			mutant[i] = byte(r.Uint64())
		case uint16:
			mutant[i] = uint16(r.Uint64())
		case int:
			mutant[i] = int(r.Uint64()) >> r.IntN(64)
		case int64:
			mutant[i] = int64(r.Uint64()) >> r.IntN(64)
		case uint64:
			mutant[i] = r.Uint64() >> r.IntN(64)
		default:
			panic(fmt.Sprintf("fuzzing: add a case for %T to mutate", v))
		}
	}
	return mutant
}

// edgeBytes are boundary values of length fields, and delimiters of the text formats.
const edgeBytes = "\x00\x01\x7f\x80\xff\n\r \"#*,./:=@[\\{"

// mutateBytes makes one change to b, whose memory it may reuse.
func mutateBytes(r *rand.Rand, b []byte) []byte {
	edge := edgeBytes[r.IntN(len(edgeBytes))]
	if len(b) == 0 {
		return []byte{edge}
	}
	from := r.IntN(len(b))
	to := min(len(b), from+1+r.IntN(16))
	switch r.IntN(9) {
	case 0:
		b[from] ^= 1 << r.IntN(8)
	case 1:
		b[from] = byte(r.Uint64())
	case 2:
		b[from] = edge
	case 3: // a length or a count that is slightly wrong
		b[from] += byte(r.IntN(9) - 4)
	case 4: // a length or a count that is far too large
		copy(b[from:], bytes.Repeat([]byte{0xff}, 1<<r.IntN(4)))
	case 5:
		return slices.Insert(b, from, edge)
	case 6:
		return slices.Insert(b, r.IntN(len(b)+1), slices.Clone(b[from:to])...)
	case 7:
		return slices.Delete(b, from, to)
	case 8:
		return b[:from]
	}
	return b
}
