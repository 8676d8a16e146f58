package cluster

import (
	"bufio"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mapfile"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// mapDirEnv passes the data directory to the child process of againInProcess.
const mapDirEnv = "PARLEY_CHILD_MAP_DIR"

// mapSeedEnv passes that child process a seed to join.
const mapSeedEnv = "PARLEY_CHILD_MAP_SEED"

// againInProcess returns a command that runs only this test.
func againInProcess(t *testing.T, dir string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout=5m", "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
	cmd.Env = append(os.Environ(), mapDirEnv+"="+dir, "GOGC=100")
	return cmd
}

func storedMap[V any](t *testing.T, dir string, options MapOptions) *Map[V] {
	n, err := Start(Config{Name: fmt.Sprint("node", os.Getpid()), Bind: "127.0.0.1:0", DataDir: dir, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { _ = n.Close() })
	if seed := os.Getenv(mapSeedEnv); seed != "" {
		_, err := n.Join(t.Context(), seed)
		must(t, err)
	}
	m, err := ShareMapWith[V](n, "m", options)
	must(t, err)
	return m
}

func TestKilledProcessLosesAtMostOneSecondOfMapWrites(t *testing.T) {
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
		t.Error("want at least 1,000 keys without gaps and at most one second of writes lost")
	}
}

// The test measures the peak memory of whole processes with a data directory. One process fills a map in random order
// with two watchers running, and four others then fetch it concurrently.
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
			dir := os.Getenv(mapDirEnv)
			if dir == "" {
				runAndPrint(t, againInProcess(t, t.TempDir()))
				return
			}
			m := storedMap[string](t, dir, c.options)
			if os.Getenv(mapSeedEnv) != "" {
				testwait.For(t, "the joiner has the map", func() bool { return isFull(m, c.keySize+c.valueSize) })
				checkPeak(t, "a joiner")
				return
			}
			fillWatched(t, m, c.keySize, c.valueSize)
			var joiners sync.WaitGroup
			for range 4 {
				cmd := againInProcess(t, t.TempDir())
				cmd.Env = append(cmd.Env, fmt.Sprint(mapSeedEnv, "=", m.open.node.Addr()))
				joiners.Go(func() { runAndPrint(t, cmd) })
			}
			joiners.Wait()
			must(t, m.Close())
			checkPeak(t, "the writer")
		})
	}
}

func runAndPrint(t *testing.T, cmd *exec.Cmd) {
	out, err := cmd.CombinedOutput()
	fmt.Print(strings.TrimSuffix(string(out), "PASS\n"))
	if err != nil {
		t.Error(err)
	}
}

func isFull(m *Map[string], next int) bool { return m.open.replica.Size()+next+32 >= MaxState }

func fillWatched(t *testing.T, m *Map[string], keySize, valueSize int) {
	go func() {
		for range m.Watch(t.Context()) {
			<-t.Context().Done()
		}
	}()
	var seen atomic.Uint32
	go func() {
		for range m.Watch(t.Context()) {
			seen.Add(1)
		}
	}()
	value := strings.Repeat("x", valueSize)
	for i := uint32(0); !isFull(m, keySize+valueSize); i++ {
		// A watcher that falls far behind keeps a copy of the map. It must keep up unaided only on an idle machine,
		// so elsewhere the writer waits for it.
		if i%5000 == 0 && !testwait.Timed() {
			testwait.For(t, "the watcher has caught up", func() bool { return seen.Load() >= i })
		}
		must(t, m.Set(fmt.Sprintf("%0*x", keySize, i*2654435761%(1<<20)), value))
	}
}

func checkPeak(t *testing.T, who string) {
	status, err := os.Open("/proc/self/status")
	must(t, err)
	defer status.Close()
	peakKiB := 0
	for lines := bufio.NewScanner(status); peakKiB == 0 && lines.Scan(); {
		_, _ = fmt.Sscanf(lines.Text(), "VmHWM: %d", &peakKiB)
	}
	fmt.Printf("%s peaks at %d MiB\n", who, peakKiB>>10)
	if peakKiB == 0 || peakKiB > 80<<10 {
		t.Fail()
	}
}
