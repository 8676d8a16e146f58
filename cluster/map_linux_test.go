package cluster

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mapfile"
	"github.com/parley-mesh/parley/internal/testwait"
)

// mapDirEnv gives the process of againInProcess its data directory.
const mapDirEnv = "PARLEY_TEST_MAP_DIR"

// againInProcess returns a command that runs only this test.
func againInProcess(t *testing.T, dir string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout=5m", "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
	cmd.Env = append(os.Environ(), mapDirEnv+"="+dir, "GOGC=100")
	return cmd
}

func storedMap[V any](t *testing.T, dir string, options MapOptions) *Map[V] {
	n, err := Start(Config{Name: "node1", Bind: "127.0.0.1:0", DataDir: dir})
	must(t, err)
	t.Cleanup(func() { _ = n.Close() })
	m, err := ShareMapWith[V](n, "m", options)
	must(t, err)
	return m
}

func TestKillCostsAMapAtMostTheLastSecond(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	if dir := os.Getenv(mapDirEnv); dir != "" {
		m := storedMap[time.Time](t, dir, MapOptions{})
		for i := range 200_000 {
			must(t, m.Set(fmt.Sprintf("%06d", i), time.Now()))
			time.Sleep(time.Millisecond)
		}
		return
	}

	dir := t.TempDir()
	cmd := againInProcess(t, dir)
	must(t, cmd.Start())
	testwait.For(t, "a private file has over 1,000 keys", func() bool {
		info, err := os.Stat(mapfile.Path(dir, "m", plainExtension))
		return err == nil && info.Size() > 64_000 && info.Mode() == 0o600
	})
	time.Sleep(200 * time.Millisecond) // until shortly before the next save
	must(t, cmd.Process.Kill())
	killed := time.Now()
	_ = cmd.Wait()

	m := storedMap[time.Time](t, dir, MapOptions{})
	last, ok := m.Get(fmt.Sprintf("%06d", m.Len()-1))
	t.Logf("%d keys are left, and the last %v are lost", m.Len(), killed.Sub(last))
	if !ok || m.Len() < 1000 || testwait.Timed() && killed.Sub(last) > time.Second {
		t.Error("too much is lost")
	}
}

// The figure is the peak of a whole process that fills a map in random order, with a disk and two watchers.
func TestFullMapTakesAtMost80MiB(t *testing.T) {
	testwait.LongOnly(t)
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("the race detector multiplies memory")
	}
	for name, c := range map[string]struct {
		options            MapOptions
		keySize, valueSize int
	}{
		"tiny":     {MapOptions{}, 5, 0},
		"sessions": {MapOptions{}, 36, 15},
		"large":    {MapOptions{}, 36, 4000},
		"aged":     {MapOptions{MaxAge: time.Hour}, 36, 15},
		"owned":    {MapOptions{Owned: true}, 36, 15},
	} {
		t.Run(name, func(t *testing.T) {
			if dir := os.Getenv(mapDirEnv); dir != "" {
				fillWatched(t, storedMap[string](t, dir, c.options), c.keySize, c.valueSize)
				return
			}
			out, err := againInProcess(t, t.TempDir()).CombinedOutput()
			t.Logf("%s", out)
			must(t, err)
		})
	}
}

func fillWatched(t *testing.T, m *Map[string], keySize, valueSize int) {
	go func() {
		for range m.Watch(t.Context()) {
			<-t.Context().Done()
		}
	}()
	go m.Watch(t.Context())(func(Change[string]) bool { return true })
	value := strings.Repeat("x", valueSize)
	for i := uint32(0); m.open.replica.Size()+keySize+valueSize+32 < MaxState; i++ {
		must(t, m.Set(fmt.Sprintf("%0*x", keySize, i*2654435761%(1<<20)), value))
	}
	must(t, m.Close())

	status, err := os.Open("/proc/self/status")
	must(t, err)
	defer status.Close()
	peakKiB := 0
	for lines := bufio.NewScanner(status); peakKiB == 0 && lines.Scan(); {
		_, _ = fmt.Sscanf(lines.Text(), "VmHWM: %d", &peakKiB)
	}
	fmt.Printf("the peak is %d MiB\n", peakKiB>>10)
	if peakKiB == 0 || peakKiB > 80<<10 {
		t.Fail()
	}
}
