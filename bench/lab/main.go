// Command lab measures Parley over emulated links, from thin to far, beside plain TCP and NATS.
// It prints Markdown, and needs Linux and root. README.md has the method.
package main

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

var (
	rowsFlag  = flag.String("rows", "", "`names` of rows or whole tables, with commas (default: all)")
	linksFlag = flag.String("links", "", "`names` of links, with commas (default: those of each table)")

	rttFlag        = flag.Duration("rtt", 0, "replace the round trip of the links")
	mbitFlag       = flag.Float64("mbit", 0, "replace their rate")
	bufferFlag     = flag.Duration("buffer", 0, "replace their buffer")
	lossFlag       = flag.Float64("loss", 0, "replace their loss, in `percent`")
	congestionFlag = flag.String("congestion", "", "replace TCP's `algorithm`, such as reno or bbr")

	warmUpFlag = flag.Duration("warm", 0, "time before a load is measured (default: 1.5 s and 15 round trips)")
	spanFlag   = flag.Duration("span", 0, "time for which it is measured, or a leaf sleeps (default: from 3 s to a minute)")
	program    = flag.String("parley", "", "`path` of the program for cp and send (default: built from this checkout)")
	keepFlag   = flag.Bool("keep", false, "keep the directory with the nodes' logs")
	openFlag   = flag.Bool("open", false, "measure nothing: open the hosts of one link for your own commands")
)

func main() {
	log.SetFlags(0)
	if len(os.Args) == 2 && os.Args[1] == stationArgument {
		runStation()
		return
	}
	flag.Usage = usage
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal("lab: ", err)
	}
}

func usage() {
	w := flag.CommandLine.Output()
	flag.PrintDefaults()
	fmt.Fprintln(w, "\nTables and their rows:")
	for _, t := range tables {
		fmt.Fprintf(w, "  %-8s", t.name)
		for _, r := range t.rows {
			fmt.Fprint(w, " ", r.name)
		}
		fmt.Fprintln(w)
	}
	fmt.Fprintln(w, "\nLinks:")
	for _, l := range links {
		fmt.Fprintf(w, "  %-8s %v\n", l.name, l)
	}
}

func run(ctx context.Context) error {
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; choose rows with -rows", flag.Arg(0))
	}
	sheets, err := selectSheets(split(*rowsFlag), split(*linksFlag))
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "lab")
	if err != nil {
		return err
	}
	if *keepFlag {
		log.Print("the logs are in ", dir)
	} else {
		defer os.RemoveAll(dir)
	}
	if err := findProgram(ctx, dir); err != nil {
		return err
	}
	if *openFlag {
		return open(ctx, sheets[0].links[0], dir)
	}

	failures := 0
	for _, s := range sheets {
		failures += s.measure(ctx, dir)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		s.print(os.Stdout)
	}
	if failures > 0 {
		return fmt.Errorf("%d of the cells failed; -keep keeps the nodes' logs", failures)
	}
	return nil
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// selectSheets returns the named rows, and those that they are compared with, on the named links.
func selectSheets(rowNames, linkNames []string) ([]*sheet, error) {
	var sheets []*sheet
	known := make(map[string]bool)
	for _, t := range tables {
		known[t.name] = true
		wanted := make(map[string]bool)
		for _, r := range t.rows {
			known[r.name] = true
			if len(rowNames) == 0 || slices.Contains(rowNames, t.name) || slices.Contains(rowNames, r.name) {
				wanted[r.name], wanted[r.base] = true, true
			}
		}
		if len(wanted) == 0 {
			continue
		}
		s := &sheet{table: t, rows: slices.DeleteFunc(slices.Clone(t.rows), func(r row) bool { return !wanted[r.name] })}
		names := linkNames
		if len(names) == 0 {
			names = t.links
		}
		for _, name := range names {
			l, err := findLink(name)
			if err != nil {
				return nil, err
			}
			s.links = append(s.links, l)
		}
		sheets = append(sheets, s)
	}
	for _, name := range rowNames {
		if !known[name] {
			return nil, fmt.Errorf("there is no row or table %q; -help lists them", name)
		}
	}
	return sheets, nil
}

// findLink returns the named link, as the flags change it.
func findLink(name string) (link, error) {
	i := slices.IndexFunc(links, func(l link) bool { return l.name == name })
	if i < 0 {
		return link{}, fmt.Errorf("there is no link %q; -help lists them", name)
	}
	l := links[i]
	l.rtt = cmp.Or(*rttFlag, l.rtt)
	l.mbit = cmp.Or(*mbitFlag, l.mbit)
	l.buffer = cmp.Or(*bufferFlag, l.buffer)
	l.loss = cmp.Or(*lossFlag, l.loss)
	l.congestion = cmp.Or(*congestionFlag, l.congestion)
	if l.rtt < 0 || l.mbit < 0 || l.buffer < 0 || l.loss < 0 || l.loss >= 100 {
		return link{}, fmt.Errorf("no link can have %v", l)
	}
	if l != links[i] {
		l.name += ", changed"
	}
	return l, nil
}

// findProgram makes -parley an absolute path, and builds the program into dir if the flag is not set.
func findProgram(ctx context.Context, dir string) (err error) {
	if *program != "" {
		*program, err = filepath.Abs(*program)
		return err
	}
	*program = filepath.Join(dir, "parley")
	output, err := exec.CommandContext(ctx, "go", "build", "-C", "../..", "-o", *program, "./cmd/parley").CombinedOutput()
	if err != nil {
		return fmt.Errorf("build the program; run in bench/lab, or set -parley: %w: %s", err, output)
	}
	return nil
}

// measure fills the sheet, and returns the number of cells that failed.
func (s *sheet) measure(ctx context.Context, dir string) (failures int) {
	s.results = make([][]result, len(s.rows))
	for i := range s.rows {
		s.results[i] = make([]result, len(s.links))
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	places := make(chan struct{}, max(s.table.atOnce, 1))
	for j, l := range s.links {
		for i, row := range s.rows {
			places <- struct{}{}
			if ctx.Err() != nil {
				<-places
				break
			}
			wg.Go(func() {
				defer func() { <-places }()
				r := measureCell(ctx, row, l, filepath.Join(dir, fmt.Sprintf("%s-%d", row.name, j+1)))
				mu.Lock()
				defer mu.Unlock()
				s.results[i][j] = r
				if r.err != nil {
					failures++
					log.Printf("%s at %s: %s", row.name, l.name, oneLine(r.err))
					return
				}
				log.Printf("%s at %s: %s", row.name, l.name, s.cell(i, j))
			})
			time.Sleep(200 * time.Millisecond) // starting nodes does need CPU
		}
	}
	wg.Wait()
	return failures
}

func measureCell(ctx context.Context, row row, l link, dir string) result {
	limit := (2*time.Minute + 2*l.timeFor(hugeBody) + *warmUpFlag + *spanFlag).Round(time.Second)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("not done after %v", limit))
	defer cancel()
	if !*keepFlag {
		defer os.RemoveAll(dir)
	}
	b, err := newBed(ctx, l, dir)
	if err != nil {
		return result{err: err}
	}
	defer b.close()
	r := row.measure(b)
	if b.err != nil {
		r = result{err: b.err}
	}
	r.failed = b.listedAsFailed()
	return r
}

// open keeps a bed for the user's own commands, and changes its link as standard input says.
func open(ctx context.Context, l link, dir string) error {
	b, err := newBed(ctx, l, dir)
	if err != nil {
		return err
	}
	defer b.close()
	if b.err != nil {
		return b.err
	}
	fmt.Printf("# near and other are each behind a link of %v. Paste this into a shell:\n", l)
	fmt.Printf("cd %s; export %s PATH=%s:$PATH\n", dir, b.environment()[0], filepath.Dir(*program))
	for i, h := range b.hosts {
		fmt.Printf("%s='nsenter --net=%s' # %v\n", hostNames[i], h.namespace(), address(i))
	}
	fmt.Printf("# For example: $far parley agent --identity far --bind %s\n", gossipAddress(far))
	fmt.Println("# Type cut, indirect (cuts only near from far) or mend. Ctrl-D closes the hosts.")

	go func() { // ends with the process
		defer b.stop()
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			word := strings.TrimSpace(lines.Text())
			if !slices.Contains([]string{"cut", "indirect", "mend"}, word) {
				log.Print("type cut, indirect or mend")
				continue
			}
			b.hosts[near].silent.Store(word == "cut")
			b.indirect.Store(word == "indirect")
			log.Printf("near has sent %d bytes so far", b.hosts[near].link.up.offered.Load())
		}
	}()
	<-b.ctx.Done()
	return nil
}
