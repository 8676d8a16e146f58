package outbox_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
)

// envShrinkDir makes the test binary a child that repeatedly fills and shrinks the outbox in that directory.
const envShrinkDir = "PARLEY_CHILD_OUTBOX_SHRINK_DIR"

func openAlone(dir string) (*outbox.Outbox, error) {
	return outbox.OpenAlone(dir, "node1", outbox.Config{Logger: quiet})
}

// shrinkForEver fills the disk with messages, removes them and closes the outbox, which shrinks
// it. Before each Close it prints a line.
func shrinkForEver(dir string) {
	check := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	for ctx := context.Background(); ; {
		o, err := openAlone(dir)
		check(err)
		for err == nil {
			_, err = o.Put(ctx, "bulk", "t", make([]byte, 50_000), outbox.Options{})
		}
		all, err := o.List("bulk", outbox.ID{}, 1000)
		check(err)
		for _, e := range all {
			_, err := o.Remove(ctx, e.ID)
			check(err)
		}
		fmt.Println("closing")
		check(o.Close())
	}
}

func TestKillWhileShrinking(t *testing.T) {
	testwait.Heavy(t)
	dir, ctx := outbox.SmallDisk(t, "2m"), t.Context()
	o, err := openAlone(dir)
	if err != nil {
		t.Fatal(err)
	}
	opts := outbox.Options{Key: "k", TTL: time.Millisecond}
	letter, err := o.Put(ctx, "node2", "t", []byte("dead"), opts)
	if err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "a dead letter", func() bool { return o.Stats().Dead == 1 })
	o.Close()

	duringCopy := 0
	random := testwait.Rand(t.Name())
	for range 20 {
		child := exec.Command(os.Args[0])
		child.Env, child.Stderr = append(os.Environ(), envShrinkDir+"="+dir), &tail{t: t, role: "shrinker"}
		out, err := child.StdoutPipe()
		if err = errors.Join(err, child.Start()); err != nil {
			t.Fatal(err)
		}
		closing := bufio.NewScanner(out).Scan()
		time.Sleep(time.Duration(random.IntN(3000)) * time.Microsecond) // randomizes the moment of the kill
		kill(child)
		if !closing {
			t.Fatal("the child exited before it was killed")
		}
		if _, err := os.Stat(filepath.Join(dir, "outbox.db.new")); err == nil {
			duringCopy++
		}

		o, err := openAlone(dir)
		if err != nil {
			t.Fatal(err)
		}
		e, err := o.Show(letter)
		again, putErr := o.Put(ctx, "node2", "t", []byte("dead"), opts)
		if s := o.Stats(); err != nil || string(e.Body) != "dead" || again != letter || s.Damaged+s.Salvaged > 0 {
			t.Errorf("Show = %+v, %v and keyed Put = %v, %v, want the intact dead letter and its ID; stats = %+v", e, err, again, putErr, s)
		}
		o.Close()
		if files, _ := os.ReadDir(dir); len(files) != 1 {
			t.Fatalf("the directory holds %v, want one file", files)
		}
	}
	t.Logf("%d kills came during the copy", duringCopy)
}
