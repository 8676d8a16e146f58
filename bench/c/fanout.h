/* The publisher's and the subscribers' side of a fan-out, as ../fanout.go and ../board.go
 * have it. */
#include <sys/mman.h>

#define BOARD_FILE 3
#define MAX_SUBSCRIBERS 64
#define NOTE_EVERY 16
#define BEHIND_PAUSE 50 /* µs */
#define LONE_PAUSE 500
#define MARK_AGAIN 1000
#define MARK_ALONE 50000

struct slot {
	uint64_t count, mark, at, unused[5];
};
static struct slot *board;
static uint64_t taken[MAX_SUBSCRIBERS], marks;

static void open_board(void) {
	board = mmap(NULL, MAX_SUBSCRIBERS * sizeof *board, PROT_READ | PROT_WRITE, MAP_SHARED, BOARD_FILE, 0);
	if (board == MAP_FAILED)
		die("board", "not there");
}

static uint64_t load(uint64_t *p) { return __atomic_load_n(p, __ATOMIC_SEQ_CST); }
static void store(uint64_t *p, uint64_t v) { __atomic_store_n(p, v, __ATOMIC_SEQ_CST); }

/* What a subscriber does with each message. */
static void fan_take(int i, const unsigned char *body) {
	struct slot *s = &board[i];
	uint64_t number;
	if (body[0] == 0) {
		if (++taken[i] % NOTE_EVERY == 0)
			store(&s->count, taken[i]);
		return;
	}
	memcpy(&number, body + 1, 8);
	if (number > load(&s->mark)) {
		store(&s->count, taken[i]);
		store(&s->at, now_ns());
		store(&s->mark, number);
	}
}

/* What a peer that publishes defines. */
static void publish(const void *body);

static uint64_t fan_mark(int again) {
	unsigned char *body = calloc(1, size);
	uint64_t deadline = now_ns() + 15000000000ull;
	marks++;
	body[0] = 1;
	memcpy(body + 1, &marks, 8);
	while (now_ns() < deadline) {
		uint64_t sent = now_ns();
		publish(body);
		while (now_ns() - sent < again * 1000ull) {
			uint64_t at = 0;
			int i;
			usleep(LONE_PAUSE);
			for (i = 0; i < nodes && load(&board[i].mark) >= marks; i++)
				if (load(&board[i].at) > at)
					at = load(&board[i].at);
			if (i == nodes) {
				free(body);
				return at;
			}
		}
	}
	die("mark", "not all subscribers have it");
	return 0;
}

static uint64_t fan_slowest(const uint64_t *before, uint64_t sent) {
	for (int i = 0; i < nodes; i++) {
		uint64_t n = load(&board[i].count) - before[i];
		if (n < sent)
			sent = n;
	}
	return sent;
}

static void fan_alone(void) {
	uint64_t start = now_ns(), count = 0;
	while (!stopped) {
		uint64_t begin;
		usleep(LONE_PAUSE);
		begin = now_ns();
		add_sample(fan_mark(MARK_ALONE) - begin);
		count++;
	}
	qsort(samples, sample_count, sizeof *samples, compare_samples);
	say("spread %llu %llu %u %u 0", (unsigned long long)count * nodes, (unsigned long long)(now_ns() - start),
	    percentile(50), percentile(99));
	sample_count = 0;
}

static void fan_out(int ms) {
	unsigned char *body = calloc(1, size);
	uint64_t before[MAX_SUBSCRIBERS], sent = 0, slowest = 0, got = 0, start, end;
	uint64_t limit = (6 << 20) / size; /* as ahead in ../fanout.go */
	fan_mark(MARK_AGAIN);
	start_timer(ms);
	if (strcmp(kind, "fanout-lone") == 0) {
		fan_alone();
		free(body);
		return;
	}
	if (limit > (128 << 10) / nodes)
		limit = (128 << 10) / nodes;
	if (strcmp(kind, "fanout-free") == 0)
		limit = 1ull << 63;
	for (int i = 0; i < nodes; i++)
		before[i] = load(&board[i].count);
	start = now_ns();
	while (!stopped) {
		if (sent - slowest < limit) {
			publish(body);
			sent++;
			continue;
		}
		while (sent - slowest > limit / 4 * 3 && !stopped) {
			usleep(BEHIND_PAUSE);
			slowest = fan_slowest(before, sent);
		}
	}
	end = fan_mark(MARK_AGAIN);
	for (int i = 0; i < nodes; i++)
		got += load(&board[i].count) - before[i];
	if (got < sent * nodes && strcmp(kind, "fanout") == 0)
		die("messages", "not all were delivered");
	say("spread %llu %llu 0 0 %llu", (unsigned long long)got, (unsigned long long)(end - start),
	    (unsigned long long)(sent * nodes - got));
	free(body);
}
