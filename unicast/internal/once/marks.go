package once

// marks is a ring bitmap with two bits for each sequence number in a window. Each page is allocated when its first
// number arrives, so a sender with few messages uses little memory.
type marks [(windowWords + pageWords - 1) / pageWords]*[pageWords]markWord

const pageWords = 16

// A markWord covers 64 sequence numbers. Number n uses bit n%64.
type markWord struct {
	seen uint64
	ok   uint64 // handled successfully, with no reply
}

func (m *marks) wordOf(seq uint64) *markWord {
	position := seq / 64 % windowWords
	page := &m[position/pageWords]
	if *page == nil {
		*page = new([pageWords]markWord)
	}
	return &(*page)[position%pageWords]
}

func (m *marks) reset(word uint64) {
	position := word % windowWords
	if page := m[position/pageWords]; page != nil {
		page[position%pageWords] = markWord{}
	}
}
