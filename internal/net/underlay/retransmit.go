package underlay

// RetransmittingConn is a stream of a Network that can count TCP's unanswered retransmissions.
type RetransmittingConn interface {
	Retransmissions() int
}
