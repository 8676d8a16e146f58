package broadcast

import (
	"cmp"
	"slices"
	"time"
)

const (
	numberBits = 62 // limits the number of a message, so that sums cannot overflow

	// maxSpans limits the separate runs of messages that an account remembers. Beyond it, the oldest gap is closed.
	maxSpans = 4096

	// fedTime is how long after a message from a feed a node still expects the feed to bring the next one.
	fedTime = time.Second
)

// A sender is an instance that has sent best-effort messages. It includes the name, so that a node in a secured cluster
// cannot suppress another's messages by using its instance.
type sender struct {
	name     string
	instance uint64

	// isOutdated means that the messages have no numbers. The sequence numbers of their IDs then stand in for them, which
	// is enough to detect duplicates, but not losses.
	isOutdated bool
}

// hash combines the sender with a number. It needs no more mixing, because instances are random.
func (s sender) hash(number uint64) uint64 { return (s.instance | 1) * (number + 1) }

// A span is a range of numbers, with both ends included.
type span [2]uint64

// findSpan returns the index of the first of the sorted spans that does not end before number.
func findSpan(spans []span, number uint64) (i int, contains bool) {
	i, _ = slices.BinarySearchFunc(spans, number, func(s span, number uint64) int { return cmp.Compare(s[1], number) })
	return i, i < len(spans) && spans[i][0] <= number
}

// A milestone states that the messages up to number were sent no later than at, by the local clock.
type milestone struct {
	number uint64
	at     time.Time
}

// An account records which messages of one sender this node has received. The numbers above floor that it lacks, up
// to highest, are its gaps.
type account struct {
	sender // never changes

	floor   uint64 // the messages up to this number were received or given up
	spans   []span // the received messages above floor; sorted, and not adjacent to each other or to floor
	highest uint64 // the highest number that is known to exist

	newest uint64    // the highest sequence number in the IDs of the received messages
	latest uint64    // the same, including messages that only other nodes have reported
	heard  time.Time // when a new message last arrived
	fed    time.Time // when a feed last brought a message
	gone   milestone // the newest message with a known age that is not in this node's log

	stuck  time.Time // since when floor has been below highest without advancing
	due    uint64    // the value of highest at that time
	gaveUp time.Time // when floor was last raised past messages that had not arrived
	missed uint64    // messages that were given up, and not yet reported

	// isAnchored means that this node has received the sender's first message, or a report on the sender.
	isAnchored bool

	// isDisputed means that another node has reported a number that the sender had not used. Reports are then ignored.
	isDisputed bool
}

func (a *account) hasGap() bool { return a.floor < a.highest }

// hasUnknownStart reports whether the first gap may consist of messages from before this node started.
func (a *account) hasUnknownStart() bool { return a.floor == 0 && !a.isAnchored }

func (a *account) isFed(now time.Time) bool { return now.Sub(a.fed) < fedTime }

// needsRepair reports whether the account has a gap that no feed is about to fill.
func (a *account) needsRepair(now time.Time) bool {
	return a.missed > 0 || a.hasGap() && (len(a.spans) > 0 || !a.isFed(now))
}

func (a *account) numberOf(m *arrival) uint64 {
	if a.isOutdated {
		return m.env.ID.Seq()
	}
	return m.number
}

// has reports whether m was received or given up.
func (a *account) has(m *arrival) bool {
	if a.numberOf(m) <= a.floor {
		return !a.wasGivenUpEarly(m)
	}
	_, contains := findSpan(a.spans, a.numberOf(m))
	return contains
}

// wasGivenUpEarly reports whether m was sent after its number had been given up. Reports about a sender are not signed,
// so without this check, a false one would suppress the sender's next messages.
func (a *account) wasGivenUpEarly(m *arrival) bool {
	return !a.gaveUp.IsZero() && m.env.ID.Seq() > a.newest && m.born.After(a.gaveUp) && sentAt(m.env.ID).After(a.gaveUp)
}

// add records a message for which has returned false.
func (a *account) add(m *arrival, now time.Time) {
	number := a.numberOf(m)
	if number <= a.floor {
		*a = account{sender: a.sender, floor: number - 1, missed: a.missed, isAnchored: true, isDisputed: true}
	}
	a.newest, a.heard = max(a.newest, m.env.ID.Seq()), now
	a.latest = max(a.latest, a.newest)
	a.isAnchored = a.isAnchored || number == 1
	a.noteHighest(m.number, now)

	i, _ := findSpan(a.spans, number-1)
	if i < len(a.spans) && a.spans[i][1] == number-1 {
		a.spans[i][1] = number
	} else {
		a.spans = slices.Insert(a.spans, i, span{number, number})
	}
	if i+1 < len(a.spans) && a.spans[i+1][0] == number+1 {
		a.spans[i][1] = a.spans[i+1][1]
		a.spans = slices.Delete(a.spans, i+1, i+2)
	}
	switch {
	case a.spans[0][0] == a.floor+1:
		a.raiseFloor(a.floor, now)
	case len(a.spans) > maxSpans:
		a.giveUp(a.spans[0][0], now)
	}
}

func (a *account) noteHighest(number uint64, now time.Time) {
	if !a.hasGap() {
		a.stuck, a.due = now, number
	}
	a.highest = max(a.highest, number)
}

// raiseFloor raises floor to at least number, and returns how many messages below the new floor have not arrived.
func (a *account) raiseFloor(number uint64, now time.Time) (absent uint64) {
	reached := 0
	for _, s := range a.spans {
		if s[0] > max(number, a.floor)+1 {
			break
		}
		absent += s[0] - 1 - a.floor
		a.floor = s[1]
		reached++
	}
	a.spans = slices.Delete(a.spans, 0, reached)
	if number > a.floor {
		absent += number - a.floor
		a.floor = number
	}
	if absent > 0 && !a.isOutdated {
		a.gaveUp = now
	}
	a.stuck, a.due = now, a.highest
	return absent
}

// giveUp stops waiting for the messages up to number. Those that have not arrived count as missed.
func (a *account) giveUp(number uint64, now time.Time) {
	if a.hasUnknownStart() && len(a.spans) > 0 {
		a.raiseFloor(a.spans[0][0], now)
	}
	absent := a.raiseFloor(number, now)
	if !a.isOutdated {
		a.missed += absent
	}
}

func (a *account) noteGone(m milestone) {
	if m.number > a.gone.number {
		a.gone = m
	}
}
