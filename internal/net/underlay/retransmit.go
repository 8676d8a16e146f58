package underlay

type RetransmittingConn interface {
	Retransmissions() int
}
