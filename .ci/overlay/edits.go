package main

// Another version or platform may have new sources of randomness, even if all edits apply.
// To port the overlay, change these constants and the edits until ".ci/sim -run TestReplayIsExact" passes.
const (
	supportedVersion  = "go1.27"
	supportedPlatform = "linux/amd64"
)

// An edit replaces every occurrence of old in a file of GOROOT/src.
type edit struct {
	file, old, new string
}

func insertBefore(file, anchor, code string) edit { return edit{file, anchor, code + "\n" + anchor} }
func insertAfter(file, anchor, code string) edit  { return edit{file, anchor, anchor + "\n" + code} }

// generator is a wyrand generator that replaces the runtime's per-thread generators.
const generator = `
var simstate uint64

//go:nosplit
func simrand() uint64 {
	simstate += 0xa0761d6478bd642f
	hi, lo := bits.Mul64(simstate, simstate^0xe7037ed1a0b428db)
	return hi ^ lo
}
`

// heapCheck lets the hash functions, which cannot import the runtime, recognize heap pointers.
const heapCheck = `
//go:linkname maps_inHeap internal/runtime/maps.inHeap
func maps_inHeap(address uintptr) bool { return spanOf(address) != nil }
`

var edits = []edit{
	// Fix the hash keys, the iteration order of maps, and math/rand, with which memberlist picks its peers.
	insertAfter("runtime/rand.go", "var readRandomFailed bool", generator),
	insertBefore("runtime/rand.go", "globalRand.state.Init(*seed)", "clear(seed[:])"),
	insertAfter("runtime/rand.go", "func rand() uint64 {", "if gp := getg(); gp.bubble != nil || gp == gp.m.curg { return simrand() }"),

	// Start every bubble in the same state. The tick determines when the scheduler polls its global queue.
	insertAfter("runtime/synctest.go", "gp.bubble = bubble\n", "simstate, gp.m.p.ptr().schedtick = 1, 0\n"),

	// Fix the choice among the ready cases of a select, and the order of timers that fire at the same instant.
	{"runtime/select.go", "cheaprandn(", "randn("},
	{"runtime/time.go", "cheaprand()", "uint32(simrand())"},

	// A select visits its channels in the order of their addresses, and starts their timers in that order. Addresses
	// depend on how many threads the runtime happens to start, so number the channels instead.
	insertAfter("runtime/chan.go", "// timer feeding this chan", "serial uintptr"),
	insertBefore("runtime/chan.go", "type hchan struct {", "var lastChanSerial atomic.Uintptr"),
	insertAfter("runtime/chan.go", "lockInit(&c.lock, lockRankHchan)", "c.serial = lastChanSerial.Add(1)"),
	{"runtime/select.go", "return uintptr(unsafe.Pointer(c))", "return c.serial"},

	// The caches of type assertions grow at random, which would change the addresses of later allocations.
	{"runtime/iface.go", "cheaprand()", "rand32()"},

	// Give all heap pointers the same hash, so that the order of a map with pointer keys, such as the children
	// of a context, does not depend on addresses. Disabling AES selects the hash function that is written in Go.
	// Colliding keys cannot be split across tables, so the largest table limits such a map to 7,168 keys.
	{"internal/runtime/maps/runtime_alg.go", "cpu.X86.HasAES &&", "false &&"},
	insertAfter("runtime/rand.go", "var readRandomFailed bool", heapCheck),
	insertBefore("internal/runtime/maps/runtime_hash64.go", "func mix(", "//go:linkname inHeap\nfunc inHeap(address uintptr) bool"),
	insertAfter("internal/runtime/maps/runtime_hash64.go", "func memHash64Fallback(k uint64, seed uintptr) uintptr {", "if inHeap(uintptr(k)) { k = 0 }"),
	{"internal/runtime/maps/table.go", "maxTableCapacity = 1024", "maxTableCapacity = 8192"},

	// Hash longer keys word by word, because they may contain pointers, as a netip.Addr does.
	insertAfter("internal/runtime/maps/runtime_hash64.go", "func memHashFallback(p unsafe.Pointer, seed, s uintptr) uintptr {",
		"for ; s > 8; p, s = add(p, 8), s-8 { seed = memHash64Fallback(readUnaligned64(p), seed) }\n"+
			"if s == 8 { return memHash64Fallback(readUnaligned64(p), seed) }"),

	// Disable the starvation mode of mutexes and preemption, both of which depend on the real clock.
	// Preemption stays on in the process that starts the seeds, which would otherwise deadlock in system calls.
	insertAfter("runtime/sema.go", "func internal_sync_nanotime() int64 {", "return 1"),
	insertAfter("runtime/proc.go", "func retake(now int64) uint32 {", "if gomaxprocs == 1 && gcController.gcPercent.Load() < 0 { return 0 }"),
}
