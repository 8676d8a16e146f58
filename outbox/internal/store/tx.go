package store

import (
	"iter"
	"runtime/debug"

	"go.etcd.io/bbolt"
)

// Guarded calls fn and converts a panic or a memory fault into a *DamagedError, because that is how bbolt reacts to a
// damaged file. It also returns any error passed to Must. fn must not run application code.
func Guarded(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case txFailure:
			err = p.err
		default:
			err = brokenStructure("%v", p)
		}
	}()
	return fn()
}

// Must aborts the transaction if err is not nil, by panicking up to Guarded. No caller could continue after a failed
// write.
func Must(err error) {
	if err != nil {
		panic(txFailure{err})
	}
}

type txFailure struct{ err error }

func EnsureBucket(in interface {
	Bucket([]byte) *bbolt.Bucket
	CreateBucket([]byte) (*bbolt.Bucket, error)
}, name []byte) *bbolt.Bucket {
	if b := in.Bucket(name); b != nil {
		return b
	}
	b, err := in.CreateBucket(name)
	Must(err)
	return b
}

// Pairs yields the keys and values of b, starting at first. b may be nil, and must not be modified during the
// iteration.
func Pairs(b *bbolt.Bucket, first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		if b == nil {
			return
		}
		cursor := b.Cursor()
		for k, v := cursor.Seek(first); k != nil && yield(k, v); {
			k, v = cursor.Next()
		}
	}
}

func Lookup(b *bbolt.Bucket, key []byte) []byte {
	if b == nil {
		return nil
	}
	return b.Get(key)
}
