package store

import (
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"
)

func doNothing(*bbolt.Tx) error { return nil }

func wantDisabled(t *testing.T, err error, how string) {
	t.Helper()
	if !errors.As(err, new(*DisabledError)) || !strings.Contains(err.Error(), "it was "+how+" while") {
		t.Errorf("got %v, want an error for a file that was %s", err, how)
	}
}

// Simulated time stands still, so the read must notice the truncation without waiting for verifyInterval.
func TestReadNoticesATruncationImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSample(t)
		check(t, s.View(doNothing))
		check(t, os.Truncate(s.path, 0))
		wantDisabled(t, s.View(doNothing), "truncated")
		if s.locksLost.Load() {
			t.Error("bbolt has read the truncated file")
		}
	})
}

func TestMovedFileIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSample(t)
		check(t, s.View(doNothing))
		check(t, os.Rename(s.path, s.path+".moved"))
		check(t, s.View(doNothing))
		_, err := s.Update(doNothing)
		wantDisabled(t, err, "removed")
		wantDisabled(t, s.View(doNothing), "removed")

		check(t, os.Rename(s.path+".moved", s.path))
		check(t, s.View(doNothing))
		check(t, os.Rename(s.path, s.path+".moved"))
		time.Sleep(verifyInterval)
		wantDisabled(t, s.View(doNothing), "removed")
	})
}
